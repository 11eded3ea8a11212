"""The network between the members: it delays, drops, duplicates and reorders messages, and can be cut.

A message arrives only if its receiver listens at one of the URLs that it is sent to. As in the real
transport, a member uses the URLs in its member list and those advertised by connecting peers, which it may
not know yet. It ignores messages from a removed member, and tells that member of its removal when it
connects. No message passes between members whose introductions differ (`member/identity/recognition.py`).

With limited bandwidth, a member has two queues to each peer, like the real transport's two connections: one
for `BULK_MESSAGES`, and one for all other messages and RPCs. So a heartbeat can overtake seconds of entries.
Each direction of either connection can also fail by itself (`connection_faults.py`).
"""

from __future__ import annotations

from dataclasses import replace
from enum import Enum
from functools import partial
from typing import TYPE_CHECKING, Any

from miniraft.common.tasks import InlineFuture
from miniraft.member.host import PeerUnreachableError
from miniraft.member.identity.introduction import Difference, compare
from miniraft.member.position import load_position
from miniraft.raft.message import BULK_MESSAGES, InstallSnapshot
from miniraft.sim.cluster.connection_faults import CallSlots, ConnectionFault, Direction
from miniraft.sim.cluster.send_queue import SendQueue, message_bytes
from miniraft.sim.world import Violation
from miniraft.storage.store import StoreDamaged

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence
    from random import Random

    from miniraft.member.identity.introduction import Introduction
    from miniraft.raft.message import Message
    from miniraft.sim.cluster.process import Process
    from miniraft.sim.cluster.server import SimServer
    from miniraft.sim.options import Options
    from miniraft.sim.world import Scheduler, World
    from miniraft.storage.memory_store import MemoryStore

    Urls = Sequence[str]

_SLOW_FACTOR = 10
MAX_LATE_DELAY_US = 5_000_000  # long enough for several elections
_SNAPSHOT_FACTOR = 20
_LOSS_NOTICED_US = 50_000  # maximum time until a sender detects a broken stream
_LOSS_NOTICED_SHARE = 0.3  # share of lost messages that the sender detects


class Network:
    """Links between members by id. Invariant: what is sent over a cut link never arrives."""

    def __init__(self, scheduler: Scheduler, random: Random, options: Options) -> None:
        self.is_healed = False  # if set, no more messages are lost, duplicated or late
        # Whether the transport rejects removed members. If not, the run tests that Raft tolerates them.
        self.rejects_removed = not options.accept_removed_peers
        # By receiver: each sender's first message of each kind in each term, and when it was sent
        self._echoes: dict[int, dict[tuple[int, type, int], tuple[int, Callable[[], None]]]] = {}
        self._scheduler = scheduler
        self._random = random
        self._options = options
        self._listening: dict[str, int] = {}  # URL -> member id
        self._servers: dict[int, SimServer] = {}  # by member id
        self._cut: set[tuple[int, int]] = set()  # (sender, receiver)
        self._queues: dict[Direction, SendQueue] = {}
        self._faults: dict[Direction, ConnectionFault] = {}

    # Listeners and links ----------------------------------------------------------------------
    def listen(self, server: SimServer) -> bool:
        """Registers a member at its URL. Returns False if the URL is in use."""
        if self._listening.get(server.url, server.member_id) != server.member_id:
            return False
        self._listening[server.url] = server.member_id
        self._servers[server.member_id] = server
        return True

    def stop_listening(self, member_id: int) -> None:
        """Releases a member's URL."""
        self._listening = {url: owner for url, owner in self._listening.items() if owner != member_id}

    def close(self, member_id: int, to: int | None = None) -> None:
        """Tells all peers, or only `to`, that their connection to `member_id` has closed.

        A peer behind a cut link is not told.
        """

        def notice(server: SimServer) -> None:
            if server.process is not None:
                server.process.handle(partial(server.process.peer_disconnected, member_id))

        for other, server in self._servers.items():
            if other != member_id and to in (None, other) and (member_id, other) not in self._cut:
                self._scheduler.after(self._delay(), partial(notice, server))

    def reach(self, sender: int, receiver: int, urls: Urls) -> SimServer | None:
        """Returns the receiver's server if it listens at one of the URLs and the link works both ways."""
        is_reached = not self.is_cut(sender, receiver) and self._is_listening(receiver, urls)
        return self._servers[receiver] if is_reached else None

    def is_cut(self, one: int, other: int) -> bool:
        """Whether the link between two members is cut in either direction."""
        return (one, other) in self._cut or (other, one) in self._cut

    def cut(self, links: Iterable[tuple[int, int]]) -> None:
        """Cuts (sender, receiver) links. Messages in flight are lost, too."""
        self._cut.update(links)

    def restore(self, links: Iterable[tuple[int, int]]) -> None:
        """Restores links that were cut."""
        self._cut.difference_update(links)

    def heal(self) -> None:
        """Restores all links and ends all message faults."""
        self._cut.clear()
        for direction in [*self._faults]:
            self.repair_connection(direction)
        self.is_healed = True

    def break_connection(self, direction: Direction, fault: ConnectionFault) -> None:
        """Injects a fault into one direction of a connection, replacing any earlier one.

        Messages in flight are affected, too.
        """
        self.repair_connection(direction)
        self._faults[direction] = fault

    def repair_connection(self, direction: Direction) -> None:
        """Ends the fault of one direction of a connection, if any, and delivers the stalled messages."""
        if (fault := self._faults.pop(direction, None)) is not None:
            held, fault.held = fault.held, []
            for arrive in held:
                self._scheduler.after(0, arrive)

    def has_control_fault(self, first: int, second: int) -> bool:
        """Whether the control messages between two members are lost or stall, in either direction."""
        return (first, second, False) in self._faults or (second, first, False) in self._faults

    def receiving_from(self, receiver: int) -> list[int]:
        """Returns the members from which a part of a bulk message is arriving."""
        return [
            direction.sender
            for direction, queue in self._queues.items()
            if direction.receiver == receiver
            and direction.is_bulk
            and queue.is_transmitting(self._scheduler.now_us)
            and direction not in self._faults
            and (direction.sender, receiver) not in self._cut
        ]

    def _passes(self, direction: Direction, size_bytes: int, retry: Callable[[], None] | None = None) -> bool:
        """Returns whether a message of this size gets past the connection's fault, if it has one.

        If the connection stalls, `retry` is called when the fault ends.
        """
        fault = self._faults.get(direction)
        if fault is None or size_bytes <= fault.max_bytes:
            return True
        if fault.stalls and retry is not None:
            fault.held.append(retry)
        return False

    # Messages ---------------------------------------------------------------------------------
    def send(self, sender: Connections, message: Message, urls: Urls, lost: Callable[[], None]) -> None:
        """Sends a message; `lost` is called if the sender's transport notices that it is lost."""
        queue = self._queue(message.sender, message.receiver, is_bulk=type(message) in BULK_MESSAGES)
        if queue is not None and queue.is_full(self._scheduler.now_us):
            self._notice(lost)
            return
        if not self.is_healed:
            if self._options.echo_share:
                echo = (self._scheduler.now_us, partial(self._deliver, sender, message, urls))
                kind = (message.sender, type(message), message.term)
                self._echoes.setdefault(message.receiver, {}).setdefault(kind, echo)
            if self._is_lost():
                self._notice(lost)
                return
            if self._random.random() < self._options.duplicate_share:
                self._scheduler.after(self._delay(), partial(self._deliver, sender, message, urls))
        delay_us = self._delay() if queue is None else self._delay_in(queue, message_bytes(message))
        self._scheduler.after(delay_us, partial(self._deliver, sender, message, urls, lost))

    def echo(self, receiver: int) -> None:
        """Delivers late duplicates of messages that were sent to a member in the last few seconds."""
        for sent_us, deliver in self._echoes.pop(receiver, {}).values():
            if self._scheduler.now_us < sent_us + MAX_LATE_DELAY_US:
                self._scheduler.after(0, deliver)

    def send_snapshot(
        self,
        sender: Connections,
        message: InstallSnapshot,
        urls: Urls,
        data: MemoryStore,
        ended: Callable[..., None],
    ) -> None:
        """Sends a snapshot with its data, then calls `ended` with whether it arrived."""

        def arrive() -> None:
            passes = self._passes(Direction(message.sender, message.receiver, True), data.size_bytes())
            process = self._receiver(sender, message, urls) if passes and not is_lost else None
            if process is not None:
                self._servers[message.receiver].persistence.receive(message.snapshot, data)
                process.handle(partial(process.receive, message))
            ended(process is not None)

        is_lost = self._is_lost()
        delay_us = self._delay(_SNAPSHOT_FACTOR)
        if self._is_limited:  # a snapshot has a connection of its own
            transmission_us = data.size_bytes() * 1_000_000 // self._options.link_bytes_per_second
            delay_us += min(transmission_us, MAX_LATE_DELAY_US)
        self._scheduler.after(delay_us, arrive)

    def ask(
        self, route: tuple[Connections, int, Urls], rpc: tuple[str, bytes], answered: Callable[[bytes], None]
    ) -> None:
        """Sends an RPC (method and request) to a peer, and calls `answered` with the response.

        `route`: the sender, the receiver, and the receiver's URLs.

        If the RPC fails or is lost, `answered` is not called.
        """
        caller, receiver, urls = route
        sender = caller.member_id

        def answer(result: bytes, error: BaseException | None) -> None:
            if error is None and not self._is_lost() and (receiver, sender) not in self._cut:
                self._scheduler.after(self._rpc_delay(receiver, sender, result), partial(back, result))

        def back(result: bytes) -> None:
            if self._passes(Direction(receiver, sender, False), len(result), partial(back, result)):
                answered(result)

        def arrive() -> None:
            if not self._passes(Direction(sender, receiver, False), len(rpc[1]), arrive):
                return
            server = self.reach(sender, receiver, urls)
            if (
                server is not None
                and server.process is not None
                and server.process.connections.recognises(caller)
            ):
                server.process.run(partial(server.process.answer_peer, rpc, answer))

        if not self._is_lost():
            self._scheduler.after(self._rpc_delay(sender, receiver, rpc[1]), arrive)

    def _deliver(
        self, sender: Connections, message: Message, urls: Urls, lost: Callable[[], None] | None = None
    ) -> None:
        if self._faults:
            direction = Direction(message.sender, message.receiver, type(message) in BULK_MESSAGES)
            retry = partial(self._deliver, sender, message, urls, lost)
            if not self._passes(direction, message_bytes(message), retry):
                return
        process = self._receiver(sender, message, urls)
        if process is not None:
            process.handle(partial(process.receive, message))
        elif lost is not None:
            self._notice(lost)

    def _receiver(self, sender: Connections, message: Message, urls: Urls) -> Process | None:
        receiver = message.receiver
        if (message.sender, receiver) in self._cut or not self._is_listening(receiver, urls):
            return None
        process = self._servers[receiver].process
        return process if process is not None and process.connections.recognises(sender) else None

    def _is_listening(self, receiver: int, urls: Urls) -> bool:
        return receiver in map(self._listening.get, urls)

    def _is_lost(self) -> bool:
        return not self.is_healed and self._random.random() < self._options.drop_share

    def _notice(self, lost: Callable[[], None]) -> None:
        if self._random.random() < _LOSS_NOTICED_SHARE:
            self._scheduler.after(self._random.randrange(1, _LOSS_NOTICED_US), lost)

    # Delays -----------------------------------------------------------------------------------
    @property
    def _is_limited(self) -> bool:
        return self._options.link_bytes_per_second > 0 and not self.is_healed

    def _queue(self, sender: int, receiver: int, *, is_bulk: bool) -> SendQueue | None:
        """Returns the queue of a connection, or None while bandwidth is unlimited."""
        if not self._is_limited:
            return None
        connection = Direction(sender, receiver, is_bulk)
        if connection not in self._queues:
            self._queues[connection] = SendQueue(self._options.link_bytes_per_second)
        return self._queues[connection]

    def _rpc_delay(self, sender: int, receiver: int, payload: bytes) -> int:
        queue = self._queue(sender, receiver, is_bulk=False)
        return self._delay() if queue is None else self._delay_in(queue, len(payload))

    def _delay_in(self, queue: SendQueue, size_bytes: int) -> int:
        """Adds a message to a send queue, and returns its delay in µs.

        A message that is slow or late does not hold up those behind it.
        """
        latency_us = self._latency()
        fault_us = self._with_faults(latency_us) - latency_us
        return queue.add(size_bytes, self._scheduler.now_us, latency_us) + fault_us

    def _delay(self, factor: int = 1) -> int:
        return self._with_faults(factor * self._latency())

    def _latency(self) -> int:
        shortest_us, longest_us = self._options.delay_us
        return shortest_us + int(self._random.random() * (longest_us - shortest_us))

    def _with_faults(self, delay_us: int) -> int:
        if not self.is_healed:
            if self._random.random() < self._options.slow_share:
                delay_us *= _SLOW_FACTOR
            if self._random.random() < self._options.late_share:
                delay_us += self._random.randrange(MAX_LATE_DELAY_US)
        return delay_us


class Handshake(Enum):
    """A member's reaction to a peer that connects."""

    ACCEPTED = "accepted"
    NO_RESPONSE = "no response"  # the member is paused or down
    REMOVED = "removed"


class Connections:
    """The peer transport of one process: its peers' URLs, which are connected, and since when."""

    def __init__(self, process: Process, server: SimServer, world: World) -> None:
        self.peers: dict[int, tuple[str, ...]] = {}  # the URLs in the member list, by member id
        self.connected_at_us: dict[int, int] = {}  # only the peers that it considers connected
        self.member_id = process.member.member_id
        self._recognised: set[Connections] = set()  # of the processes whose messages it accepts
        self._process = process
        self._member = process.member
        self._server = server
        self._world = world
        self._advertised_urls: dict[int, tuple[str, ...]] = {}  # the URLs that connecting peers gave
        self._calls: dict[int, CallSlots] = {}  # by member id
        self.membership_changed()
        self._probe_later()

    def membership_changed(self) -> None:
        """Updates the peers from the member list."""
        own_id = self.member_id
        self._recognised.clear()
        self.peers = {peer.id: peer.peer_urls for peer in self._member.cluster.members() if peer.id != own_id}

    def connected_since_ms(self, member_id: int) -> int | None:
        """For how long a peer has been connected, None if it is not."""
        connected_at_us = self.connected_at_us.get(member_id)
        return None if connected_at_us is None else (self._world.scheduler.now_us - connected_at_us) // 1000

    # Connecting -------------------------------------------------------------------------------
    def handshake(self, caller: int, url: str) -> Handshake:
        """Returns this member's reaction to a connection from the member `caller`, which listens at `url`.

        If it accepts, it remembers the URL.
        """
        if self._process.is_paused:
            return Handshake.NO_RESPONSE
        if self._member.cluster.is_removed(caller):
            return Handshake.REMOVED
        self._advertised_urls[caller] = (url,)
        return Handshake.ACCEPTED

    def recognises(self, other: Connections) -> bool:
        """Whether this process accepts messages from `other`, by the identities that the two introduce.

        Raises Violation if a member on a wrong data directory (a stand-in) would be accepted.
        """
        if other not in self._recognised:
            if compare(self._introduce(other), other._introduce(self)) is not None:
                return False
            if other._server.is_stand_in != self._server.is_stand_in:
                true, stand_in = (other, self) if self._server.is_stand_in else (self, other)
                if true._server.process is not true._process:
                    return False  # a late message of a process that has ended, and cannot connect
                if stand_in.member_id in true.peers:  # otherwise it was removed, and is refused for that
                    raise Violation(
                        f"{self._server.name} and {other._server.name} talk: one has a wrong directory"
                    )
                return False
            # A real member meets each caller before its first message, and a new voter may then catch up.
            is_new = not self._member.recognition.directory.is_established
            if is_new and not self._meet(other, is_listed=False):
                return False
            self._recognised.add(other)
        return True

    def _introduce(self, other: Connections) -> Introduction:
        return self._member.recognition.introduce(other.member_id)

    def _meet(self, other: Connections, *, is_listed: bool) -> bool:
        """Checks a peer's introduction, and returns whether this member accepts the peer.

        Stops this member if the introduction shows that its data directory is wrong. Raises Violation if it
        stops without cause, or fails to stop. `is_listed`: this member dialled the peer at a URL from its
        member list.
        """
        server, peer = self._server, other._introduce(self)
        is_heard = is_listed or self._member.recognition.may_be_expected
        verdict = self._member.recognition.meet(peer, is_listed=is_listed)
        if verdict is not None and verdict.must_stop and verdict.difference is not Difference.REMOVED:
            if server.may_be_rejected:
                self._process.later(0, partial(server.exit_failed, verdict.text))
                return False
            is_outweighed = peer.has_leader or not self._member.recognition.directory.is_established
            if not server.is_stand_in and not (other._server.is_stand_in and is_outweighed):
                raise Violation(f"{server.name} is turned away by {other._server.name}: {verdict.text}")
            self._process.later(0, partial(server.crash, power_loss=False, reason=verdict.text))
        elif server.must_give_way and is_heard and not other._server.is_stand_in:
            is_restored = self._member.recognition.directory.lineage != 0
            is_open = not peer.directory.is_established or (is_restored and not peer.has_leader)
            is_open |= self._member.recognition.directory.is_established  # with other stand-ins, meanwhile
            may_wait = verdict is not None and is_open
            if peer.record_of(self.member_id) is not None and not may_wait:
                raise Violation(f"{server.name} goes on with a wrong directory, against {other._server.name}")
        return verdict is None or verdict.difference is Difference.REMOVED

    def accepts_from(self, sender: int) -> bool:
        """Whether messages of this member get through to Raft."""
        return not (self._world.network.rejects_removed and self._member.cluster.is_removed(sender))

    def _probe_later(self) -> None:
        delay_us = self._process.random.randint(*self._world.options.probe_interval_us)
        self._process.later(delay_us, self._probe_peers)

    def _probe_peers(self) -> None:
        own_id, network = self._member.member_id, self._world.network
        connected = {peer: since for peer, since in self.connected_at_us.items() if peer in self.peers}
        self.connected_at_us = connected
        for member_id in self.peers:
            server = network.reach(own_id, member_id, self._urls_of(member_id))
            answer = None if server is None else server.handshake(own_id, self._server.url)
            if server is not None and server.process is not None and answer is not Handshake.NO_RESPONSE:
                other = server.process.connections
                is_accepted = other._meet(self, is_listed=False)
                is_accepted &= self._meet(other, is_listed=True)
                if not is_accepted and not self._member.recognition.is_removed:
                    answer = None
            if answer is Handshake.ACCEPTED:
                if member_id not in connected:
                    connected[member_id] = self._world.scheduler.now_us
                    self._process.peer_connected(member_id)
            elif answer is not Handshake.NO_RESPONSE:
                connected.pop(member_id, None)
            is_rejected = answer is Handshake.REMOVED and network.rejects_removed
            if is_rejected and not self._member.is_leaving:
                self._server.exit_removed(f"{self._world.names[member_id]} says it has been removed")
                return
        self._probe_later()

    # Messages and RPCs ------------------------------------------------------------------------
    def _urls_of(self, member_id: int) -> Urls:
        return self.peers.get(member_id, ()) + self._advertised_urls.get(member_id, ())

    def send(self, messages: Sequence[Message]) -> None:
        """Sends messages; those to members without a connection are lost."""
        for message in messages:
            if isinstance(message, InstallSnapshot):
                self._send_snapshot(message)
            else:
                lost = partial(self._handle, self._member.report_unreachable, message.receiver)
                self._world.network.send(self, message, self._urls_of(message.receiver), lost)

    def ask(self, member_id: int, method: str, rpc: bytes, timeout_ms: int) -> InlineFuture[bytes]:
        """Sends an RPC to a peer. Fails with PeerUnreachableError after the timeout."""
        future: InlineFuture[bytes] = InlineFuture()
        route = (self, member_id, self._urls_of(member_id))
        calls = self._calls.setdefault(member_id, CallSlots())

        def end(settle: Callable[[Any], None], outcome: object) -> None:
            if not future.is_done:
                settle(outcome)
                calls.start_waiting()

        answered = partial(self._handle, end, future.resolve)
        calls.add(future, partial(self._world.network.ask, route, (method, rpc), answered))
        unreachable = PeerUnreachableError(f"{self._world.names.get(member_id)} does not answer")
        self._process.call_later(timeout_ms, partial(end, future.fail, unreachable))
        return future

    def _send_snapshot(self, message: InstallSnapshot) -> None:
        """Sends a follower a snapshot of the store's last commit, which may be newer than `message` says."""
        name = self._server.name
        receiver = message.receiver
        announced = message.snapshot
        ended = partial(self._handle, self._member.report_snapshot_sent, receiver)
        store = self._server.persistence.store
        try:
            store.check()
        except StoreDamaged:
            self._process.later(0, partial(ended, False))
            return
        data = store.copy()
        position = load_position(data)
        if position.index < announced.index:
            raise Violation(f"{name} announces a snapshot at {announced}, its store is at {position}")
        for observer in self._world.observers:
            observer.stored(self._server, data, position.index)
        self._server.trace(f"sends {self._world.names[receiver]} a snapshot at entry {position.index}")
        self._member.provenance.copy_sent(receiver)
        message = replace(message, snapshot=position)
        self._world.network.send_snapshot(self, message, self._urls_of(receiver), data, ended)

    def _handle(self, event: Callable[..., None], *arguments: Any) -> None:
        """Passes an event from the network to the process."""
        self._process.handle(partial(event, *arguments))
