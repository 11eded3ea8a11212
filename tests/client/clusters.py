"""Three real members, of miniraft or of etcd, that tests kill, pause, partition and restart."""

import asyncio
import contextlib
import functools
import inspect
import os
import signal
import socket
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import uvloop

from miniraft.client import AsyncClient, Client, EtcdError, UnavailableError, delete, prefix
from miniraft.client.runtime.sync_or_async import Part
from miniraft.testing.flags import member_flags
from tests.support import grpc_proxy
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.processes import launch
from tests.support.server_under_test import PROGRAMS
from tests.support.waiting import until

FLAGS = (
    *("--heartbeat-interval", "50", "--election-timeout", "500"),
    *("--auth-token-ttl", "1", "--bcrypt-cost", "4", "--grpc-keepalive-min-time", "100ms"),
)


def on_each_cluster(test):
    """Runs `test(cluster, client)` on healthy clusters of miniraft and etcd.

    The clusters run concurrently, since most of the time is spent waiting for elections and lease expiry.
    Both kinds of client are tested, except on etcd 3.4, which gets only `Client`.
    """

    @pytest.mark.parametrize("kind", [Client, BlockingAsyncClient])
    @pytest.mark.timeout(4 * PATIENCE_SECONDS)
    def run_all(clusters, kind):
        if kind is not Client:
            clusters = [cluster for cluster in clusters if cluster.program != "etcd-3.4"]
        with ThreadPoolExecutor() as threads:
            runs = [threads.submit(_run, test, cluster, kind) for cluster in clusters]
        for cluster, outcome in zip(clusters, runs, strict=True):
            if error := outcome.exception():
                error.add_note(f"with {cluster.program}")
                raise error

    run_all.__name__, run_all.__doc__ = test.__name__, test.__doc__
    return run_all


def on_one_cluster(test):
    """Runs `test(cluster, client)` on one healthy cluster."""

    def run_one(cluster):
        _run(test, cluster)

    run_one.__name__, run_one.__doc__ = test.__name__, test.__doc__
    return run_one


def _run(test, cluster, kind=Client):
    cluster.heal()
    cluster.clear(prefix(""))
    with kind(cluster.endpoints) as client:
        test(cluster, client)


class BlockingProxy:
    """A blocking proxy for an object of an AsyncClient: runs its coroutines in the loop's thread."""

    def __init__(self, part, loop):
        self._part = part
        self._loop = loop

    def __getattr__(self, name):
        return self._wrap(getattr(self._part, name))

    def __int__(self):
        return int(self._part)

    def __getitem__(self, name):
        return self._part[name]

    def __enter__(self):
        return self._wrap(self._part.__aenter__())

    def __exit__(self, *error):
        self._wrap(self._part.__aexit__(*error))

    def _wrap(self, value):
        if inspect.iscoroutine(value):
            return self._wrap(asyncio.run_coroutine_threadsafe(value, self._loop).result())
        if isinstance(value, Part):
            return BlockingProxy(value, self._loop)
        if inspect.ismethod(value) or inspect.isfunction(value):
            return lambda *args, **options: self._wrap(value(*args, **options))
        return value


class BlockingAsyncClient(BlockingProxy):
    """An AsyncClient with the blocking interface of a Client."""

    def __init__(self, endpoints, **options):
        super().__init__(AsyncClient(endpoints, **options), _running_loop())

    def __enter__(self):
        return self


@functools.cache
def _running_loop():
    """An event loop shared by all tests, in a daemon thread."""
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    return loop


class PartitionableCluster:
    """Members `a`, `b` and `c`; they reach each other through `PeerNetwork`."""

    def __init__(self, program, directory):
        self.program = program
        self.command = [*PROGRAMS[program](), "--unsafe-no-fsync"]
        if program == "etcd-3.4":
            # Pre-votes are off by default in 3.4, so a member that rejoins would depose the leader.
            self.command.append("--pre-vote")
        self.directory = directory
        self.ports = {name: free_port() for name in "abc"}
        self._own_ports = {name: free_port() for name in "abc"} if grpc_proxy.IS_EVERYWHERE else self.ports
        self._proxies = contextlib.ExitStack()
        self.processes = {}
        self.paused = set()
        self.network = PeerNetwork({name: free_port() for name in "abc"}, self.processes)
        self.client = Client(self.endpoints, timeout=PATIENCE_SECONDS)

    @property
    def endpoints(self):
        return [f"127.0.0.1:{port}" for port in self.ports.values()]

    def __enter__(self):
        for name in self.ports:
            self.start(name)
        for name, port in self._own_ports.items():
            if port != self.ports[name]:
                proxy = grpc_proxy.running_proxy(f"127.0.0.1:{port}", self.directory, self.ports[name])
                self._proxies.enter_context(proxy)
        self.wait_for_leader()
        return self

    def __exit__(self, *_):
        self.client.close()
        self._proxies.close()
        for name in list(self.processes):
            self.kill(name)
        self.network.close()

    def start(self, name):
        listen = f"http://127.0.0.1:{self.network.targets[name]}"
        url = f"http://127.0.0.1:{self._own_ports[name]}"
        peers = {other: f"http://127.0.0.1:{port}" for other, port in self.network.ports.items()}
        flags = member_flags(
            name, self.directory / name, url, peers[name], listen_peer_url=listen, cluster=peers
        )
        self.processes[name] = launch([*self.command, *flags, *FLAGS], self.directory / f"{name}.log")

    def kill(self, name):
        process = self.processes.pop(name)
        self.paused.discard(name)
        process.kill()
        process.wait()

    def pause(self, name):
        self.processes[name].send_signal(signal.SIGSTOP)
        self.paused.add(name)

    def resume(self, name):
        self.processes[name].send_signal(signal.SIGCONT)
        self.paused.discard(name)

    def cut_off(self, name):
        """Partitions a member from its peers; clients can still reach it."""
        self.network.cut_off(name)

    def heal(self):
        """Reconnects, resumes and restarts all members, and waits for a leader."""
        self.network.heal()
        for name in list(self.paused):
            self.resume(name)
        for name in self.ports.keys() - self.processes.keys():
            self.start(name)
        self.wait_for_leader()

    def catch_up(self):
        """Waits until every running member has applied all committed entries."""
        for name in self.processes:
            self.client.at(self.client_url(name)).get("any")

    def client_url(self, name):
        return f"http://127.0.0.1:{self.ports[name]}"

    def name_of(self, endpoint):
        return next(name for name, port in self.ports.items() if endpoint.endswith(str(port)))

    def leader(self):
        """Returns the member that a majority follows in the same term, or None."""
        votes = []
        for name in self.ports:
            with contextlib.suppress(EtcdError):
                status = self.client.at(self.client_url(name)).within(0.3).maintenance.status()
                votes.append((status.leader, status.term, status.member_id, name))
        for leader, term, member, name in votes:
            if leader == member and sum(vote[:2] == (leader, term) for vote in votes) >= 2:
                return name
        return None

    def wait_for_leader(self, other_than=None):
        def new_leader():
            for name, process in self.processes.items():
                assert process.poll() is None, self.log(name)
            leader = self.leader()
            return leader != other_than and leader

        return until(new_leader, lambda: "\n".join(map(self.log, self.ports)))

    def log(self, name):
        return (self.directory / f"{name}.log").read_text(errors="replace")[-2000:]

    def put(self, key, value):
        return self.retry(lambda client: client.put(key, value)).revision

    def clear(self, keys):
        """Deletes a range. An attempt that timed out and is applied late leaves alone what came after it."""
        while found := self.retry(lambda client: client.get_range(keys, keys_only=True)):
            unchanged = keys.mod_revision < found.revision + 1
            self.retry(
                lambda client, unchanged=unchanged: client.transaction(if_=[unchanged], then=[delete(keys)])
            )

    def retry(self, write):
        """Retries an idempotent write until it succeeds. In the end, it raises the last error."""
        deadline = time.monotonic() + 2 * PATIENCE_SECONDS
        while True:
            try:
                return write(self.client.within(1.5).idempotent())
            except UnavailableError:
                if time.monotonic() > deadline:
                    raise


class PeerNetwork:
    """A proxy between the members that knows which member opened each connection.

    Connections across a partition are accepted and ignored: if they were refused, members would redial in a
    tight loop.
    """

    def __init__(self, targets, processes):
        self.targets = targets
        self.processes = processes
        self.ports = {}
        self._cut = set()
        self._links = set()  # (caller's port, called member, the writers to both)
        self._silent = set()  # the writers of connections that lead nowhere
        self._ready = threading.Event()
        # asyncio's own loop leaks connections that arrive just as the server is closed.
        self._thread = threading.Thread(target=lambda: uvloop.run(self._serve_all()), daemon=True)
        self._thread.start()
        self._ready.wait()

    def cut_off(self, name):
        asyncio.run_coroutine_threadsafe(self._cut_off(name), self._loop).result()

    def heal(self):
        asyncio.run_coroutine_threadsafe(self._heal(), self._loop).result()

    def close(self):
        self._loop.call_soon_threadsafe(self._closing.set)
        self._thread.join()

    async def _serve_all(self):
        self._loop, self._closing = asyncio.get_running_loop(), asyncio.Event()
        async with contextlib.AsyncExitStack() as servers:
            for name in self.targets:
                server = await asyncio.start_server(functools.partial(self._link, name), "127.0.0.1", 0)
                await servers.enter_async_context(server)
                self.ports[name] = server.sockets[0].getsockname()[1]
            self._ready.set()
            await self._closing.wait()
            await self._heal()
            for _, _, *writers in self._links:
                for writer in writers:
                    writer.transport.abort()

    async def _link(self, called, reader, writer):
        caller = writer.get_extra_info("peername")[1]
        with contextlib.suppress(OSError, asyncio.CancelledError), contextlib.closing(writer):
            if self._is_cut(caller, called):
                self._silent.add(writer)
                while await reader.read(65536):
                    pass
                return
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self.targets[called])
            with contextlib.closing(far_writer):
                if self._is_cut(caller, called):  # the partition began while this was connecting
                    return
                link = (caller, called, writer, far_writer)
                self._links.add(link)
                try:
                    await asyncio.gather(_copy(reader, far_writer), _copy(far_reader, writer))
                finally:
                    self._links.discard(link)

    async def _heal(self):
        self._cut.clear()
        for writer in self._silent:
            writer.transport.abort()
        self._silent.clear()

    async def _cut_off(self, name):
        self._cut.add(name)
        for caller, called, *writers in list(self._links):
            if self._is_cut(caller, called):
                for writer in writers:
                    writer.transport.abort()

    def _is_cut(self, caller, called):
        return any(name == called or self._was_opened_by(name, caller, called) for name in self._cut)

    def _was_opened_by(self, name, port, called):
        """Whether the connection from `port` to the member `called` belongs to the process of `name`."""
        socket_ = f"socket:[{_inode(port, self.ports[called])}]"
        if name in self.processes:
            with os.scandir(f"/proc/{self.processes[name].pid}/fd") as links:
                for link in links:
                    with contextlib.suppress(OSError):
                        if os.readlink(link) == socket_:  # noqa: PTH115
                            return True
        return False


def _inode(port, to):
    """Returns the socket inode of a connection on 127.0.0.1; 0 if it is closed.

    This blocks all peer traffic, so it uses netlink (30 µs). Reading /proc/net/tcp takes 20 ms, because it
    lists thousands of connections that other tests have closed.
    """
    address = socket.inet_aton("127.0.0.1") + bytes(12)
    ends = struct.pack(">HH", port, to) + address + address + bytes(4) + b"\xff" * 8
    request = struct.pack("=BBHI", socket.AF_INET, socket.IPPROTO_TCP, 0, 0xFFFFFFFF) + ends  # in any state
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 4) as netlink:  # NETLINK_SOCK_DIAG
        netlink.send(struct.pack("=IHHII", 16 + len(request), 20, 1, 1, 0) + request)
        answer = netlink.recv(4096)
    kind = struct.unpack_from("=H", answer, 4)[0]
    return struct.unpack_from("=I", answer, 16 + 68)[0] if kind == 20 else 0  # SOCK_DIAG_BY_FAMILY


async def _copy(reader, writer):
    with contextlib.closing(writer):
        while (data := await reader.read(65536)) and not writer.is_closing():
            writer.write(data)
            await writer.drain()
