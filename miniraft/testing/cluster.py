"""A cluster of member processes that tests can kill, pause, restart and partition."""

from __future__ import annotations

import contextlib
import secrets
import shutil
import socket
import time
from functools import partial
from typing import TYPE_CHECKING, TypeVar

from miniraft.certs import client_certificate
from miniraft.client import Client, CompactedError, prefix
from miniraft.client.rpcs import Rpc
from miniraft.cluster.events import parse_line
from miniraft.cluster.fork_server import ForkServer
from miniraft.cluster.layout import MAX_NODES, ClusterError, plan
from miniraft.cluster.member_process import STOP_TIMEOUT_SECONDS, MemberProcess
from miniraft.errors import EtcdError
from miniraft.testing.etcd import read_flags
from miniraft.testing.resources import HeldPorts, ServerError, TemporaryFolder

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from pathlib import Path
    from typing import Any

    from google.protobuf.message import Message

    from miniraft.cluster.layout import MemberLayout
    from miniraft.pb import observer_pb2, peer_pb2

_Result = TypeVar("_Result")
_Response = TypeVar("_Response", bound="Message")

_POLL_SECONDS = 0.005
_ANSWER_TIMEOUT_SECONDS = 1.0
_WAIT_TIMEOUT_SECONDS = 60.0
# Test data need not survive a power loss. With short ticks, a killed leader is replaced quickly.
_FLAGS = ("--unsafe-no-fsync", "--heartbeat-interval=20", "--election-timeout=1000", "--allow-partitions")


def _description() -> type[peer_pb2.DescribeReply]:
    from miniraft.pb.peer_pb2 import DescribeReply

    return DescribeReply


def _cut_response() -> type[observer_pb2.CutResponse]:
    from miniraft.pb.observer_pb2 import CutResponse

    return CutResponse


# The peer API needs no user, so it keeps working if a test enables authentication.
_DESCRIBE = Rpc("/miniraft.peer.Peer/Describe", _description, repeatable=True, needs_leader=False)
_CUT = Rpc("/miniraft.peer.Peer/Cut", _cut_response, repeatable=True, needs_leader=False)


class EtcdCluster:
    """Members n1, n2, ... on 127.0.0.1, each in its own process.

    `flags` are etcd flags for every member. With `tls`, clients need `cacert`, `cert` and `key`. As a
    context manager, the cluster starts and elects a leader on entry, and is removed with its data on exit.
    """

    def __init__(self, nodes: int = 3, *flags: str, tls: bool = False) -> None:
        if not 1 <= nodes <= MAX_NODES:
            raise ServerError(f"nodes={nodes}: must be a number from 1 to {MAX_NODES}")
        self._ports = HeldPorts(2 * nodes)
        self._folder = TemporaryFolder()
        self._key_file, partition_key = self._folder.path / "partition.key", secrets.token_hex()
        try:
            self._key_file.write_text(partition_key)
            self._layout = plan(self._folder.path, nodes, self._ports.numbers[0], tls=tls)
            if tls:
                from miniraft.cluster.run import make_certificates

                make_certificates(self._layout)
        except BaseException:
            self._ports.close()
            self._folder.remove()
            raise
        self._flags = flags
        self._processes: dict[str, MemberProcess] = {}  # while there is a fork server
        self._fork_server: ForkServer | None = None
        self._client: Client | None = None
        self._ids: dict[str, int] = {}
        self._cut_off: dict[str, set[str]] = {}  # by member: the peers that it must not reach
        self._told: set[str] = set()  # the members whose process has links cut
        self._peer_client = Client(
            [self._layout.peer_url(member) for member in self._layout.members],
            token=partition_key,
            **self._tls_files("n1-peer", "peer-ca"),
        )

    def __enter__(self) -> EtcdCluster:
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # Access --------------------------------------------------------------------------------
    @property
    def client(self) -> Client:
        """A client for all members. `reset` closes and replaces it."""
        if self._client is None:
            self._client = Client(self.endpoints, **self._tls_files())
        return self._client

    @property
    def names(self) -> list[str]:
        """The members' names: n1, n2, ..."""
        return [member.name for member in self._layout.members]

    @property
    def endpoints(self) -> list[str]:
        """`host:port` of every member, in the order of `names`."""
        return [self.endpoint(name) for name in self.names]

    def endpoint(self, name: str) -> str:
        """`host:port` of one member."""
        return self.url(name).partition("//")[2]

    def url(self, name: str) -> str:
        """A member's client URL."""
        return self._layout.client_url(self._layout.member(name))

    def log(self, name: str) -> str:
        """Returns a member's log, as lines of JSON."""
        return self._layout.log_file(self._layout.member(name)).read_text()

    @property
    def cacert(self) -> Path:
        """The authority that signed the members' certificates, with `tls`."""
        return client_certificate(self._layout.certificates).cacert

    @property
    def cert(self) -> Path:
        """A client's certificate, with `tls`."""
        return client_certificate(self._layout.certificates).cert

    @property
    def key(self) -> Path:
        """The key of `cert`, with `tls`."""
        return client_certificate(self._layout.certificates).key

    @property
    def leader(self) -> str | None:
        """The name of the leader that a majority follows, or None while there is none."""
        return self._leader_followed_by(self._layout.quorum)

    # Control -------------------------------------------------------------------------------
    def start(self) -> None:
        """Starts all members and waits for a leader that all follow. Raises ServerError."""
        if self._fork_server is not None:
            raise ServerError("the cluster is already running")
        if not self._folder.path.exists():
            raise ServerError("the cluster was closed; create a new one")
        self._fork_server = forks = ForkServer()
        self._processes = {
            member.name: MemberProcess(
                member.name,
                self._flags_of(member),
                self._layout.log_file(member),
                forks,
            )
            for member in self._layout.members
        }
        self._start_missing()

    def kill(self, name: str) -> None:
        """Kills a member (SIGKILL), without a graceful shutdown."""
        self._act(name, MemberProcess.kill)
        self._wait_for_exit(name)

    def stop(self, name: str) -> None:
        """Stops a member gracefully (SIGTERM). A leader first transfers its leadership."""
        self._act(name, MemberProcess.stop)
        self._wait_for_exit(name)

    def pause(self, name: str) -> None:
        """Pauses a member (SIGSTOP). Its connections stay open, but it does not respond."""
        self._act(name, MemberProcess.pause)

    def resume(self, name: str) -> None:
        """Resumes a paused member."""
        self._act(name, MemberProcess.resume)
        self._apply_partition(name)

    def restart(self, name: str) -> None:
        """Restarts a member with its data, stopping it first if necessary. Waits until it listens."""
        if self._process(name).alive:
            self.stop(name)
        self._act(name, MemberProcess.start)
        self._wait(partial(self._listens, name), f"{name} to start")
        self._apply_partition(name)

    def partition(self, *groups: Iterable[str]) -> None:
        """Splits the network: members reach only those of their group, each a list of names.

        The members that are not named form one more group. Clients still reach all. It replaces an earlier
        partition, and holds until `heal` or `reset`, also for members that are restarted. Raises ServerError.
        """
        self._process("n1")  # raises if the cluster is not running
        group_of: dict[str, int] = {}
        for number, group in enumerate(groups):
            if isinstance(group, str):
                raise ServerError(f"a group is a list of names: write [{group!r}] instead of {group!r}")
            for name in group:
                self._process(name)
                if group_of.setdefault(name, number) != number:
                    raise ServerError(f"{name} is in two groups: name each member at most once")
        cut_off = {
            name: {other for other in self.names if group_of.get(other) != group_of.get(name)}
            for name in self.names
        }
        if not any(cut_off.values()):
            raise ServerError("these groups split nothing: name some members, but not all in one group")
        # New links are cut before old ones heal, so that no message passes that neither partition allows.
        if self._cut_off:
            self._set_partition({name: cut_off[name] | self._cut_off[name] for name in self.names})
        self._set_partition(cut_off)

    def heal(self) -> None:
        """Ends a partition. The members catch up by themselves."""
        self._set_partition({})

    def wait_for_leader(self, other_than: str | None = None) -> str:
        """Waits until a majority follows a leader, other than the one named. Raises ServerError."""

        def leader() -> str | None:
            found = self.leader
            return found if found != other_than else None

        return self._wait(leader, "a leader")

    def reset(self) -> None:
        """Heals, resumes or restarts members as needed; deletes all keys, leases, users, roles and alarms.

        This takes milliseconds, because running members are not restarted. The revision therefore keeps
        increasing; earlier revisions are compacted. If authentication is enabled or the membership has
        changed, all members are restarted with empty data instead.
        """
        self._process("n1")  # raises if the cluster is not running
        self._close_client()
        self._cut_off = {}
        for name, process in self._processes.items():
            if process.state == "paused":
                self._act(name, MemberProcess.resume)
        try:
            self.heal()
            self._start_missing()
            with Client(self.endpoints, **self._tls_files()) as client:
                _delete_everything(client, self.names)
        except (ServerError, EtcdError):
            for name, process in self._processes.items():
                if process.alive:
                    self.kill(name)
            for member in self._layout.members:
                shutil.rmtree(self._layout.data_folder(member), ignore_errors=True)
            self._start_missing()

    def close(self) -> None:
        """Stops all members permanently and removes their data."""
        self._close_client()
        self._peer_client.close()
        if self._fork_server is not None:
            self._fork_server.close()
            self._fork_server = None
            self._processes.clear()
        self._ports.close()
        self._folder.remove()

    # Internals -----------------------------------------------------------------------------
    def _tls_files(self, client: str = "client", authority: str = "ca") -> dict[str, Any]:
        if not self._layout.tls:
            return {}
        return client_certificate(self._layout.certificates, client, authority)._asdict()

    def _flags_of(self, member: MemberLayout) -> list[str]:
        key = f"--partition-key-file={self._key_file}"
        return [*self._layout.member_flags(member), *_FLAGS, key, *self._flags]

    def _close_client(self) -> None:
        if self._client is not None:
            self._client.close()
            self._client = None

    def _process(self, name: str) -> MemberProcess:
        if not self._processes:
            raise ServerError("the cluster is not running; call start()")
        if name not in self._processes:
            raise ServerError(f"there is no member {name!r}; the members are {', '.join(self.names)}")
        return self._processes[name]

    def _act(self, name: str, action: Callable[[MemberProcess], None]) -> None:
        try:
            action(self._process(name))
        except ClusterError as error:
            raise ServerError(str(error)) from None

    def _wait_for_exit(self, name: str) -> None:
        process = self._process(name)
        deadline = time.monotonic() + STOP_TIMEOUT_SECONDS
        while process.alive:
            if time.monotonic() > deadline:
                process.kill()
            time.sleep(_POLL_SECONDS)
            process.check_exit()

    def _start_missing(self) -> None:
        for name, process in self._processes.items():
            if not process.alive:
                self._act(name, MemberProcess.start)
        for name in self.names:
            self._wait(partial(self._listens, name), f"{name} to start")
        self._wait(
            partial(self._leader_followed_by, len(self.names)), "every member to follow the same leader"
        )

    def _set_partition(self, cut_off: dict[str, set[str]]) -> None:
        self._cut_off = cut_off
        for name in self.names:
            self._apply_partition(name)

    def _apply_partition(self, name: str) -> None:
        """Tells a member its links, if it runs. Until one that does not is told, the other ends cut them."""
        from miniraft.pb.observer_pb2 import CutRequest

        others = self._cut_off.get(name, set())
        request = CutRequest(members=[self._ids[other] for other in others])

        def is_told() -> bool:
            return not self._is_running(name) or self._ask(name, _CUT, request) is not None

        if others or name in self._told:
            self._wait(is_told, f"{name} to change its links; it needs --allow-partitions")
            if self._is_running(name):
                (self._told.add if others else self._told.discard)(name)

    def _is_running(self, name: str) -> bool:
        return name in self._processes and self._processes[name].state == "running"

    def _describe(self, name: str) -> peer_pb2.DescribeReply | None:
        """Returns a member's id, term and leader, or None if it does not respond or is still starting."""
        answer = self._ask(name, _DESCRIBE, _description()())
        if answer is None or not answer.member_id:
            return None
        self._ids[name] = answer.member_id
        return answer

    def _ask(self, name: str, rpc: Rpc[_Response], request: Message) -> _Response | None:
        """Calls a member's peer API; returns None if it does not respond."""
        if not self._is_running(name):
            return None
        member = self._peer_client.at(self._layout.peer_url(self._layout.member(name)))
        with contextlib.suppress(EtcdError):
            return member.within(_ANSWER_TIMEOUT_SECONDS, wait_for_ready=False).call(rpc, request)
        return None

    def _leader_followed_by(self, count: int) -> str | None:
        """Returns the name of a leader that at least `count` members follow, including itself."""
        answers = {name: answer for name in self.names if (answer := self._describe(name))}
        for name, answer in answers.items():
            own = answer.member_id, answer.term
            if [(one.leader_id, one.term) for one in answers.values()].count(own) >= count:
                return name
        return None

    def _listens(self, name: str) -> bool:
        """Whether clients can connect to a member. It answers once it follows a leader and has caught up."""
        try:
            socket.create_connection(("127.0.0.1", self._layout.member(name).client_port)).close()
        except OSError:
            return False
        return True

    def _wait(self, condition: Callable[[], _Result | None], what: str) -> _Result:
        deadline = time.monotonic() + _WAIT_TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            if value := condition():
                return value
            for name, process in self._processes.items():
                process.check_exit()
                if process.state.startswith("exited"):
                    read_flags(*self._flags_of(self._layout.member(name)))  # raises if a flag is the cause
                    last = parse_line(name, self.log(name).rstrip().rpartition("\n")[2].encode())
                    raise ServerError(f"{name} {process.state}{': ' + last.text if last else ''}")
            time.sleep(_POLL_SECONDS)
        raise ServerError(f"timed out after {_WAIT_TIMEOUT_SECONDS:g} s waiting for {what}")


def _delete_everything(client: Client, names: list[str]) -> None:
    """Raises EtcdError if authentication is enabled, ServerError if the members differ from `names`."""
    if sorted(member.name for member in client.cluster.members()) != names:
        raise ServerError("members were added or removed")
    for lease in client.leases.list():
        client.leases.revoke(lease)
    for user in client.auth.users():
        client.auth.delete_user(user)
    for role in client.auth.roles():
        client.auth.delete_role(role)
    for alarm in client.maintenance.alarms():
        client.maintenance.disarm(alarm)
    revision = client.delete(prefix("")).revision
    with contextlib.suppress(CompactedError):  # nothing has changed since the last time
        client.compact(revision)
