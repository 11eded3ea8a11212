"""The directory of a drill, and its nodes with their ports and files.

drill-data/
  cp1/ cp2/ ...     each node's disk: etc/kubernetes/manifests/, etc/kubernetes/pki/, var/lib/etcd/, var/log/
  .drill/           not the learner's business:
    drill.json      which drill this is, and what its check has to know
    pki/            the certificates as they were issued, for the check
    bin/            etcdctl and etcdutl for those who have none
    terminal/       crictl and the other stand-ins, and the functions for the learner's shell
    programs/       links to the programs of Kubernetes, which stand for their images
    kubernetes/     the certificates with which the kubelet and the check use the API
    joined/         a file for each node that the kubelet registers
    logs/           a log for each container
    containers/     what containers wrote outside their volumes
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from miniraft.common.small_file import replace_small_file
from miniraft.local.layout import HOST, MAX_PORT, why_taken
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from miniraft.learn.lab.node import Node

DEFAULT_DIRECTORY = "drill-data"
DIRECTORY_VARIABLE = "MINIRAFT_DRILL"  # overrides the default; set by `miniraft drill env`
PRIVATE = ".drill"
STAND_INS = "terminal"
PORTS_PER_NODE = 3  # for clients, peers and metrics
ETCD = "etcd"
API_SERVER, CONTROLLER_MANAGER, SCHEDULER = COMPONENTS = (
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
)
BALANCER = "haproxy"
ETCD_IMAGE = "registry.k8s.io/etcd:3.6.5-0"
FORMAT = 2  # of a drill's directory. In 1, manifests have this machine's paths, and there is no terminal/.
# In a manifest and in the drill's terminal, these mean the directories of a node, never this machine's.
NODE_DIRECTORIES = ("/etc/kubernetes", "/var/lib", "/var/log", "/opt/backup")
USUAL_ETCD_PORT, USUAL_API_PORT = 2379, 6443
_DEFAULT_BASE_PORTS = (USUAL_ETCD_PORT, *range(13379, 14379, 100))


class EtcdNode(NamedTuple):
    """A control plane node or a host for etcd alone. `root` stands for its `/`."""

    name: str
    root: Path
    client_port: int
    has_kubeadms_paths: bool = True  # in its manifests

    def as_in_manifest(self, text: object) -> str:
        """Rewrites a path on this machine, or a flag with one, to the form used in the node's manifests.

        With `has_kubeadms_paths`, ROOT/etc/kubernetes becomes /etc/kubernetes. Otherwise nothing changes.
        """
        return str(text).replace(f"{self.root}/", "/", 1) if self.has_kubeadms_paths else str(text)

    @property
    def client_url(self) -> str:
        """The member's URL for clients."""
        return f"https://{HOST}:{self.client_port}"

    @property
    def peer_url(self) -> str:
        """The member's URL for its peers."""
        return f"https://{HOST}:{self.client_port + 1}"

    @property
    def metrics_port(self) -> int:
        """The port of the metrics and probes."""
        return self.client_port + 2

    @property
    def manifest(self) -> Path:
        """The member's static pod manifest."""
        return self.root / "etc/kubernetes/manifests/etcd.yaml"

    def manifest_of(self, program: str) -> Path:
        """Returns the manifest of etcd or one of COMPONENTS."""
        return self.manifest.with_name(f"{program}.yaml")

    def container(self, program: str) -> str:
        """Returns the name of a program's container on this node. For etcd, that is the node's name."""
        return self.name if program == ETCD else f"{program}-{self.name}"

    @property
    def pki(self) -> Path:
        """The directory of etcd's certificates."""
        return self.root / "etc/kubernetes/pki/etcd"

    @property
    def data(self) -> Path:
        """The data directory that the member begins with."""
        return self.root / "var/lib/etcd"


@dataclass
class Site:
    """A started drill: its directory, nodes and ports. `facts` is what its preparation recorded, as JSON."""

    directory: Path  # absolute, without links
    drill: str
    base_port: int
    node_count: int
    facts: dict[str, Any] = field(default_factory=dict)
    is_prepared: bool = False
    hints_shown: int = 0
    cause: str = ""  # one of the drill's `causes`
    etcd_host_count: int = 0  # the last of the nodes run etcd alone
    version: str = ""  # of Kubernetes, if its components are static pods
    api_port: int = 0  # of cp1's API server, unless that is one of the consecutive ports
    format: int = FORMAT

    @property
    def nodes(self) -> list[EtcdNode]:
        """The nodes cp1, cp2, ... and then etcd1, ..., including those that are lost or not yet members."""
        names = [f"cp{number + 1}" for number in range(self.node_count - self.etcd_host_count)]
        names += [f"etcd{number + 1}" for number in range(self.etcd_host_count)]
        return [
            EtcdNode(name, self.directory / name, self.base_port + PORTS_PER_NODE * number, self.format > 1)
            for number, name in enumerate(names)
        ]

    @property
    def control_plane_nodes(self) -> list[EtcdNode]:
        """The nodes that can run the components of Kubernetes."""
        return self.nodes[: self.node_count - self.etcd_host_count] if self.version else []

    @property
    def joined_nodes(self) -> list[EtcdNode]:
        """The nodes that the kubelet registers with the API server."""
        return [node for node in self.control_plane_nodes if (self.private / "joined" / node.name).exists()]

    @property
    def containers(self) -> dict[str, tuple[EtcdNode, str]]:
        """The node and program of each static pod that there can be, by the name of its container."""
        return {
            node.container(program): (node, program)
            for node in self.nodes
            for program in (ETCD, *(COMPONENTS if node in self.control_plane_nodes else ()))
        }

    def port(self, node: EtcdNode, program: str) -> int:
        """Returns the port of one of COMPONENTS. These ports follow those of the members."""
        if self.api_port and (node, program) == (self.nodes[0], API_SERVER):
            return self.api_port
        first = self.base_port + PORTS_PER_NODE * self.node_count
        return first + len(COMPONENTS) * self.nodes.index(node) + COMPONENTS.index(program)

    @property
    def port_count(self) -> int:
        """How many ports the drill uses. With Kubernetes, the kubelet's and the balancer's are the last."""
        for_kubernetes = len(COMPONENTS) * len(self.control_plane_nodes) + 2 if self.version else 0
        return PORTS_PER_NODE * self.node_count + for_kubernetes

    @property
    def ports(self) -> set[int]:
        """All ports of the drill. On any other, a program of the user's may listen."""
        return {*range(self.base_port, self.base_port + self.port_count), self.api_port} - {0}

    @property
    def kubelet_port(self) -> int:
        """The kubelet's port, from which API servers fetch logs."""
        return self.base_port + self.port_count - 2

    @property
    def balancer_port(self) -> int:
        """The port of the load balancer, in drills that have one."""
        return self.base_port + self.port_count - 1

    def kubernetes_of(self, node: EtcdNode) -> Node:
        """Returns the `Node` that describes a node's /etc/kubernetes directory and its API server's port."""
        from miniraft.learn.lab.node import Node

        return Node(node.root / "etc/kubernetes", self.port(node, API_SERVER))

    @property
    def kubernetes(self) -> Node:
        """cp1's /etc/kubernetes and API server, in drills with Kubernetes."""
        return self.kubernetes_of(self.nodes[0])

    def etcd_credentials(self, node: EtcdNode) -> Path:
        """Returns the directory with the ca.crt, client.crt and client.key that checks use for a member."""
        own = self.private / f"pki-{node.name}"
        return own if own.exists() else self.private / "pki"

    @property
    def api_credentials(self) -> Path:
        """The directory of the drill's own certificates for API servers: a client's and the kubelet's."""
        return self.private / "kubernetes"

    @property
    def private(self) -> Path:
        """The directory for what a learner is not meant to change."""
        return self.directory / PRIVATE

    @property
    def tools(self) -> Path:
        """The directory that `miniraft drill env` puts at the end of the PATH."""
        return self.private / "bin"

    @property
    def stand_ins(self) -> Path:
        """The directory that `miniraft drill env` puts at the beginning of the PATH."""
        return self.private / STAND_INS

    @property
    def has_stand_ins(self) -> bool:
        """Whether the drill's terminal has crictl and the like."""
        return self.format > 1

    def log_file(self, name: str) -> Path:
        """Returns the log of a container."""
        return self.private / "logs" / f"{name}.log"

    def scratch(self, name: str) -> Path:
        """Returns the directory for what a container writes outside its volumes, kept until it restarts."""
        return self.private / "containers" / name

    def short(self, path: Path) -> str:
        """Returns a path relative to the drill's directory if it is inside, else unchanged."""
        return str(path.relative_to(self.directory) if path.is_relative_to(self.directory) else path)

    def save(self) -> None:
        """Writes drill.json."""
        fields = asdict(self)
        del fields["directory"]
        fields["drawn"] = fields.pop("cause").encode().hex()  # so that a `grep -r` does not show it
        write_json(self.private / "drill.json", fields)


def image_of(program: str, version: str) -> str:
    """Returns the image of a component of Kubernetes."""
    return f"registry.k8s.io/{program}:{version}"


def write_json(file: Path, content: Any) -> None:
    """Writes JSON to a file atomically, so that another process never reads half of it."""
    replace_small_file(file, json.dumps(content).encode(), mode=0o666, is_synced=False)


def find_directory(given: str | None) -> Path:
    """Returns the drill's directory: `given`, or the drill around the working directory, or the default."""
    if given:
        return Path(given).resolve()
    try:
        here = Path.cwd()
    except FileNotFoundError:
        raise ClusterError("the working directory has been deleted; cd to the drill's directory") from None
    return next(
        (parent for parent in (here, *here.parents) if (parent / PRIVATE).is_dir()), here / DEFAULT_DIRECTORY
    ).resolve()


def load(directory: Path) -> Site:
    """Reads the drill in a directory. Raises ClusterError."""
    try:
        fields = {"format": 1} | json.loads((directory / PRIVATE / "drill.json").read_text())
        if "drawn" in fields:
            fields["cause"] = bytes.fromhex(fields.pop("drawn")).decode()
        return Site(directory, **fields)
    except (FileNotFoundError, NotADirectoryError):
        raise ClusterError(
            f"there is no drill in {directory}; name its --data-dir, or begin one: miniraft drill start NAME"
        ) from None
    except (ValueError, TypeError):
        raise ClusterError(
            f"the drill in {directory} is damaged; "
            "begin again: miniraft drill stop, miniraft drill start NAME"
        ) from None


def choose_base_port(requested: int | None, count: int) -> int:
    """Returns the first of `count` consecutive free ports: `requested`, or else 2379 if possible.

    Raises ClusterError.
    """
    if requested is not None and not 1 <= requested <= MAX_PORT + 1 - count:
        raise ClusterError(
            f"--base-port {requested}: this drill needs {count} ports from there on; "
            f"use a port from 1 to {MAX_PORT + 1 - count}"
        )
    for base_port in _DEFAULT_BASE_PORTS if requested is None else (requested,):
        problem = next(filter(None, map(_problem_with, range(base_port, base_port + count))), "")
        if not problem:
            return base_port
    raise ClusterError(f"{problem}; choose another --base-port, with {count} free ports from there on")


def choose_api_port(requested_base_port: int | None) -> int:
    """Returns 6443 for cp1's API server if it is free and no base port was requested; else 0."""
    return 0 if requested_base_port is not None or why_taken(USUAL_API_PORT) else USUAL_API_PORT


def _problem_with(port: int) -> str:
    why = why_taken(port)
    return why and f"port {port} cannot be used: {why}"
