"""The folder of a drill, and its nodes with their ports and files.

drill-data/
  cp1/ cp2/ ...     each node's disk: etc/kubernetes/manifests/, etc/kubernetes/pki/, var/lib/etcd/
  .drill/           not the learner's business:
    drill.json      which drill this is, and what its check has to know
    pki/            the certificates as they were issued, for the check
    bin/            etcdctl and etcdutl for those who have none
    logs/           a log for each container
    containers/     what containers wrote outside their volumes
"""

from __future__ import annotations

import json
import os
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from miniraft.local.layout import HOST, MAX_PORT, why_taken
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from miniraft.lab.node import Node

DEFAULT_FOLDER = "drill-data"
FOLDER_VARIABLE = "MINIRAFT_DRILL"  # overrides the default; set by `miniraft drill env`
PRIVATE = ".drill"
PORTS_PER_NODE = 3  # for clients, peers and metrics
_DEFAULT_BASE_PORTS = (2379, *range(13379, 14379, 100))


class EtcdNode(NamedTuple):
    """A control plane node, as far as etcd is concerned. `root` stands for its `/`."""

    name: str
    root: Path
    client_port: int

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

    @property
    def pki(self) -> Path:
        """The folder of etcd's certificates."""
        return self.root / "etc/kubernetes/pki/etcd"

    @property
    def data(self) -> Path:
        """The data directory that the member begins with."""
        return self.root / "var/lib/etcd"


@dataclass
class Site:
    """A drill that was started in a folder. `facts` is what its preparation noted, as JSON."""

    folder: Path  # absolute, without links
    drill: str
    base_port: int
    node_count: int
    facts: dict[str, Any] = field(default_factory=dict)
    is_prepared: bool = False
    hints_shown: int = 0

    @property
    def nodes(self) -> list[EtcdNode]:
        """The nodes cp1, cp2 and so on, including those that are lost or not yet members."""
        names = [f"cp{number + 1}" for number in range(self.node_count)]
        return [
            EtcdNode(name, self.folder / name, self.base_port + PORTS_PER_NODE * number)
            for number, name in enumerate(names)
        ]

    @property
    def kubernetes(self) -> Node:
        """The rest of cp1's control plane, in drills that have one. Its port follows those of the members."""
        from miniraft.lab.node import Node

        return Node(self.nodes[0].root / "etc/kubernetes", self.base_port + PORTS_PER_NODE * self.node_count)

    @property
    def private(self) -> Path:
        """The folder for what a learner is not meant to change."""
        return self.folder / PRIVATE

    @property
    def tools(self) -> Path:
        """The folder that `miniraft drill env` puts at the end of the PATH."""
        return self.private / "bin"

    def log_file(self, name: str) -> Path:
        """Returns the log of a container."""
        return self.private / "logs" / f"{name}.log"

    def scratch(self, name: str) -> Path:
        """Returns the root of a container's own files, which last until it is started again."""
        return self.private / "containers" / name

    def short(self, path: Path) -> str:
        """Returns a path as it is typed in the drill's folder."""
        return str(path.relative_to(self.folder) if path.is_relative_to(self.folder) else path)

    def save(self) -> None:
        """Writes drill.json."""
        fields = asdict(self)
        del fields["folder"]
        write_json(self.private / "drill.json", fields)


def write_json(file: Path, content: Any) -> None:
    """Replaces a file at once, so that another process never reads half of it."""
    temporary = file.with_name(f"{file.name}.{os.getpid()}.tmp")
    temporary.write_text(json.dumps(content))
    temporary.replace(file)


def find_folder(given: str | None) -> Path:
    """Returns the folder that was named, or the drill that contains the working directory, or the default."""
    if given:
        return Path(given).resolve()
    here = Path.cwd()
    return next(
        (one for one in (here, *here.parents) if (one / PRIVATE).is_dir()), here / DEFAULT_FOLDER
    ).resolve()


def load(folder: Path) -> Site:
    """Reads the drill in a folder. Raises ClusterError."""
    try:
        return Site(folder, **json.loads((folder / PRIVATE / "drill.json").read_text()))
    except (FileNotFoundError, NotADirectoryError):
        raise ClusterError(
            f"there is no drill in {folder}; name its --data-dir, or begin one: miniraft drill start NAME"
        ) from None
    except (ValueError, TypeError):
        raise ClusterError(
            f"the drill in {folder} is damaged; begin again: miniraft drill stop, miniraft drill start NAME"
        ) from None


def choose_base_port(wanted: int | None, count: int) -> int:
    """Returns the first of `count` free ports: `wanted`, or etcd's own if possible. Raises ClusterError."""
    if wanted is not None and not 1 <= wanted <= MAX_PORT + 1 - count:
        raise ClusterError(
            f"--base-port {wanted}: this drill needs {count} ports from there on; "
            f"use a port from 1 to {MAX_PORT + 1 - count}"
        )
    for base_port in _DEFAULT_BASE_PORTS if wanted is None else (wanted,):
        problem = next(filter(None, map(_problem_with, range(base_port, base_port + count))), "")
        if not problem:
            return base_port
    raise ClusterError(f"{problem}; choose another --base-port, with {count} free ports from there on")


def _problem_with(port: int) -> str:
    why = why_taken(port)
    return why and f"port {port} cannot be used: {why}"
