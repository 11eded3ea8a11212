"""Corruption checks: members compare the hashes of their data at startup, periodically, and at compactions.

Members that have applied the same entries have the same data, and therefore the same HashKV at the same
revision and compact revision. If the hashes differ, the majority is assumed to be right. Without a majority,
members that have no hash yet get some time. After that a periodic check trusts the leader, as in etcd, while
a check at a compaction raises an alarm that names no member.

Since compactions are log entries, every member performs the same ones and computes a hash at each. Comparing
these existing hashes costs almost nothing.

An `AmbiguousHash` is neither compared nor sent, so the checks pass over a revision that has one.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from miniraft.common.tasks import gather
from miniraft.errors import Compacted, EtcdError, ServerStopped, error_from
from miniraft.member.commands import RequestKind
from miniraft.member.host import HASH_KEYSPACE, PeerUnreachableError
from miniraft.member.maintenance.alarms import CORRUPT, alarm_request
from miniraft.pb import peer_pb2
from miniraft.storage.keyspace.hashes import AmbiguousHash, RevisionHash
from miniraft.storage.store import StoreDamaged

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from miniraft.member.service import Service

_PEER_TIMEOUT_MS = 10_000
_LATE_HASH_DELAYS_MS = (100, 200, 400, 800, 1500, 3000, 4000)  # ten seconds in all
_STEP_REVISIONS = 1000  # takes about a millisecond
_AMBIGUOUS = "the hash at a delete that emptied the keyspace cannot be compared"
UNKNOWN_MEMBER = 0  # the alarm's member id if there is no majority


class CorruptDataError(Exception):
    """This member's data differs from that of the others. The message says what to do."""


# Hashing ------------------------------------------------------------------------------------------
async def hash_keyspace(service: Service, revision: int) -> RevisionHash:
    """Hashes this member's keyspace at a revision (0: the current one), in steps. Raises EtcdError."""
    metrics = service.member.metrics
    began = metrics.clock()
    try:
        hashed = await service.read_in_turns(
            lambda keyspace: keyspace.hash_in_steps(revision, _STEP_REVISIONS)
        )
    except StoreDamaged:
        raise ServerStopped from None  # the member is about to stop, and logs the reason
    metrics.hash_seconds.observe(metrics.clock() - began)
    return hashed


async def ask_hash(service: Service, member_id: int, revision: int) -> RevisionHash:
    """Returns another member's hash. Raises PeerUnreachableError, or the EtcdError that the peer returned."""
    committed = service.member.raft.committed
    question = peer_pb2.HashQuestion(revision=revision, committed_index=committed).SerializeToString()
    encoded = await service.host.call_peer(member_id, HASH_KEYSPACE, question, _PEER_TIMEOUT_MS)
    answer = peer_pb2.HashAnswer.FromString(encoded)
    if answer.error_code:
        raise error_from(answer.error_code, answer.error)
    return RevisionHash(answer.hash, answer.compact_revision, answer.hash_revision)


async def answer_hash(service: Service, encoded: bytes) -> bytes:
    """Answers another member's request for this member's hash.

    If this member has applied everything that the other has committed and still has not reached the requested
    revision, its data differs. An error would hide that, so the hash at the current revision is returned.
    """
    question = peer_pb2.HashQuestion.FromString(encoded)
    has_all = service.member.applied_snapshot.index >= question.committed_index
    revision = min(question.revision, service.revision) if has_all else question.revision
    try:
        hashed = await hash_keyspace(service, revision)
    except EtcdError as error:
        return peer_pb2.HashAnswer(error_code=error.code, error=error.message).SerializeToString()
    if isinstance(hashed, AmbiguousHash):
        return peer_pb2.HashAnswer(error_code=Compacted.code, error=_AMBIGUOUS).SerializeToString()
    answer = peer_pb2.HashAnswer(
        hash=hashed.hash, compact_revision=hashed.compact_revision, hash_revision=hashed.revision
    )
    return answer.SerializeToString()


# The current data -----------------------------------------------------------------------------
def find_corrupt(own_id: int, hashes: Mapping[int, RevisionHash]) -> frozenset[int]:
    """Returns the members whose data is wrong. `hashes` are of the same revision and include `own_id`'s.

    Members whose compact revision differs from this member's are ignored: their hashes are not comparable.
    """
    own = hashes[own_id]
    comparable = {
        member_id: hashed.hash
        for member_id, hashed in hashes.items()
        if hashed.compact_revision == own.compact_revision
    }
    common, count = Counter(comparable.values()).most_common(1)[0]
    right = common if 2 * count > len(comparable) else own.hash
    return frozenset(member_id for member_id, value in comparable.items() if value != right)


async def check_before_serving(service: Service) -> int:
    """Compares this member's data, at its current revision, with that of all members that answer.

    Returns with how many members it was compared; those with another compact revision do not count.
    Raises CorruptDataError, EtcdError.
    """
    revision = service.revision
    try:
        hashes = await _collect(service, revision)
    except Compacted:  # the keyspace is no longer the one that this member started with
        service.host.log("info", "the data was not compared: a snapshot has replaced it", revision=revision)
        return 0
    service.host.log(
        "info", "compared the data with other members", revision=revision, members=len(hashes) - 1
    )
    own_id = service.member.member_id
    own = hashes[own_id]
    comparable = [
        member_id for member_id, hashed in hashes.items() if hashed.compact_revision == own.compact_revision
    ]
    differing = [service.name_of(other) for other in comparable if hashes[other].hash != own.hash]
    if differing:
        raise CorruptDataError(
            f"the data of this member differs from that of {', '.join(differing)} at revision {revision} "
            f"(feature gate InitialCorruptCheck). If the others agree with each other, remove "
            f"member/snap/db in this member's data directory and start it again: it will copy their data"
        )
    return len(comparable) - 1


async def check_periodically(
    service: Service, period_ms: int, check: Callable[[], Awaitable[object]]
) -> None:
    """Calls `check` once per period while this member leads, and logs its errors. Runs until cancelled."""
    while True:
        await service.host.sleep(period_ms)
        if service.leads:
            try:
                await check()
            except EtcdError as error:
                service.host.log(
                    "warn",
                    "could not compare the members' data",
                    cause="hash-check-failed",
                    error=error.message,
                )


async def check_once(service: Service) -> frozenset[int]:
    """Compares the data of all members; raises a CORRUPT alarm for each wrong one, and returns their ids.

    Raises EtcdError if this member's data cannot be hashed or the alarm cannot be raised.
    """
    await service.read_index()
    hashes = await _with_late_hashes(service, await _collect(service, service.revision))
    own_id = service.member.member_id
    corrupt = find_corrupt(own_id, hashes)
    values = {member_id: hashed.hash for member_id, hashed in hashes.items()}
    await _raise_alarms(service, corrupt, values, hashes[own_id].revision)
    return corrupt


async def _collect(service: Service, revision: int) -> dict[int, RevisionHash]:
    """Returns the hashes of this member and of all others that answer, by id. Raises EtcdError."""
    own, others = await gather(hash_keyspace(service, revision), _ask_others(service, revision, "warn"))
    for found in (own, others):
        if isinstance(found, BaseException):
            raise found
    return {service.member.member_id: own, **({} if isinstance(own, AmbiguousHash) else others)}


async def _ask_others(service: Service, revision: int, level: str) -> dict[int, RevisionHash]:
    """Returns the other members' hashes by member id. For each that gives none, logs a line at `level`."""
    others = [
        member.id for member in service.member.cluster.members() if member.id != service.member.member_id
    ]
    answers = await gather(*(ask_hash(service, other, revision) for other in others))
    hashes: dict[int, RevisionHash] = {}
    for member_id, answer in zip(others, answers, strict=True):
        if isinstance(answer, RevisionHash):
            hashes[member_id] = answer
        elif isinstance(answer, EtcdError | PeerUnreachableError):
            name = service.name_of(member_id)
            service.host.log(
                level,
                "could not get the hash of a member",
                cause="hash-check-failed",
                member=name,
                error=str(answer),
            )
        else:
            raise answer
    return hashes


async def _with_late_hashes(service: Service, hashes: Mapping[int, RevisionHash]) -> dict[int, RevisionHash]:
    """Returns the hashes that are comparable with this member's. Asks again while a missing one could decide.

    Otherwise a healthy member, or the whole cluster, is blamed when one is behind or still hashing.
    """
    own = hashes[service.member.member_id]

    def comparable(found: Mapping[int, RevisionHash]) -> dict[int, RevisionHash]:
        return {
            key: answer for key, answer in found.items() if answer.compact_revision == own.compact_revision
        }

    known = comparable(hashes)
    for delay_ms in _LATE_HASH_DELAYS_MS:
        member_count = len(service.member.cluster.members())
        values = {member_id: hashed.hash for member_id, hashed in known.items()}
        if len(known) >= member_count or UNKNOWN_MEMBER not in find_suspects(values, member_count):
            break
        await service.host.sleep(delay_ms)
        known |= comparable(await _ask_others(service, own.revision, "debug"))
    return known


async def _raise_alarms(
    service: Service, corrupt: frozenset[int], hashes: Mapping[int, int], revision: int
) -> None:
    """Logs the hashes and raises a CORRUPT alarm for each corrupt member. Raises EtcdError."""
    if corrupt:
        service.host.log(
            "error",
            "the members' data differ",
            cause="data-differs",
            revision=revision,
            hashes={service.name_of(member_id): f"{value:08x}" for member_id, value in hashes.items()},
            suspects=[service.name_of(member_id) for member_id in sorted(corrupt) if member_id],
        )
    for member_id in sorted(corrupt):
        if not service.member.alarms.is_raised(member_id, CORRUPT):
            await service.propose(RequestKind.ALARM, alarm_request(member_id, CORRUPT))


# At compactions (feature gate CompactHashCheck) -----------------------------------------------
def find_suspects(hashes: Mapping[int, int], member_count: int) -> frozenset[int]:
    """Returns the members whose hash differs from that of the majority of `member_count` members.

    If the hashes differ but none has a majority, returns only UNKNOWN_MEMBER.
    """
    common, count = Counter(hashes.values()).most_common(1)[0]
    suspects = frozenset(member_id for member_id, value in hashes.items() if value != common)
    if suspects and 2 * count <= member_count:
        return frozenset({UNKNOWN_MEMBER})
    return suspects


class CompactionCheck:
    """The leader's check of the hashes computed at compactions.

    A new leader starts over with the compactions that it remembers.
    """

    def __init__(self, service: Service) -> None:
        self._service = service
        self._checked_revision = 0  # the newest compaction at which all members had the same hash

    async def check(self) -> frozenset[int]:
        """Compares the hashes of past compactions, from the newest back to the first that all members know.

        Raises an alarm for each member that is wrong, and returns these. Raises EtcdError if an alarm cannot
        be raised.
        """
        service = self._service
        for taken in reversed([*service.member.keyspace.compaction_hashes.values()]):
            if taken.revision <= self._checked_revision:
                break
            if isinstance(taken, AmbiguousHash):
                continue
            others = await _ask_others(service, taken.revision, "debug")
            known = await _with_late_hashes(service, {service.member.member_id: taken, **others})
            hashes = {member_id: hashed.hash for member_id, hashed in known.items()}
            member_count = len(service.member.cluster.members())
            suspects = find_suspects(hashes, member_count)
            if suspects:
                await _raise_alarms(service, suspects, hashes, taken.revision)
                return suspects
            if len(hashes) == member_count:
                self._checked_revision = taken.revision
                service.host.log(
                    "info", "all members have the same hash at a compaction", revision=taken.revision
                )
                break
        return frozenset()
