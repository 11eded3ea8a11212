"""The nodes, ports and files of a control plane. They are in a subdirectory of the cluster's:

kubernetes/
  plan.json           what the next start continues with
  node1/ node2/ ...   each node's /etc/kubernetes
  logs/               each component's log, and each API server's audit log
  haproxy.cfg audit-policy.yaml observer.crt observer.key
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from miniraft.common.small_file import replace_small_file
from miniraft.local.layout import HOST, MAX_PORT, why_taken
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from miniraft.local.layout import ClusterLayout

STACKED, EXTERNAL = TOPOLOGIES = ("stacked", "external")
API_SERVER, CONTROLLER_MANAGER, SCHEDULER = COMPONENTS = ("apiserver", "controller-manager", "scheduler")
ELECTED = (CONTROLLER_MANAGER, SCHEDULER)
BALANCER = "balancer"
DEFAULT_PORT = 6443
PORT_OFFSET = 20  # from --base-port
_FILE = "plan.json"


class LabSettings(NamedTuple):
    """The saved settings of a control plane. `port` is the load balancer's; the other ports follow it."""

    directory: Path  # absolute
    port: int
    topology: str = STACKED
    programs: Path | None = None  # the directory of the programs, if one was named
    is_on: bool = True

    @property
    def url(self) -> str:
        """The URL of the load balancer."""
        return f"https://{HOST}:{self.port}"

    @property
    def logs(self) -> Path:
        """The directory of logs."""
        return self.directory / "logs"

    def api_server_port(self, position: int) -> int:
        """Returns the port of a node's API server. The first node is at position 1."""
        return self.port + position

    def statistics_port(self, nodes: int) -> int:
        """Returns the port of HAProxy's own page, the last one."""
        return self.port + nodes + 1

    def node_directory(self, position: int) -> Path:
        """Returns the directory of a node. It has the node's name."""
        return self.directory / f"node{position}"

    def log_file(self, component: str) -> Path:
        """Returns the log of a component such as `node1/scheduler`."""
        return self.logs / f"{component.replace('/', '-')}.log"


def directory_in(cluster_directory: Path) -> Path:
    """Returns the directory of a cluster's control plane."""
    return cluster_directory / "kubernetes"


def kubectl_environment(node_directory: Path) -> dict[str, str]:
    """Returns the variables with which kubectl uses a node's admin.conf, and writes nothing to ~/.kube."""
    return {"KUBECONFIG": str(node_directory / "admin.conf"), "KUBECACHEDIR": str(node_directory / "cache")}


def exists(directory: Path) -> bool:
    """Returns whether the directory has the saved settings of a control plane."""
    return (directory / _FILE).exists()


def default_port(layout: ClusterLayout) -> int:
    """Returns the load balancer's default port: 6443, or one near the members' if --base-port was given."""
    return DEFAULT_PORT if layout.base_port is None else layout.base_port + PORT_OFFSET


def load(directory: Path) -> LabSettings | None:
    """Reads the settings in a control plane's directory; None if there are none. Raises ClusterError."""
    file = directory / _FILE
    try:
        saved = json.loads(file.read_text())
        programs = Path(saved["programs"]) if saved["programs"] else None
        topology = TOPOLOGIES[TOPOLOGIES.index(saved["topology"])]
        return LabSettings(directory, int(saved["port"]), topology, programs, bool(saved["is_on"]))
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError as error:
        raise ClusterError(f"cannot read {file}: {error.strerror}; run this as its owner") from None
    except (ValueError, KeyError, TypeError):
        raise ClusterError(
            f"{file} is damaged; delete {directory}, and start again with --kubernetes"
        ) from None


def save(settings: LabSettings) -> None:
    """Writes the settings atomically. Raises ClusterError."""
    programs = str(settings.programs or "")
    saved = {
        "port": settings.port,
        "topology": settings.topology,
        "programs": programs,
        "is_on": settings.is_on,
    }
    unfinished = settings.directory / f".{_FILE}"
    try:
        settings.directory.mkdir(mode=0o700, exist_ok=True)
        if not exists(settings.directory) and set(settings.directory.iterdir()) - {unfinished}:
            raise ClusterError(
                f"{settings.directory} contains files that are not a control plane's; move it away"
            )
        content = f"{json.dumps(saved, indent=2)}\n".encode()
        replace_small_file(settings.directory / _FILE, content, mode=0o666, is_synced=True, draft=unfinished)
    except OSError as error:
        raise ClusterError(
            f"cannot write to {settings.directory}: {error.strerror}; free some space"
        ) from None


def check_ports(settings: LabSettings, layout: ClusterLayout) -> None:
    """Raises ClusterError if a port of the control plane cannot be used."""
    last = settings.statistics_port(len(layout.members))
    ours = {port for member in layout.places() for port in (member.client_port, member.peer_port)}
    for port in range(settings.port, last + 1):
        if not 0 < port <= MAX_PORT:
            why = "that is no port"
        else:
            why = "the cluster has it" if port in ours | {layout.page_port} else why_taken(port)
        if why:
            raise ClusterError(
                f"Kubernetes needs the ports {settings.port} to {last}, and {port} cannot be used: {why}; "
                "choose others with --kubernetes-port"
            )
