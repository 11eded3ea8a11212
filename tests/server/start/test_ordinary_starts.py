"""First and forced starts that every guard has to let through, and the disasters that look like them.

The members run in virtual time, on machines that exist only as answers to a lookup and to a connection.
"""

import asyncio
import errno
import itertools
import socket
from types import SimpleNamespace

import pytest

from miniraft.common.urls import parse_url
from miniraft.member.start.bootstrap import BootstrapError, new_cluster
from miniraft.pb.peer_pb2 import DescribeReply
from miniraft.server.config.settings import ServerConfig
from miniraft.server.peers.address_book import KnownPeer
from miniraft.server.start.bootstrap import _check_are_gone
from miniraft.server.start.by_flags import ByFlags
from miniraft.server.start.force import Force
from miniraft.server.start.presence import Search
from miniraft.server.tls.context import TlsOptions
from miniraft.sim.programs.virtual_time import VirtualLoop
from miniraft.sim.world import Scheduler

HOUR = 3600
URLS = {name: (f"http://{name}:2380",) for name in ("n1", "n2", "n3")}
ADDRESSES = {"n1": "10.0.0.1", "n2": "10.0.0.2", "n3": "10.0.0.3"}
INITIAL = new_cluster(URLS, "n1", "etcd-cluster")
IDS = {member.name: member.id for member in INITIAL.members}

# For each resolver: its error for the name of a running member, its error for that of a stopped one, and the
# seconds that an error takes. None means that the name resolves.
RESOLVERS = {
    "fixed records": (None, None, 0),
    "Kubernetes, or Docker on Debian": (None, socket.EAI_NONAME, 0),
    "Docker on Ubuntu": (None, socket.EAI_AGAIN, 0),
    "Docker on a host without a network": (None, socket.EAI_AGAIN, 10),
    "a name server that fails for good": (None, socket.EAI_FAIL, 0),
    "name server down": (socket.EAI_AGAIN, socket.EAI_AGAIN, 10),
    "name server down on Red Hat": (socket.EAI_NONAME, socket.EAI_NONAME, 10),
}
each_resolver = pytest.mark.parametrize("resolver", RESOLVERS)

# What a connection meets on a machine without a member. None means that its packets are dropped.
STOPPED = ConnectionRefusedError(errno.ECONNREFUSED, "refused")
MACHINES = {"stopped": STOPPED, "off": None, "no route": OSError(errno.EHOSTUNREACH, "no route")}
each_machine = pytest.mark.parametrize("machine", MACHINES.values(), ids=MACHINES)
PROXY = ConnectionResetError(errno.ECONNRESET, "closed by a proxy that has no member behind it")
PAUSED = "accepts connections, but does not answer"


def with_data(name, **changes):
    fields = {"cluster_id": INITIAL.cluster_id, "member_id": IDS[name], "member_name": name}
    reply = DescribeReply(bootstrapped=True, **fields | changes)
    for member in INITIAL.members:
        reply.members.add(id=member.id, name=member.name, peer_urls=member.peer_urls)
    return reply


class Network:
    """Three machines. `at` has what each one does with a connection: a reply, an error, PAUSED or None."""

    def __init__(self, monkeypatch, resolver="fixed records", machine=STOPPED):
        self.at = dict.fromkeys(URLS, machine)
        self.resolver = resolver
        self._machine = machine
        monkeypatch.setattr("miniraft.server.peers.questions.prepare", self._look_up)
        monkeypatch.setattr("miniraft.server.peers.questions.dial", self._dial)
        monkeypatch.setattr("miniraft.server.start.presence._accepts_connections", self._accepts)

    async def _look_up(self, url):
        if_running, if_stopped, seconds = RESOLVERS[self.resolver]
        if code := if_stopped if self.at[parse_url(url).host] is self._machine else if_running:
            await asyncio.sleep(seconds)
            raise socket.gaierror(code, "the lookup has failed")

    async def _dial(self, url, _tls, ip_address):
        name = parse_url(url).host
        assert ip_address in ("", ADDRESSES[name])
        found = self.at[name]
        if isinstance(found, OSError):
            raise found.with_traceback(None)
        if found is None or found is PAUSED:
            await asyncio.Event().wait()

        async def ask(*_):
            return found.SerializeToString()

        return SimpleNamespace(ask=ask, close=lambda: None)

    async def _accepts(self, url):
        return self.at[parse_url(url).host] is PAUSED

    async def start(self, name, after_seconds=0):
        """Gives a member its first start. Returns the seconds until it has formed the cluster."""
        await asyncio.sleep(after_seconds)
        began, placement = now(), ByFlags()
        self.at[name] = DescribeReply(member_name=name)
        listed = ",".join(f"{each}={url}" for each, (url,) in URLS.items())
        config = ServerConfig(name=name, initial_cluster=listed, initial_advertise_peer_urls=URLS[name])
        placement.begin_run(config, TlsOptions())
        place = await placement.place_empty(None)
        assert (place.first.cluster_id, place.first.member_id) == (INITIAL.cluster_id, IDS[name])
        self.at[name] = with_data(name)
        return now() - began

    async def force_n1(self, *, has_met_peers=True):
        """Returns the seconds until a forced start of n1 goes on."""
        others = [member for member in INITIAL.members if member.name != "n1"]
        contacts = {each.id: KnownPeer(each.peer_urls[0], ADDRESSES[each.name], b"") for each in others}
        search = Search(TlsOptions(), b"own start", contacts=contacts if has_met_peers else {})
        await _check_are_gone(others, INITIAL.cluster_id, search, Force.FLAG)
        return now()


def now():
    return asyncio.get_running_loop().time()


def run(*coroutines):
    """Runs coroutines side by side in virtual time, and returns their results."""

    async def all_of_them():
        async with asyncio.timeout(2 * HOUR):
            return await asyncio.gather(*coroutines)

    with asyncio.Runner(loop_factory=lambda: VirtualLoop(Scheduler())) as runner:
        return runner.run(all_of_them())


async def later(seconds, network, **at):
    await asyncio.sleep(seconds)
    network.at |= at


def warnings(logged):
    return [fields for level, _, fields in logged if level == "warn"]


# First starts -------------------------------------------------------------------------------
ORDERS = {
    "together": {"n1": 0, "n2": 0, "n3": 0},
    "two of three": {"n1": 0, "n2": 0},
    "two of three, minutes apart": {"n3": 0, "n1": 300},
    "the third a while later": {"n1": 0, "n2": 0, "n3": 600},
    **{
        f"{', '.join(names)} at intervals of {seconds} s": dict(
            zip(names, (0, seconds, 2 * seconds), strict=True)
        )
        for names in itertools.permutations(URLS)
        for seconds in (2, 100)
    },
}
each_order = pytest.mark.parametrize("order", ORDERS.values(), ids=ORDERS)


@each_resolver
@each_order
def test_a_first_start_waits_for_no_member_that_has_not_been_started(monkeypatch, logged, resolver, order):
    for machine in MACHINES.values():
        network = Network(monkeypatch, resolver, machine)
        one_attempt_seconds = max(RESOLVERS[resolver][-1], 1)
        assert max(run(*itertools.starmap(network.start, order.items()))) <= one_attempt_seconds + 0.01
    assert not warnings(logged)


@pytest.mark.parametrize("proxy", [PROXY, PAUSED], ids=["it closes connections", "it keeps them open"])
@pytest.mark.parametrize("names", list(itertools.permutations(URLS)), ids=", ".join)
def test_members_behind_proxies_may_be_started_at_any_interval(monkeypatch, logged, proxy, names):
    network = Network(monkeypatch, machine=proxy)
    waits = run(*map(network.start, names, (0, 300, 600)))
    assert waits == pytest.approx([600, 300, 0], abs=10)
    assert 0 < len(warnings(logged)) < 30
    for warning in warnings(logged):
        assert warning["fix"].startswith("If a proxy listens there, start the member behind it")


@pytest.mark.parametrize("obstacle", [PROXY, PAUSED], ids=["a proxy", "paused"])
@each_machine
def test_the_wait_of_a_first_start_ends_once_the_obstacle_is_gone(monkeypatch, obstacle, machine):
    network = Network(monkeypatch)
    network.at["n3"] = obstacle
    waited, _ = run(network.start("n1"), later(HOUR, network, n3=machine))
    assert HOUR <= waited < HOUR + 25


def test_the_wait_of_a_first_start_ends_once_another_member_has_a_leader(monkeypatch):
    network = Network(monkeypatch)
    network.at["n3"] = PROXY
    waited, _ = run(network.start("n1"), later(HOUR, network, n2=with_data("n2", leader_id=IDS["n2"])))
    assert HOUR <= waited < HOUR + 2


def test_an_objection_counts_although_its_member_stops_during_the_wait(monkeypatch):
    network = Network(monkeypatch)
    network.at |= {"n2": with_data("n2", cluster_id=7), "n3": PROXY}
    with pytest.raises(BootstrapError, match="cluster 7 is already running"):
        run(network.start("n1"), later(10, network, n2=STOPPED), later(100, network, n3=STOPPED))


# Forced starts ------------------------------------------------------------------------------
@each_resolver
@each_machine
@pytest.mark.parametrize("has_met_peers", [True, False])
def test_a_forced_start_goes_on_without_lost_members(monkeypatch, logged, resolver, machine, has_met_peers):
    (waited,) = run(Network(monkeypatch, resolver, machine).force_n1(has_met_peers=has_met_peers))
    is_proven = machine is STOPPED and resolver == "fixed records"
    assert waited == 0 if is_proven else 15 <= waited < 30
    assert not warnings(logged)


@pytest.mark.parametrize(
    "successor",
    [
        PROXY,
        PAUSED,
        with_data("n2", member_id=7, cluster_id=7),
        with_data("n2", member_id=7),
        DescribeReply(member_name="another"),
        DescribeReply(member_name="n2", start_id=b"own start"),
        DescribeReply(member_name="n2", is_empty=True),
    ],
    ids=["a program", "a mute one", "another cluster", "another id", "another name", "itself", "no data"],
)
def test_a_forced_start_goes_on_whatever_has_taken_a_lost_members_address(monkeypatch, successor):
    network = Network(monkeypatch, "name server down")
    network.at["n2"] = successor
    assert run(network.force_n1())[0] < 30


@each_resolver
@pytest.mark.parametrize("reply", [with_data("n2"), DescribeReply(member_name="n2")], ids=["runs", "starts"])
@pytest.mark.parametrize("after_seconds", [0, 10])
def test_a_forced_start_finds_a_running_member_with_any_resolver(monkeypatch, resolver, reply, after_seconds):
    network = Network(monkeypatch, resolver, machine=None)
    with pytest.raises(BootstrapError, match=r"n2 \(\w+\) seems to run"):
        run(later(after_seconds, network, n2=reply), network.force_n1())


@pytest.mark.parametrize("obstacle", [PROXY, PAUSED], ids=["a proxy", "paused"])
def test_silence_does_not_undo_a_sign_of_life_in_a_forced_start(monkeypatch, obstacle):
    network = Network(monkeypatch, "Docker on Ubuntu", machine=None)
    network.at["n2"] = obstacle
    with pytest.raises(BootstrapError, match="stop whatever still listens"):
        run(network.force_n1(), later(2, network, n2=None))
