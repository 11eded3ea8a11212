"""The layout of a local cluster: names, ports and directories. It is saved in the cluster's directory.

cluster-data/
  cluster.json   this layout, so that the next start runs the same cluster
  lock           locked while the cluster runs
  link           the link to the web UI, with its secret
  certs/         two CAs, and the certificates of members and client
  .bin/          etcdctl and etcdutl, for those who have none
  n1/ n2/ n3/    the members' data
  n1.log ...     the members' logs, with one JSON event per line
"""

from __future__ import annotations

import json
import re
import shlex
import socket
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from miniraft.common.small_file import replace_small_file
from miniraft.local.state import MAX_NODES, ClusterError
from miniraft.raft.quorum import majority

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

MAX_PORT = 65535
DEFAULT_NODES = 3
# As in etcd's Procfile for a local cluster. Each peer port is one higher.
DEFAULT_CLIENT_PORTS = (2379, 22379, 32379, 42379, 52379, 62379, 12379)
# The kernel may give those of n4, n5 and n6 to any outgoing connection. These are below its range.
_SPARE_CLIENT_PORTS = {42379: 24379, 52379: 25379, 62379: 27379}
DEFAULT_DIRECTORY = "cluster-data"
DIRECTORY_VARIABLE = "MINIRAFT_CLUSTER"  # overrides the default; set by `miniraft cluster env`
LAYOUT_FILE = "cluster.json"
FORMAT = 2  # of that file. 1 had no such number, and its members were n1, n2, ... as at bootstrap.
UNFINISHED_FILE = f".{LAYOUT_FILE}"
LINK_FILE = "link"
TOOLS_DIRECTORY = ".bin"
HOST = "127.0.0.1"
CLUSTER_TOKEN = "miniraft-local"  # noqa: S105 (not a secret)


class MemberLayout(NamedTuple):
    """A member's name and ports. `number` is short for the name in commands."""

    number: int
    name: str
    client_port: int
    peer_port: int

    @property
    def has_default_ports(self) -> bool:
        """Whether its ports are the usual or the spare ones of its number."""
        usual = DEFAULT_CLIENT_PORTS[self.number - 1]
        return self.client_port in (usual, _SPARE_CLIENT_PORTS.get(usual))

    def with_spare_ports(self) -> MemberLayout:
        """Returns the member with the ports that replace its usual ones; unchanged if there are none."""
        spare = _SPARE_CLIENT_PORTS.get(self.client_port)
        return (
            self._replace(client_port=spare, peer_port=spare + 1)
            if spare and self.has_default_ports
            else self
        )


class WebPort(NamedTuple):
    """The port of the web UI, or None to serve none. `chosen`: whether the user set it."""

    port: int | None
    chosen: bool = False


class ClusterLayout(NamedTuple):
    """A cluster's directory, members and scheme."""

    directory: Path  # absolute
    members: tuple[MemberLayout, ...]
    tls: bool
    has_changed: bool = False  # whether members were added or removed since bootstrap

    @property
    def scheme(self) -> str:
        """The scheme of all URLs."""
        return "https" if self.tls else "http"

    @property
    def certificates(self) -> Path:
        """The directory of certificates."""
        return self.directory / "certs"

    @property
    def quorum(self) -> int:
        """The number of members that are a majority."""
        return majority(len(self.members))

    @property
    def page_port(self) -> int:
        """The default port of the web UI: one below the client port of n1."""
        return self.places()[0].client_port - 1

    @property
    def base_port(self) -> int | None:
        """The --base-port that the cluster was created with; None for the default ports."""
        if all(member.has_default_ports for member in self.members):
            return None
        return self.members[0].client_port - 2 * (self.members[0].number - 1)

    def places(self) -> list[MemberLayout]:
        """Returns a name and ports for each possible member number: the member's own, or the defaults."""
        own, base = {member.number: member for member in self.members}, self.base_port
        ports = DEFAULT_CLIENT_PORTS if base is None else range(base, MAX_PORT, 2)[:MAX_NODES]
        return [
            own.get(number, MemberLayout(number, f"n{number}", port, port + 1))
            for number, port in enumerate(ports, 1)
        ]

    def with_member(self, member: MemberLayout) -> ClusterLayout:
        """Returns the layout with one more member."""
        return self._replace(
            members=tuple(sorted({*self.without(member.name).members, member})), has_changed=True
        )

    def without(self, name: str) -> ClusterLayout:
        """Returns the layout without a member."""
        return self._replace(
            members=tuple(member for member in self.members if member.name != name), has_changed=True
        )

    def port_in(self, url: str) -> int | None:
        """Returns the port of a URL, if a member of this cluster could listen there."""
        port = url.removeprefix(f"{self.scheme}://{HOST}:")
        return int(port) if port.isdecimal() and 0 < int(port) <= MAX_PORT else None

    @property
    def initial_cluster(self) -> str:
        """All members' names and peer URLs, in the format of --initial-cluster."""
        return ",".join(f"{member.name}={self.peer_url(member)}" for member in self.members)

    def client_url(self, member: MemberLayout) -> str:
        """Returns the URL of a member for clients."""
        return f"{self.scheme}://{HOST}:{member.client_port}"

    def peer_url(self, member: MemberLayout) -> str:
        """Returns the URL of a member for its peers."""
        return f"{self.scheme}://{HOST}:{member.peer_port}"

    def data_directory(self, member: MemberLayout) -> Path:
        """Returns the data directory of a member."""
        return self.directory / member.name

    def old_data_directories(self, member: MemberLayout) -> Iterator[Path]:
        """Yields the paths for a member's data from before each restore: NAME.old, NAME.old2, and so on."""
        for number in count(1):
            yield self.directory / f"{member.name}.old{number if number > 1 else ''}"

    def existing_old_data_directories(self, member: MemberLayout) -> list[Path]:
        """Returns the directories with a member's earlier data that still exist: NAME.old, and so on."""
        first = f"{member.name}.old"
        return [
            path for path in self.directory.glob(f"{first}*") if re.fullmatch(r"\d*", path.name[len(first) :])
        ]

    def log_file(self, member: MemberLayout) -> Path:
        """Returns the path of a member's log."""
        return self.directory / f"{member.name}.log"

    def member(self, text: str) -> MemberLayout:
        """Finds a member by name or number. Raises ClusterError."""
        for member in self.members:
            if text in (member.name, str(member.number)):
                return member
        names = ", ".join(member.name for member in self.members)
        raise ClusterError(f"there is no member {text!r}; use one of {names}")

    def member_flags(self, member: MemberLayout, initial_cluster: str = "") -> list[str]:
        """Returns a member's flags. Give `initial_cluster` if the cluster has members that run elsewhere."""
        client, peer = self.client_url(member), self.peer_url(member)
        flags = [
            f"--name={member.name}",
            f"--data-dir={self.data_directory(member)}",
            f"--listen-client-urls={client}",
            f"--advertise-client-urls={client}",
            f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster={initial_cluster or self.initial_cluster}",
            # After a change, a member without data must not bootstrap a cluster of today's members.
            f"--initial-cluster-state={'existing' if self.has_changed else 'new'}",
            f"--initial-cluster-token={CLUSTER_TOKEN}",
            "--log-outputs=stderr",
        ]
        if self.tls:
            from miniraft.certs import member_flags

            for flag, file in member_flags(self.certificates, member.name).items():
                flags.append(f"--{flag}={file}" if file else f"--{flag}")
        return flags

    def client_environment(self, member: MemberLayout | None = None) -> dict[str, str]:
        """Returns the environment variables for etcdctl to use one member, or all."""
        members = self.members if member is None else (member,)
        endpoints = ",".join(map(self.client_url, members))
        environment = {"ETCDCTL_ENDPOINTS": endpoints}
        if self.tls:
            from miniraft.certs import client_environment

            environment |= client_environment(self.certificates)
        return environment


def as_typed(directory: Path) -> str:
    """Returns a directory's path relative to the working directory if it is inside, otherwise unchanged."""
    here = Path.cwd()
    return str(directory.relative_to(here)) if directory.is_relative_to(here) else str(directory)


def plan(directory: Path, nodes: int, base_port: int | None, *, tls: bool) -> ClusterLayout:
    """Returns the layout of a new cluster. Raises ClusterError for invalid options.

    Ports count up from `base_port`; None gives the default ones.
    """
    if not 1 <= nodes <= MAX_NODES:
        raise ClusterError(f"--nodes {nodes}: must be from 1 to {MAX_NODES}")
    ports = DEFAULT_CLIENT_PORTS if base_port is None else range(base_port, base_port + 2 * nodes, 2)
    if ports[0] < 1 or ports[-1] + 1 > MAX_PORT:
        raise ClusterError(
            f"--base-port {base_port}: {nodes} members need {2 * nodes} ports from there on; "
            f"use a port from 1 to {MAX_PORT + 1 - 2 * nodes}"
        )
    members = tuple(
        MemberLayout(number, f"n{number}", port, port + 1) for number, port in enumerate(ports[:nodes], 1)
    )
    return ClusterLayout(directory.absolute(), members, tls)


def load(directory: Path) -> ClusterLayout | None:
    """Reads the layout in a directory; returns None if there is none. Raises ClusterError."""
    file = directory.absolute() / LAYOUT_FILE
    try:
        document: dict[str, Any] = json.loads(file.read_text())
        if (format_ := int(document.get("format", 1))) > FORMAT:
            raise ClusterError(f"{file} is from a later release of miniraft; use that, or another --data-dir")
        members = tuple(
            MemberLayout(
                int(entry["number"]) if format_ > 1 else position,
                str(entry["name"]),
                int(entry["client_port"]),
                int(entry["peer_port"]),
            )
            for position, entry in enumerate(document["members"], 1)
        )
        tls, has_changed = bool(document["tls"]), bool(document.get("has_changed"))
    except FileNotFoundError:
        return None
    except OSError as error:
        raise ClusterError(f"cannot read {file}: {error.strerror}; choose another --data-dir") from None
    except (ValueError, KeyError, TypeError, AttributeError):
        members = ()
        tls = False
        has_changed = False
    ports = [port for member in members for port in (member.client_port, member.peer_port)]
    has_numbers = all(0 < member.number <= MAX_NODES for member in members)
    if not ports or not has_numbers or not all(0 < port <= MAX_PORT for port in ports):
        raise ClusterError(
            f"{file} is damaged; choose another --data-dir, or delete {directory} if its keys are not needed"
        )
    return ClusterLayout(directory.absolute(), members, tls, has_changed)


def save(layout: ClusterLayout) -> None:
    """Writes a layout to its directory, atomically. Raises ClusterError."""
    document = {
        "format": FORMAT,
        "tls": layout.tls,
        "has_changed": layout.has_changed,
        "members": [member._asdict() for member in layout.members],
    }
    content = f"{json.dumps(document, indent=2)}\n".encode()
    draft = layout.directory / UNFINISHED_FILE
    try:
        replace_small_file(layout.directory / LAYOUT_FILE, content, mode=0o666, is_synced=True, draft=draft)
    except OSError as error:
        raise ClusterError(
            f"cannot write to {layout.directory}: {error.strerror}; free space, or choose another --data-dir"
        ) from None


def avoid_taken_ports(member: MemberLayout) -> MemberLayout:
    """Returns a new member with its spare ports, if it has such and its default ones are in use."""
    is_taken = why_taken(member.client_port) or why_taken(member.peer_port)
    return member.with_spare_ports() if is_taken else member


def check_ports(layout: ClusterLayout) -> None:
    """Raises ClusterError if a port of the cluster is in use."""
    elsewhere = "--base-port 12379"
    if (layout.directory / LAYOUT_FILE).exists():  # its ports cannot be changed: suggest a second cluster
        elsewhere += f" --data-dir {shlex.quote(f'{as_typed(layout.directory)}-2')}"
    remedy = f"stop what uses it, or use other ports: make cluster ARGS={shlex.quote(elsewhere)}"
    for member in layout.members:
        check_member_ports(member, remedy)


def check_member_ports(member: MemberLayout, advice: str) -> None:
    """Raises ClusterError if a port of the member is in use."""
    for port in (member.client_port, member.peer_port):
        if why := why_taken(port):
            raise ClusterError(
                f"port {port} of {member.name} cannot be used: {why} "
                f"(ss -tanp 'sport = :{port}' shows by what); {advice}"
            )


def web_port_taken(port: int, why: str) -> ClusterError:
    """Returns the error for a --web-port on which the web UI cannot listen."""
    return ClusterError(
        f"port {port} for the web UI cannot be used: {why}; choose another --web-port, or --no-web"
    )


def why_taken(port: int) -> str:
    """Returns why a server could not listen on a port; empty if it could."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((HOST, port))
        except OSError as error:
            return str(error.strerror)
    return ""


def set_data_aside(layout: ClusterLayout, member: MemberLayout, report: Callable[[str], object]) -> None:
    """Renames a member's data directory, if any, to NAME.old or the next free such name.

    `report` gets the equivalent `mv` command. Raises ClusterError.
    """
    data = layout.data_directory(member)
    if not data.exists():
        return
    old = next(directory for directory in layout.old_data_directories(member) if not directory.exists())
    report(shlex.join(["mv", as_typed(data), as_typed(old)]))
    try:
        data.rename(old)
    except OSError as error:
        raise ClusterError(f"cannot move {data} to {old}: {error.strerror}; do that yourself") from None


def make_certificates(layout: ClusterLayout) -> None:
    """Makes the missing certificates of members and client. Raises ClusterError."""
    from miniraft.certs import CertificateError
    from miniraft.certs.directory import CertificateDirectory
    from miniraft.certs.leaves import Member, Request
    from miniraft.certs.make import make

    request = Request(tuple(Member(member.name, ()) for member in layout.members), needs_client=True)
    try:
        make(CertificateDirectory(layout.certificates), request)
    except CertificateError as error:
        raise ClusterError(f"{error} (in {layout.certificates})") from None
