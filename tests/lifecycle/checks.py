"""What must hold after every action. Each check raises Violation."""

import os
import re
import zlib

from miniraft.client import messages as pb
from miniraft.client import rpcs
from tests.lifecycle.cluster import NO_SPACE, Violation
from tests.lifecycle.model import AUTHENTICATION, KeyState, Record
from tests.lifecycle.traffic import PROBE

# Nothing here damages a file. A member that finds damage repairs it from its peers, which would hide a loss.
_ALARMING = re.compile(r"Traceback|Exception ignored|never awaited|damaged|^panic:|^fatal error:|\"panic\"")
_TEMPORARY = re.compile(r"\.tmp$|^received-")


def check_cluster(cluster, model):
    """The traffic must be paused. A learner answers only serializable reads, so only its keys are checked."""
    members = list(cluster.members.values())
    voters = [member for member in members if not member.is_learner]
    revision = max(_check_writable(cluster, model, member) for member in voters)
    for member in members:
        _check_keys(cluster, model, member)
    for member in voters:
        _check_leases_and_users(cluster, model, member)
        _check_member_list(cluster, member)
    _check_hashes(cluster, model, voters, revision)
    if not cluster.programs.is_etcd:  # it keeps its next log file, and what a kill left, under such names
        for member in members:
            _check_leftovers(cluster, member)


class LogCheck:
    """Reads each line of each log once."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._read_bytes = {}

    def __call__(self):
        for file in sorted(self._cluster.directory.glob("*.log")):
            with file.open("rb") as log:
                log.seek(self._read_bytes.get(file, 0))
                text = b"".join(log.read().rpartition(b"\n")[:2])
            self._read_bytes[file] = self._read_bytes.get(file, 0) + len(text)
            if line := alarming_line(text.decode(errors="replace"), self._cluster.programs.is_etcd):
                raise Violation(f"{file.name} has: {line[:3000]}")


def alarming_line(log, is_etcd):
    """Returns the first line of one action that no log may have. On a full disk, etcd stops with a panic."""
    for line in log.splitlines():
        if is_etcd and re.search(NO_SPACE, line):
            break
        if _ALARMING.search(line):
            return line
    return None


def _ask(cluster, member, rpc, request):
    return cluster.until(lambda: member.call(rpc, request), f"{member.name} to answer {rpc.path}")


def _report(member, problems):
    if problems:
        more = f"; and {len(problems) - 5} more" if len(problems) > 5 else ""
        raise Violation(f"on {member.name}: {'; '.join(problems[:5])}{more}")


def _check_writable(cluster, model, member):
    revision = _ask(cluster, member, rpcs.PUT, pb.PutRequest(key=PROBE)).header.revision
    if revision <= model.revision:
        raise Violation(f"{member.name} wrote revision {revision} after {model.revision} was acknowledged")
    model.revision = revision
    return revision


def _check_keys(cluster, model, member):
    if member.is_learner:
        revision = cluster.until(cluster.running_voters()[0].catch_up, "a read")
        cluster.until(lambda: member.status().header.revision >= revision, f"{member.name} to catch up")
    request = pb.RangeRequest(key=b"\0", range_end=PROBE, serializable=member.is_learner)
    pairs = {
        Record("key", pair.key.decode()): pair for pair in _ask(cluster, member, rpcs.RANGE, request).kvs
    }
    found = {key: KeyState(zlib.crc32(pair.value), pair.version, pair.lease) for key, pair in pairs.items()}
    _report(member, model.observe("key", found, {key: pair.mod_revision for key, pair in pairs.items()}))


def _check_leases_and_users(cluster, model, member):
    def read():
        member.catch_up()  # the list of leases is local
        leases = member.call(rpcs.LEASE_LEASES, pb.LeaseLeasesRequest()).leases
        users = member.call(rpcs.USER_LIST, pb.AuthUserListRequest()).users
        users = {name: member.call(rpcs.USER_GET, pb.AuthUserGetRequest(name=name)) for name in users}
        return leases, users, member.call(rpcs.AUTH_STATUS, pb.AuthStatusRequest()).enabled

    leases, users, is_enabled = cluster.until(read, f"the leases and users of {member.name}")
    _report(member, model.observe("setting", {AUTHENTICATION: "enabled"} if is_enabled else {}))
    _report(member, model.observe("lease", {Record("lease", str(lease.ID)): "granted" for lease in leases}))
    roles = {Record("user", name): tuple(user.roles) for name, user in users.items()}
    _report(member, model.observe("user", roles))


def _check_member_list(cluster, member):
    """Waits, because a member publishes its name and client URLs by itself, some time after its start."""
    expected = sorted(
        (member.name, member.id, [member.peer_url], [member.client_url], member.is_learner)
        for member in cluster.members.values()
    )
    listed = None

    def agrees():
        nonlocal listed
        members = member.call(rpcs.MEMBER_LIST, pb.MemberListRequest(linearizable=True)).members
        listed = sorted(
            (listed.name, listed.ID, [*listed.peerURLs], [*listed.clientURLs], listed.isLearner)
            for listed in members
        )
        return listed == expected

    cluster.until(agrees, lambda: f"{member.name} to list the members {expected}, not {listed}")


def _check_hashes(cluster, model, voters, revision):
    """Hashes are comparable only after the same compaction, which each member carries out in its own time."""
    answers = {}

    def are_comparable():
        for member in voters:
            answers[member.name] = member.call(rpcs.HASH_KV, pb.HashKVRequest(revision=revision))
        compacted = {max(answer.compact_revision, 0) for answer in answers.values()}
        return len(compacted) == 1 and compacted.pop() >= model.compacted

    def shown():
        return {
            name: f"{answer.hash}, compacted at {answer.compact_revision}" for name, answer in answers.items()
        }

    cluster.until(are_comparable, lambda: f"one compaction on all, at {model.compacted} or later: {shown()}")
    if len({answer.hash for answer in answers.values()}) > 1:
        raise Violation(f"the hashes at revision {revision} differ: {shown()}")


def _check_leftovers(cluster, member):
    """Waits, because a snapshot for a member that has gone may still be on its way."""

    def leftovers():
        names = (name for _, directories, files in os.walk(member.data) for name in (*directories, *files))
        return [name for name in names if _TEMPORARY.search(name)]

    cluster.until(lambda: not leftovers(), lambda: f"{member.name} to remove {leftovers()}")
