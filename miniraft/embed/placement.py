"""Self-healing for an embedded member: follows the agreed member list, and reports problems to its users."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from asyncio.tasks import sleep
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from miniraft.common.background import keep_running
from miniraft.common.urls import parse_initial_cluster
from miniraft.embed.directory import IS_STARTING, Phase, Status
from miniraft.embed.members import agreed_list
from miniraft.embed.trouble import Answer, History, Own, refusal, trouble, words_for
from miniraft.errors import EtcdError
from miniraft.member.healing.decisions import DesiredMembers, Holding, addresses_to_keep
from miniraft.member.membership.member_list import Cluster, voters_of
from miniraft.member.position import load_position
from miniraft.member.start.bootstrap import BootstrapError
from miniraft.pb import peer_pb2
from miniraft.raft.quorum import majority
from miniraft.server.peers.dialing import DESCRIBE, SERVICE, dial
from miniraft.server.start.self_heal import SelfHeal

if TYPE_CHECKING:
    from collections.abc import Mapping

    from miniraft.embed.directory import EmbedSettings, MemberDirectory
    from miniraft.member.identity.ids import DirectoryIdentity
    from miniraft.member.membership.member_list import MemberInfo
    from miniraft.server.config.settings import ServerConfig
    from miniraft.server.node import Node
    from miniraft.server.start.placement import Bootstrap, Join
    from miniraft.server.tls.context import TlsOptions
    from miniraft.storage.log.recovery import RecoveredLog
    from miniraft.storage.store import Store

_ASK_SECONDS = 2.0
_ASK_AT_RESTART_SECONDS = 0.25  # with the same members; a slower answer goes into the errors of requests
_REPORT_SECONDS = 0.5
_MAX_LOADING_SECONDS = 5.0  # after which the program does not wait for the data to be checked
_UNKNOWN_CA = (7, 18, 19, 20, 21)  # OpenSSL's codes for a wrong signature, and an unknown issuer
_FAILURES = (EtcdError, OSError, DecodeError)


class Embedded(SelfHeal):
    """Decides, as `SelfHeal` does, whether an embedded member bootstraps or joins; also writes its status."""

    def __init__(
        self, config: ServerConfig, directory: MemberDirectory, settings: EmbedSettings, release: str
    ) -> None:
        super().__init__(config)
        self.desired_members = config.initial_cluster
        self.words = words_for(settings.listen)
        self._directory = directory
        self._others = {name: url for name, url in settings.members.items() if name != settings.name}
        self._is_alone = not settings.members
        self._status = Status(Phase.STARTING, "", settings.id, release)
        self._history: History | None = None  # of the data that it means to keep
        self._node: Node | None = None
        self._is_serving = False
        self._lists: dict[int, tuple[int, str]] = {}  # by member id: when it was asked, and its answer
        self._reporting: asyncio.Future[None] | None = None

    def report(self, phase: Phase, text: str) -> None:
        """Writes the member's phase, and why it does not serve, to the status file that its users read."""
        status = self._status._replace(phase=phase, trouble=text, can_lose=-1, missing="")
        if (node := self._node) is not None and not node.member.is_learner:
            can_lose, missing = self._count_voters()
            status = status._replace(can_lose=can_lose, missing=missing)
        if status != self._status and self._status.phase != Phase.FAILED:
            with contextlib.suppress(OSError):  # a full disk must not stop the member
                self._directory.write_status(status)
                self._status = status

    # Placement --------------------------------------------------------------------------------
    def begin_run(self, config: ServerConfig, tls: TlsOptions) -> ServerConfig:
        asyncio.get_running_loop().call_later(_MAX_LOADING_SECONDS, self._note_started)
        return super().begin_run(config, tls)

    async def place_empty(self, store: Store) -> Bootstrap | Join:
        self._history = None
        await self._check_start(_ASK_SECONDS)
        if self._is_alone and not load_position(store).index:
            return self._bootstrap()
        return await super().place_empty(store)

    async def place_restarted(
        self, recovered: RecoveredLog, store: Store, identity: DirectoryIdentity
    ) -> tuple[MemberInfo, ...]:
        held = Holding.on_disk(recovered, store, identity)
        if held.applied_index and not (held.is_removed or held.is_unused_restore):  # those give way
            self._history = History(held.cluster_id, identity.lineage)
            is_as_before = addresses_to_keep(Cluster(store).members()) == self._config.initial_members
            await self._check_start(_ASK_AT_RESTART_SECONDS if is_as_before else _ASK_SECONDS)
        self._note_started()
        return await super().place_restarted(recovered, store, identity)

    async def watch_over(self, node: Node) -> None:
        self._node = node
        self._note_started()
        try:
            await super().watch_over(node)
        finally:
            self._node = None
            self._is_serving = False

    async def wait_before_serving(self, node: Node) -> None:
        await super().wait_before_serving(node)
        self._is_serving = True
        self.report(Phase.STARTED, "")

    async def _expects_second_voter(self, node: Node) -> bool:  # noqa: ARG002 (also with data)
        return bool(self._others)

    async def _check_start(self, timeout_seconds: float) -> None:
        """Asks the other members whether this one may start, and marks it as started if so.

        Raises BootstrapError for a mistake, such as a wrong secret, so that the program's start fails.
        """
        if self._status.phase == Phase.STARTING:
            own = Own(self._config.name, self._history)
            if reason := refusal(own, await self._ask_all(self._others, timeout_seconds)):
                raise BootstrapError(reason)
            self._note_started()

    # The agreed list ----------------------------------------------------------------------------
    async def _read_desired(self) -> DesiredMembers | None:
        node = self._node
        if node is None or not node.service.leads:
            return DesiredMembers(self._config.initial_members, is_complete=True)
        await asyncio.gather(*(self._learn_list(node, member) for member in node.member.cluster.members()))
        members = node.member.cluster.members()
        voters = voters_of(members)
        if agreed := agreed_list((self._list_of(node, voter) for voter in voters), len(voters)):
            desired = dict(parse_initial_cluster(agreed))
            for member in members if len(members) > 1 else ():
                if not await self._answers_at(member, desired.get(member.name, member.peer_urls)):
                    desired[member.name] = member.peer_urls
            return DesiredMembers(desired, is_complete=True)
        return DesiredMembers(addresses_to_keep(members))

    async def _answers_at(self, member: MemberInfo, urls: tuple[str, ...]) -> bool:
        """Whether a member answers at `urls`, or has them already. A mistyped address would cut it off."""
        if urls == member.peer_urls:
            return True
        try:
            return (await self._describe(urls[0], _ASK_SECONDS)).member_name in (member.name, "")
        except _FAILURES:
            return False

    def _list_of(self, node: Node, member: MemberInfo) -> str:
        """Returns the `members` argument that a member runs with; "" if it is not known.

        An answer is valid as long as the connection to that member lasts, which a restart ends.
        """
        if member.id == node.member.member_id:
            return self.desired_members
        asked_ms, answer = self._lists.get(member.id, (0, ""))
        age_ms = node.connected_since_ms(member.id)
        return answer if age_ms is not None and self.now_ms() - age_ms <= asked_ms else ""

    async def _learn_list(self, node: Node, member: MemberInfo) -> None:
        if self._list_of(node, member) or node.connected_since_ms(member.id) is None:
            return
        asked_ms = self.now_ms()
        for url in dict.fromkeys(filter(None, (*member.peer_urls, self._others.get(member.name)))):
            with contextlib.suppress(*_FAILURES):
                reply = await self._describe(url, _ASK_SECONDS)
                if reply.member_id == member.id:
                    self._lists[member.id] = (asked_ms, reply.wanted_members)
                    return

    # Why it does not serve ----------------------------------------------------------------------
    def _note_started(self) -> None:
        if self._reporting is None:
            self.report(Phase.STARTED, IS_STARTING)
            self._reporting = keep_running("the report of the member's status", self._keep_reporting)

    async def _keep_reporting(self) -> None:
        while True:
            await sleep(_REPORT_SECONDS)
            text = "" if self._is_well() else await self._find_trouble()
            self.report(Phase.STARTED, "" if self._is_well() else text)

    def _is_well(self) -> bool:
        return self._count_voters()[0] >= 0

    def _count_voters(self) -> tuple[int, str]:
        """Returns how many more voters may fail, and the names of the missing ones.

        The number is -1 if this member does not serve.
        """
        if (node := self._node) is None or not self._is_serving or not node.member.raft.leader:
            return -1, ""
        voters, own = node.member.raft.config.voters, node.member.member_id
        missing = [voter for voter in voters if voter != own and node.connected_since_ms(voter) is None]
        can_lose = len(voters) - len(missing) - majority(len(voters))
        return max(can_lose, -1), " and ".join(sorted(map(node.service.name_of, missing)))

    async def _find_trouble(self) -> str:
        own, others = Own(self._config.name, self._history), self._others
        if (node := self._node) is not None:
            voters = voters_of(node.member.cluster.members())
            history = History(node.member.cluster_id, node.member.recognition.directory.lineage)
            own = Own(own.name, history, tuple(voter.name for voter in voters))
            listed = {voter.name: voter.peer_urls[0] for voter in voters if voter.id != node.member.member_id}
            others = listed | others
        return trouble(own, await self._ask_all(others, _ASK_SECONDS))

    async def _ask_all(self, urls: Mapping[str, str], timeout_seconds: float) -> list[Answer]:
        return await asyncio.gather(*(self._ask(name, urls[name], timeout_seconds) for name in sorted(urls)))

    async def _ask(self, name: str, url: str, timeout_seconds: float) -> Answer:
        answer = Answer(name, url.removeprefix("https://"))
        try:
            reply = await self._describe(url, timeout_seconds)
        except ssl.SSLCertVerificationError as error:
            return answer._replace(
                failure=f"has a certificate that is refused ({error.verify_message})",
                has_other_secret=error.verify_code in _UNKNOWN_CA,
            )
        except _FAILURES:
            return answer._replace(failure="does not answer")
        return answer._replace(
            is_empty=reply.is_empty,
            history=History(reply.cluster_id, reply.introduction.lineage) if reply.cluster_id else None,
            has_leader=reply.leader_id != 0,
            members=tuple(sorted(member.name for member in reply.members)),
        )

    async def _describe(self, url: str, timeout_seconds: float) -> peer_pb2.DescribeReply:
        async with asyncio.timeout(timeout_seconds):
            with contextlib.closing(await dial(url, self._tls)) as connection:
                encoded = await connection.ask(SERVICE + DESCRIBE, b"", int(timeout_seconds * 1000))
        return peer_pb2.DescribeReply.FromString(encoded)
