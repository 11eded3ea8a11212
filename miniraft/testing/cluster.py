"""A cluster of member processes that tests can kill, pause, restart, partition and restore."""

from __future__ import annotations

import contextlib
import os
import secrets
import shutil
import socket
import time
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

from miniraft.certs import client_certificate
from miniraft.client import Client, CompactedError, prefix
from miniraft.client.rpcs import Rpc
from miniraft.client.runtime.threads import Threads
from miniraft.common.system import pause_thread
from miniraft.common.whole_file import whole_file
from miniraft.errors import Code, EtcdError, PermissionDenied, UserNameEmpty
from miniraft.local import partitions
from miniraft.local.cluster import LocalCluster
from miniraft.local.detached import ScratchDirectory
from miniraft.local.fork_server import MINIRAFT, ForkServer
from miniraft.local.layout import make_certificates, plan
from miniraft.local.logs import parse_line
from miniraft.local.restore import create_data, replace_data
from miniraft.local.state import MAX_NODES, ClusterError, ProcessState
from miniraft.testing.etcd import read_flags
from miniraft.testing.opinions import Opinion, ask_etcd
from miniraft.testing.resources import HeldPorts, ServerError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
    from typing import Any

    from google.protobuf.message import Message

    from miniraft.client.transport.interfaces import RpcFailure
    from miniraft.local.partitions import Links
    from miniraft.local.process import Process
    from miniraft.pb import observer_pb2, peer_pb2

_Result = TypeVar("_Result")
_Response = TypeVar("_Response", bound="Message")

_POLL_SECONDS = 0.005
_ANSWER_TIMEOUT_SECONDS = 1.0
_WAIT_TIMEOUT_SECONDS = 60.0
_FLAGS = ("--heartbeat-interval=20", "--election-timeout=1000")  # a killed leader is replaced quickly
_NO_SYNC = "--unsafe-no-fsync"  # test data need not survive a power loss; not every etcd has the flag
_NEED_ROOT = (UserNameEmpty.message, PermissionDenied.message)


def _description() -> type[peer_pb2.DescribeReply]:
    from miniraft.pb.peer_pb2 import DescribeReply

    return DescribeReply


def _cut_response() -> type[observer_pb2.CutResponse]:
    from miniraft.pb.observer_pb2 import CutResponse

    return CutResponse


# The peer API needs no user, so it keeps working if a test enables authentication.
_DESCRIBE = Rpc("/miniraft.peer.Peer/Describe", _description, repeatable=True, needs_leader=False)
_CUT = Rpc("/miniraft.peer.Peer/Cut", _cut_response, repeatable=True, needs_leader=False)


@contextlib.contextmanager
def _as_server_error() -> Iterator[None]:
    try:
        yield
    except ClusterError as error:
        raise ServerError(str(error)) from None


class EtcdCluster:
    """Members n1, n2, ... on 127.0.0.1, each in its own process.

    `flags` are etcd flags for every member. With `tls`, clients need `cacert`, `cert` and `key`. As a
    context manager, the cluster starts and elects a leader on entry, and is removed with its data on exit.

    `program` runs the members in place of miniraft: the name or path of an etcd, or the words of a command.
    Such a cluster cannot be partitioned or restored.
    """

    def __init__(
        self,
        nodes: int = 3,
        *flags: str,
        tls: bool = False,
        program: str | Path | Sequence[str] | None = None,
    ) -> None:
        self._program = MINIRAFT if program is None else _command_of(program)
        if not 1 <= nodes <= MAX_NODES:
            raise ServerError(f"nodes={nodes}: must be a number from 1 to {MAX_NODES}")
        self._ports = HeldPorts(2 * nodes)
        self._directory = ScratchDirectory()
        key_file, partition_key = self._directory.path / "partition.key", secrets.token_hex()
        try:
            key_file.write_text(partition_key)
            self._layout = plan(self._directory.path, nodes, self._ports.numbers[0], tls=tls)
            if tls:
                make_certificates(self._layout)
        except BaseException:
            self._ports.close()
            self._directory.remove()
            raise
        own = (_NO_SYNC, f"--partition-key-file={key_file}") if self._program == MINIRAFT else ()
        self._flags = (*_FLAGS, *own, *flags)
        self._cluster: LocalCluster | None = None  # from `start` to `close`
        self._client: Client | None = None
        self._ids: dict[str, int] = {}
        self._links: Links = frozenset()  # those that are cut
        self._cutter = partitions.Cutter(self._tell_cuts)
        self._status_client = Client(self.endpoints, **self._tls_files())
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
        """The certificate of the CA that signed the members' certificates, with `tls`."""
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
        """Starts all members, and waits until all follow one leader and serve clients. Raises ServerError."""
        if self._cluster is not None:
            raise ServerError("the cluster is already running")
        if not self._directory.path.exists():
            raise ServerError("the cluster was closed; create a new one")
        self._cluster = LocalCluster(self._layout, ForkServer(), self._program, self._flags)
        self._start_missing()

    def kill(self, name: str) -> None:
        """Kills a member (SIGKILL), without a graceful shutdown."""
        with self._process(name) as process:
            process.kill()
            process.wait()

    def stop(self, name: str) -> None:
        """Stops a member gracefully (SIGTERM). A leader first transfers its leadership."""
        with self._process(name) as process:
            process.stop()
            process.wait()

    def pause(self, name: str) -> None:
        """Pauses a member (SIGSTOP). Its connections stay open, but it does not respond."""
        with self._process(name) as process:
            process.pause()

    def resume(self, name: str) -> None:
        """Resumes a paused member."""
        with self._process(name) as process:
            process.resume()
        Threads().run(self._cutter.catch_up(name, self._links))

    def restart(self, name: str) -> None:
        """Restarts a member with its data, stopping it first if necessary. Waits until it listens."""
        with self._process(name) as process:
            if process.state.is_alive:
                self.stop(name)
            process.start()
        self._wait(partial(self._listens, name), f"{name} to start")
        if self._links:
            self._cutter.behind.add(name)
        Threads().run(self._cutter.catch_up(name, self._links))

    def partition(self, *groups: Iterable[str]) -> None:
        """Splits the network: members reach only those of their group, each a list of names.

        The members that are not named form one more group. Clients still reach all. It replaces an earlier
        partition, and holds until `heal` or `reset`, also for members that are restarted. Raises ServerError.
        """
        cluster = self._running()
        if not cluster.is_miniraft:
            raise ServerError("only miniraft cuts its links on request; leave out `program` for partitions")
        for group in groups:
            if isinstance(group, str):
                raise ServerError(f"a group is a list of names: write [{group!r}] instead of {group!r}")
        with _as_server_error():
            named = [[cluster.process(name).name for name in group] for group in groups]
            self._cut(partitions.between(named, self.names))

    def heal(self) -> None:
        """Ends a partition. The members catch up by themselves."""
        if self._links and self._cluster is not None:
            self._cut(frozenset())

    def wait_for_leader(self, other_than: str | None = None) -> str:
        """Waits until a majority follows a leader, other than the one named. Raises ServerError.

        Returns the leader's name.
        """

        def leader() -> str | None:
            found = self.leader
            return found if found != other_than else None

        return self._wait(leader, "a leader")

    def save(self, file: str | Path | None = None, *, password: str = "") -> Path:
        """Saves a backup that has every acknowledged write, and returns its path. Raises ServerError.

        It replaces `file`. Without one, it creates a new file, which is removed with the cluster. A majority
        of the members must be working. If authentication is enabled without `tls`, give root's `password`.
        """
        self._running()
        path = self._directory.path / f"backup-{secrets.token_hex(8)}.db" if file is None else Path(file)
        running = [self.endpoint(name) for name in self._names_in(ProcessState.RUNNING)]
        if not running:
            raise ServerError("cannot save a backup, because no member is running")
        user = "root" if password else ""
        try:
            with (
                Client(running, user=user, password=password, **self._tls_files()) as client,
                whole_file(path, replace=True) as backup,
                client.maintenance.snapshot() as chunks,
            ):
                backup.writelines(chunks)
        except EtcdError as error:
            advice = "; call save(password=...) with root's password" if error.message in _NEED_ROOT else ""
            raise ServerError(f"cannot save a backup: {error}{advice}") from error
        except OSError as error:
            raise ServerError(f"cannot write {path}: {error.strerror}") from error
        return path

    def restore(self, file: str | Path, *, bump: bool = True) -> None:
        """Takes the cluster back to a backup: its keys, leases, users and roles. Raises ServerError.

        Afterwards all of `names` are members again, and serve at their old endpoints, whether they were
        killed, paused, cut off or removed. Clients, including `client`, reconnect by themselves. If the file
        is not a valid snapshot, nothing changes.

        The revision is raised above all that clients have seen. With `bump=False`, it goes back to that of
        the backup, as it does by default in etcd.
        """
        if not self._running().is_miniraft:
            raise ServerError("only miniraft's members can be restored; leave out `program` for restores")
        for flag in self._flags:
            if flag.lstrip("-").partition("=")[0] in ("data-dir", "wal-dir"):
                raise ServerError(f"a restore replaces only the cluster's own directories; leave out {flag}")
        with _as_server_error():
            create_data(self._layout, Path(file).absolute(), _ignore, () if bump else ["--bump-revision=0"])
            self._kill_all()
            replace_data(self._layout, _ignore)
        for member in self._layout.members:
            for old in self._layout.existing_old_data_directories(member):
                shutil.rmtree(old)
        self._start_missing()

    def reset(self) -> None:
        """Heals, resumes or restarts members as needed; deletes all keys, leases, users, roles and alarms.

        This takes milliseconds, because running members are not restarted. The revision therefore keeps
        increasing; earlier revisions are compacted. If authentication is enabled or the membership has
        changed, all members are restarted with empty data instead.
        """
        self._running()
        self._close_client()
        try:
            self.heal()
            for name in self._names_in(ProcessState.PAUSED):
                self.resume(name)
            self._start_missing()
            with Client(self.endpoints, **self._tls_files()) as client:
                _delete_everything(client, self.names)
        except (ServerError, EtcdError):
            self._kill_all()
            for member in self._layout.members:
                shutil.rmtree(self._layout.data_directory(member), ignore_errors=True)
            self._start_missing()

    def close(self) -> None:
        """Stops all members permanently and removes their data."""
        self._close_client()
        self._peer_client.close()
        self._status_client.close()
        if self._cluster is not None:
            self._cluster.forks.close()
            self._cluster = None
        self._ports.close()
        self._directory.remove()

    # Internals -----------------------------------------------------------------------------
    def _tls_files(self, client: str = "client", ca: str = "ca") -> dict[str, Any]:
        if not self._layout.tls:
            return {}
        return client_certificate(self._layout.certificates, client, ca)._asdict()

    def _close_client(self) -> None:
        if self._client is not None:
            self._client.close()
            self._client = None

    def _running(self) -> LocalCluster:
        if self._cluster is None:
            raise ServerError("the cluster is not running; call start()")
        return self._cluster

    @contextlib.contextmanager
    def _process(self, name: str) -> Iterator[Process]:
        with _as_server_error():
            yield self._running().process(name)

    def _names_in(self, state: ProcessState) -> list[str]:
        processes = self._cluster.processes if self._cluster else {}
        return [name for name, process in processes.items() if process.state is state]

    def _kill_all(self) -> None:
        """Kills the members that are alive. That ends a partition, because members forget their cuts."""
        self._links = frozenset()
        for name, process in self._running().processes.items():
            if process.state.is_alive:
                self.kill(name)

    def _start_missing(self) -> None:
        for name in self.names:
            with self._process(name) as process:
                if not process.state.is_alive:
                    process.start()
                    self._cutter.behind.discard(name)  # nothing is cut, and it has forgotten all
        for name in self.names:
            self._wait(partial(self._listens, name), f"{name} to start")
        self._wait(
            partial(self._leader_followed_by, len(self.names)), "every member to follow the same leader"
        )
        # A member follows the leader a moment before it serves clients. If a test cut it off in that moment,
        # or killed the other members, it would not begin to serve until quorum returned.
        with Client(self.endpoints, **self._tls_files()) as client:
            for name in self.names:
                self._wait(partial(_responds, client.at(self.url(name))), f"{name} to serve clients")

    def _cut(self, links: Links) -> None:
        Threads().run(self._cutter.cut(links, self._links, self._names_in(ProcessState.RUNNING), self.names))
        self._links = links

    async def _tell_cuts(self, cuts: Mapping[str, set[str]]) -> dict[str, RpcFailure]:
        """Tells each member which peers it is cut off from, and blocks until all have confirmed.

        Raises ServerError if a member does not confirm, or has exited. The result, the failures by member
        that `Cutter` expects, is therefore always empty.
        """
        from miniraft.pb.observer_pb2 import CutRequest

        for name, peers in cuts.items():
            request = CutRequest(members=[self._ids[peer] for peer in peers])
            what = f"{name} to change its links; it needs --allow-partitions"
            self._wait(partial(self._ask, name, _CUT, request), what)
        return {}

    def _opinion(self, name: str) -> Opinion | None:
        """Asks a member for its leader and term. Returns None if it does not respond or is still starting."""
        opinion = None
        if self._program != MINIRAFT:
            member = self._status_client.at(self.url(name))
            opinion = ask_etcd(member, self._tls_files(), _ANSWER_TIMEOUT_SECONDS)
        elif answer := self._ask(name, _DESCRIBE, _description()()):
            opinion = Opinion.of(answer.member_id, answer.leader_id, answer.term)
        if opinion is None or not opinion.member_id:
            return None
        self._ids[name] = opinion.member_id
        return opinion

    def _ask(self, name: str, rpc: Rpc[_Response], request: Message) -> _Response | None:
        """Calls a member's peer API; returns None if it does not respond."""
        member = self._peer_client.at(self._layout.peer_url(self._layout.member(name)))
        with contextlib.suppress(EtcdError):
            return member.within(_ANSWER_TIMEOUT_SECONDS, wait_for_ready=False).call(rpc, request)
        return None

    def _leader_followed_by(self, count: int) -> str | None:
        """Returns the name of a leader that at least `count` members follow, including itself."""
        opinions = {
            name: found for name in self._names_in(ProcessState.RUNNING) if (found := self._opinion(name))
        }
        terms = [opinion.term for opinion in opinions.values() if opinion.has_leader]
        for name, own in opinions.items():
            if own.is_leader and terms.count(own.term) >= count:  # a term has at most one leader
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
            self._running().poll()
            for name in self._names_in(ProcessState.EXITED):
                raise ServerError(self._why_exited(name))
            pause_thread(_POLL_SECONDS)
        raise ServerError(f"timed out after {_WAIT_TIMEOUT_SECONDS:g} s waiting for {what}")

    def _why_exited(self, name: str) -> str:
        cluster = self._running()
        if cluster.is_miniraft:
            read_flags(*cluster.flags(name))  # raises if a flag is the cause
        lines = self.log(name).splitlines()
        # After the line about a wrong flag, etcd prints its usage.
        wrong = [line for line in lines if line.startswith(("flag provided but", "invalid value"))]
        last = parse_line((wrong or lines or [""])[-1])
        return f"{name} {cluster.processes[name].state_text}{': ' + last.text if last else ''}"


def _ignore(_command: str) -> None:
    """Takes the commands of a restore, which a test does not show."""


def _command_of(program: str | Path | Sequence[str]) -> tuple[str, ...]:
    """Returns the command for `program`, with an absolute path. Raises ServerError if there is none."""
    first, *rest = map(str, [program] if isinstance(program, str | os.PathLike) else program or [""])
    if (found := shutil.which(first)) is None:
        raise ServerError(f"program={first!r}: there is no such program; give the path of an etcd, or none")
    return (os.path.abspath(found), *rest)  # noqa: PTH100 (a link may be a virtual environment's Python)


def _responds(member: Client) -> bool:
    """Whether a member responds to a client. A refusal counts, since a test's flags or users may cause it."""
    try:
        member.within(_ANSWER_TIMEOUT_SECONDS, wait_for_ready=False).maintenance.status()
    except EtcdError as error:
        return error.code is not Code.DEADLINE_EXCEEDED
    return True


def _delete_everything(client: Client, names: list[str]) -> None:
    """Deletes all keys, leases, users, roles and alarms, and compacts the history.

    Raises EtcdError if authentication is enabled, ServerError if the members differ from `names`.
    """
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
