"""A member whose data differs is stopped, and the others go on unless there is no majority."""

from unittest.mock import Mock

import pytest

from miniraft.common.tasks import InlineFuture, InlineTask
from miniraft.errors import CorruptCluster
from miniraft.member.commands import RequestKind
from miniraft.member.host import PeerUnreachableError
from miniraft.member.maintenance import hash_questions, rounds
from miniraft.member.maintenance.alarms import CORRUPT, NOSPACE, Alarm, alarm_request
from miniraft.member.maintenance.comparison import UNKNOWN_MEMBER
from miniraft.member.maintenance.corruption_checks import DataCheck, check_periodically
from miniraft.member.maintenance.findings import DataDiffers, DataDisputed
from miniraft.member.maintenance.witnesses import Provenance, Standing
from miniraft.pb.auth_pb2 import Permission, Role
from miniraft.pb.peer_pb2 import HashAnswer, HashQuestion
from miniraft.pb.rpc_pb2 import (
    AlarmRequest,
    CompactionRequest,
    DeleteRangeRequest,
    LeaseRevokeRequest,
    PutRequest,
)
from miniraft.storage.store import Bucket
from tests.member.driven import DrivenCluster, complete, error_of
from tests.member.harness import TICK_MS, entries_for, put

SECOND = 1000 // TICK_MS  # in ticks
NO_MAJORITY = (Alarm(UNKNOWN_MEMBER, CORRUPT),)

both_checks = pytest.mark.parametrize("compare", [DataCheck.compare_data, DataCheck.compare_compaction])


def cluster_with(values, *, writes_later=True):
    """Puts one letter on each member without the log, and compacts at that revision. The first one leads."""
    cluster = DrivenCluster(len(values))
    for node, value in zip(cluster.nodes, values, strict=True):
        node.member.keyspace.put(PutRequest(key=b"k", value=value.encode()))
        node.driver.log = Mock(wraps=node.driver.log)
        node.check = DataCheck(node.service)
        node.defeat = cluster.run(node.check.wait_for_defeat())
        cluster.run(node.check.send_notices())
        cluster.run(node.check.check_when_due(seeks_confirmation=True))
    leader = cluster.nodes[0]
    compaction = CompactionRequest(revision=leader.service.revision)
    if writes_later:
        leader.put(object(), b"later", now_ms=cluster.now_ms)
    leader.propose(object(), RequestKind.COMPACT, compaction)
    cluster.tick(4)
    return cluster


def begin(cluster, node, compare=DataCheck.compare_data):
    """Returns the future that lets a start go on, and that of the whole check."""
    return node.check.may_serve, cluster.run(compare(node.check))


def fates(cluster):
    """Returns a letter for each member: `a` serves, `x` gives up its keyspace, and `s` stops with it."""
    letters = {DataDiffers: "x", DataDisputed: "s"}
    return "".join(letters[error_of(node.defeat)] if node.defeat.is_done else "a" for node in cluster.nodes)


def outcomes(cluster, compare=DataCheck.compare_data):
    """Lets all members check, and returns their `fates`."""
    for node in cluster.nodes:
        begin(cluster, node, compare)
    cluster.tick(2 * SECOND)
    return fates(cluster)


def logged(node, level):
    """Returns the fields of a member's log lines at one level."""
    return [call.kwargs for call in node.driver.log.mock_calls if call.args[0] == level]


def restart(*nodes):
    """Makes members forget what a restart makes them forget about copies."""
    for node in nodes:
        node.member.provenance = Provenance(node.member.provenance.keyspace_id + 100, is_new=False)


def note_copy(source, receiver):
    source.member.provenance.copy_sent(receiver.member.member_id)
    receiver.member.provenance.copy_received()


def cut(one, other):
    """Makes the questions between two members fail."""
    for asker, asked in ((one, other), (other, one)):

        def call_peer(member_id, *arguments, asked=asked, call=asker.driver.call_peer):
            if member_id != asked.member.member_id:
                return call(member_id, *arguments)
            failed = InlineFuture()
            failed.fail(PeerUnreachableError("cut"))
            return failed

        asker.driver.call_peer = call_peer


def answer_without_testimony(node):
    """Makes a member answer as 0.12.0 does, whose protocol number is that of 0.13.0."""

    async def answer_peer(_method, encoded):
        asked = HashQuestion.FromString(encoded)
        question = HashQuestion(revision=asked.revision, committed_index=asked.committed_index)
        return await hash_questions.answer_hash(node.service, question.SerializeToString())

    node.service.answer_peer = answer_peer


def alarms(cluster):
    return cluster.nodes[0].member.alarms.all()


def write_error(cluster):
    return error_of(cluster.run(cluster.nodes[0].service.propose(RequestKind.PUT, put(b"new"))))


async def never_answer(*_):
    await InlineFuture()


@both_checks
@pytest.mark.parametrize("values", ["aaa", "aax", "xaa", "xaaax"])
def test_only_a_member_that_differs_from_the_majority_gives_up(compare, values):
    cluster = cluster_with(values)
    assert outcomes(cluster, compare) == values
    cluster.tick(12 * SECOND)
    assert (alarms(cluster), write_error(cluster)) == ((), None)


def test_a_member_that_differs_never_serves_and_knows_whom_to_copy():
    cluster = cluster_with("xaaax")
    may_serve, _ = begin(cluster, cluster.nodes[0])
    cluster.tick(5 * SECOND)
    with pytest.raises(DataDiffers, match=r"differs from that of the majority \(n2, n3, n4\)") as caught:
        cluster.nodes[0].defeat.result()
    assert caught.value.intact_ids == {node.member.member_id for node in cluster.nodes[1:4]}
    assert not may_serve.is_done


@both_checks
def test_the_finding_of_a_healthy_member_is_logged_and_stops_the_one_that_differs(compare):
    cluster = cluster_with("aax")
    begin(cluster, cluster.nodes[1], compare)
    lines = logged(cluster.nodes[1], "error")
    assert {(line["cause"], *line["differing"]) for line in lines} == {("data-differs", "n3")}
    assert fates(cluster) == "aax"


@both_checks
@pytest.mark.parametrize("values", ["ab", "abc", "aabb"])
def test_without_a_majority_the_alarm_is_raised_once_after_ten_seconds(compare, values):
    cluster = cluster_with(values)
    may_serve, checked = begin(cluster, cluster.nodes[1], compare)
    cluster.tick(10 * SECOND - 1)
    assert (alarms(cluster), may_serve.is_done) == ((), False)
    cluster.tick(2)
    assert (alarms(cluster), may_serve.is_done) == (NO_MAJORITY, True)
    assert write_error(cluster) is CorruptCluster
    last_index = cluster.nodes[0].member.raft.last_index
    cluster.tick(15 * SECOND)
    assert (cluster.nodes[0].member.raft.last_index, checked.is_done) == (last_index, False)


@pytest.mark.parametrize(("down_seconds", "meanwhile"), [(5, ()), (30, NO_MAJORITY)])
def test_a_member_that_returns_breaks_the_tie_and_ends_the_alarm(down_seconds, meanwhile):
    cluster = cluster_with("axa")
    cluster.down = {cluster.nodes[2]}
    _, of_healthy = begin(cluster, cluster.nodes[0])
    cluster.tick(down_seconds * SECOND)
    assert alarms(cluster) == meanwhile
    cluster.down = set()
    cluster.tick(2 * SECOND)
    assert (of_healthy.result(), fates(cluster)) == (True, "axa")
    assert (alarms(cluster), write_error(cluster)) == ((), None)


def test_a_majority_ends_the_alarm_of_a_member_that_is_gone_but_not_one_that_names_a_member():
    cluster = cluster_with("aaa")
    leader = cluster.nodes[0]
    for member_id in (UNKNOWN_MEMBER, 7):
        cluster.run(leader.service.propose(RequestKind.ALARM, alarm_request(member_id, CORRUPT)))
    begin(cluster, leader, DataCheck.compare_compaction)
    assert alarms(cluster) == (Alarm(7, CORRUPT),)


@pytest.mark.parametrize("trouble", ["down", "hangs"])
def test_a_start_does_not_wait_for_one_peer_of_two(trouble):
    cluster = cluster_with("aaa")
    if trouble == "down":
        cluster.down = {cluster.nodes[2]}
    else:
        cluster.nodes[2].service.answer_peer = never_answer
    may_serve, _ = begin(cluster, cluster.nodes[1])
    assert may_serve.is_done
    assert cluster.nodes[1].driver.warnings == []


def test_a_start_that_gets_no_hash_serves_after_three_seconds_warns_once_and_compares_later():
    cluster = cluster_with("aax")
    cluster.do_calls_fail = True
    may_serve, _ = begin(cluster, cluster.nodes[2])
    cluster.tick(3 * SECOND - 1)
    assert not may_serve.is_done
    cluster.tick(2)
    assert may_serve.is_done
    cluster.tick(240 * SECOND)
    assert (cluster.nodes[2].driver.warnings, alarms(cluster)) == (["hash-check-failed"], ())
    cluster.do_calls_fail = False
    cluster.tick(62 * SECOND)
    assert fates(cluster) == "aax"


def test_a_sole_voter_hashes_nothing():
    cluster = cluster_with("a")
    may_serve, checked = begin(cluster, cluster.nodes[0])
    assert (may_serve.is_done, checked.result()) == (True, False)
    assert cluster.nodes[0].member.metrics.hash_seconds.count == 0


@pytest.mark.parametrize("values", ["aax", "aaa"])
def test_a_member_that_has_restarted_since_a_compaction_at_the_current_revision_is_compared(values):
    cluster = cluster_with(values, writes_later=False)
    cluster.nodes[2].member.keyspace.compaction_hashes.clear()
    assert outcomes(cluster) == values


def test_all_data_is_compared_if_a_restarted_member_lacks_the_hash_that_would_decide():
    cluster = cluster_with("axa")
    cluster.nodes[2].member.keyspace.compaction_hashes.clear()
    assert outcomes(cluster, DataCheck.compare_compaction) == "axa"
    assert alarms(cluster) == ()


def test_a_compaction_is_compared_once_and_without_hashing_anything_again():
    cluster = cluster_with("aaa")
    node = cluster.nodes[1]
    node.driver.call_peer = call_peer = Mock(wraps=node.driver.call_peer)
    cluster.run(check_periodically(node.service, 200, node.check.compare_compaction))
    cluster.tick(10)
    assert (call_peer.call_count, node.member.metrics.hash_seconds.count) == (2, 0)


@pytest.mark.parametrize(("have_the_write", "expected"), [((0, 1), "aax"), ((2,), "aax"), ((1, 2), "xaa")])
def test_a_last_revision_that_is_missing_or_extra_is_a_difference(have_the_write, expected):
    cluster = cluster_with("aaa")
    for number in have_the_write:
        cluster.nodes[number].member.keyspace.put(PutRequest(key=b"not in the log"))
    assert outcomes(cluster) == expected


def test_a_member_that_lags_neither_differs_nor_is_logged():
    cluster = cluster_with("aaa")
    leader, _, last = cluster.nodes
    cluster.lose = entries_for(last)
    leader.put("missed", now_ms=cluster.now_ms)
    cluster.pump()
    (_, of_leader), (_, of_last) = begin(cluster, leader), begin(cluster, last)
    cluster.tick(2)
    cluster.lose = lambda message: False
    cluster.tick(2 * SECOND)
    assert (of_leader.result(), of_last.result()) == (True, True)
    assert {call.args[0] for call in leader.driver.log.mock_calls} <= {"debug", "info"}


# Copies -------------------------------------------------------------------------------------------
def test_a_copy_of_the_wrong_member_raises_the_alarm_instead_of_outvoting_the_right_one():
    cluster = cluster_with("xax")
    note_copy(cluster.nodes[0], cluster.nodes[2])
    cluster.tick(15 * SECOND)  # the copy is reason enough for a check
    assert (fates(cluster), alarms(cluster)) == ("aaa", NO_MAJORITY)


def test_a_copy_does_not_end_the_alarm_while_the_right_member_is_down():
    cluster = cluster_with("xax")
    cluster.run(cluster.nodes[0].service.propose(RequestKind.ALARM, alarm_request(UNKNOWN_MEMBER, CORRUPT)))
    cluster.down = {cluster.nodes[1]}
    restart(cluster.nodes[0], cluster.nodes[2])
    may_serve, _ = begin(cluster, cluster.nodes[0])
    assert (may_serve.is_done, alarms(cluster)) == (True, NO_MAJORITY)


@pytest.mark.parametrize(("restarted", "expected"), [((0,), "aax"), ((0, 2), "aax"), ((0, 1), "aas")])
def test_a_member_keeps_its_data_if_all_of_the_majority_have_restarted(restarted, expected):
    cluster = cluster_with("aax")
    restart(*(cluster.nodes[number] for number in restarted))
    assert outcomes(cluster) == expected
    cluster.tick(15 * SECOND)
    assert (alarms(cluster), write_error(cluster)) == ((), None)


def test_copies_become_witnesses_once_all_voters_agree():
    cluster = cluster_with("aaa")
    first, second, third = cluster.nodes
    cluster.down = {third}
    for copy in (second, third):
        note_copy(first, copy)
    cluster.tick(2 * SECOND)
    assert not any(node.member.provenance.is_witness for node in cluster.nodes)
    hash_count = first.member.metrics.hash_seconds.count
    cluster.tick(200 * SECOND)
    assert first.member.metrics.hash_seconds.count == hash_count, "nothing has changed"
    cluster.down = set()
    cluster.tick(3 * SECOND)
    assert all(node.member.provenance.is_witness for node in cluster.nodes)


@pytest.mark.parametrize("alarmed", [(), NO_MAJORITY], ids=["quiet", "alarm"])
def test_copies_become_witnesses_and_end_the_alarm_once_the_absent_voter_is_removed(alarmed):
    cluster = cluster_with("aaa")
    first, second, lost = cluster.nodes
    cluster.down = {lost}
    if alarmed:
        cluster.run(first.service.propose(RequestKind.ALARM, alarm_request(UNKNOWN_MEMBER, CORRUPT)))
    note_copy(first, second)
    cluster.tick(2 * SECOND)
    assert not any(node.member.provenance.is_witness for node in (first, second))
    assert alarms(cluster) == alarmed
    first.change_members("remove", kind="REMOVE", member_id=lost.member.member_id)
    cluster.tick(3 * SECOND)
    assert all(node.member.provenance.is_witness for node in (first, second))
    assert alarms(cluster) == ()


def test_a_verdict_about_an_earlier_keyspace_is_dropped():
    cluster = cluster_with("aax")
    first, _, odd = cluster.nodes
    answer_peer, late = odd.service.answer_peer, []

    async def hold_notices(method, question):
        if not HashQuestion.FromString(question).HasField("notice"):
            return await answer_peer(method, question)
        late.append(question)
        return b""

    odd.service.answer_peer = hold_notices
    begin(cluster, first)
    odd.member.provenance.copy_received()
    assert HashQuestion.FromString(late[-1]).notice.majority
    cluster.run(answer_peer("HashKeyspace", late[-1]))
    assert fates(cluster) == "aaa"


# Members that do not all reach each other ---------------------------------------------------------
@pytest.mark.parametrize("checker", [0, 2])
def test_a_wrong_member_that_reaches_only_one_of_a_majority_is_stopped_without_an_alarm(checker):
    cluster = cluster_with("aax")
    cut(cluster.nodes[1], cluster.nodes[2])
    begin(cluster, cluster.nodes[checker])
    cluster.tick(2 * SECOND)
    assert fates(cluster) == "aax"
    cluster.tick(30 * SECOND)
    assert (alarms(cluster), write_error(cluster)) == ((), None)


def test_a_wrong_member_stops_if_only_it_sees_the_majority():
    cluster = cluster_with("xaa")
    cut(cluster.nodes[1], cluster.nodes[2])
    begin(cluster, cluster.nodes[0])
    cluster.tick(3 * SECOND)
    assert fates(cluster) == "xaa"


def test_a_verdict_is_sent_until_it_arrives():
    cluster = cluster_with("aax")
    first = cluster.nodes[0]
    first.driver.log.side_effect = lambda *_, **__: setattr(cluster, "do_calls_fail", True)
    begin(cluster, first)
    cluster.tick(30 * SECOND)
    assert fates(cluster) == "aaa"
    first.driver.log.side_effect, cluster.do_calls_fail = None, False
    cluster.tick(SECOND)
    assert fates(cluster) == "aax"


@pytest.mark.parametrize("values", ["aaa", "aax"])
def test_an_answer_without_a_testimony_counts_as_no_answer(values):
    cluster = cluster_with(values)
    for node in cluster.nodes[:2]:
        answer_without_testimony(node)
    may_serve, check = begin(cluster, cluster.nodes[2])
    cluster.tick(15 * SECOND)
    assert (fates(cluster), may_serve.is_done, check.is_done, alarms(cluster)) == ("aaa", True, False, ())


# Bugs in the check --------------------------------------------------------------------------------
def skew_own_hashes(monkeypatch, **changes):
    async def hash_keyspace(service, revision):
        return (await hash_questions.hash_keyspace(service, revision))._replace(**changes)

    monkeypatch.setattr(rounds, "hash_keyspace", hash_keyspace)


@pytest.mark.parametrize("checkers", [1, 3])
def test_if_each_member_takes_itself_for_the_wrong_one_all_go_on_serving(monkeypatch, checkers):
    cluster = cluster_with("aaa")
    skew_own_hashes(monkeypatch, hash=0)
    starts = [begin(cluster, node)[0] for node in cluster.nodes[:checkers]]
    cluster.tick(30 * SECOND)
    assert (fates(cluster), alarms(cluster), write_error(cluster)) == ("aaa", (), None)
    assert all(may_serve.is_done for may_serve in starts)
    for node in cluster.nodes:
        assert [line["cause"] for line in logged(node, "error")] == ["unexpected-error"]


def test_members_that_were_outvoted_by_removed_voters_are_no_sign_of_a_bug():
    cluster = cluster_with("axxaa")
    leader, *wrong = cluster.nodes[:3]
    for node in cluster.nodes:
        node.check.is_comparing = node not in wrong  # as if it waited for a peer, so that it tells nobody
    for node in wrong:
        begin(cluster, node)
        node.driver.call_peer = lambda *_: InlineFuture()  # its next round hangs
    cluster.tick(SECOND)
    assert {node.service.findings.standing for node in wrong} == {Standing.OUTVOTED}
    for node in cluster.nodes[3:]:
        leader.change_members(object(), kind="REMOVE", member_id=node.member.member_id)
        cluster.tick(4)
    leader.check.is_comparing = False
    begin(cluster, leader)
    cluster.tick(SECOND)
    assert (leader.service.findings.standing, logged(leader, "error")) == (Standing.OUTVOTED, [])


@pytest.mark.parametrize("whose", ["its own", "a peer's"])
def test_a_hash_for_another_revision_ends_the_check_and_is_no_difference(monkeypatch, whose):
    cluster = cluster_with("aaa")
    node = cluster.nodes[0]
    if whose == "its own":
        skew_own_hashes(monkeypatch, hash=0, revision=0)
        _, checked = begin(cluster, node)
    else:
        for peer in cluster.nodes[1:]:
            peer.service.answer_peer = Mock(side_effect=lambda *_: answer_with(hash_revision=999))
        _, checked = begin(cluster, node, DataCheck.compare_compaction)
    cluster.tick(30 * SECOND)
    assert (checked.is_done, fates(cluster), alarms(cluster)) == (True, "aaa", ())
    (line,) = logged(node, "error")
    assert (line["cause"], "expected a hash at revision" in line["error"]) == ("unexpected-error", True)


async def answer_with(**fields):
    return HashAnswer(**fields).SerializeToString()


def test_a_member_sends_no_hash_for_another_revision_than_it_was_asked_for():
    cluster = cluster_with("aaa")
    node = cluster.nodes[0]
    hashes = node.member.keyspace.compaction_hashes
    hashes[3] = hashes[2]
    answer = cluster.run(
        node.service.answer_peer("HashKeyspace", HashQuestion(revision=3).SerializeToString())
    )
    assert "expected a hash at revision 3" in HashAnswer.FromString(answer.result()).error


# Slow peers ---------------------------------------------------------------------------------------
def answer_after(cluster, asker, delay_ms):
    """Delays the answers to a member's questions, and lets those time out."""
    call = asker.driver.call_peer

    def call_peer(member_id, method, question, timeout_ms):
        async def ask():
            await asker.driver.sleep(min(delay_ms, timeout_ms))
            if timeout_ms < delay_ms:
                raise PeerUnreachableError("timed out")
            return await call(member_id, method, question, timeout_ms)

        answer = InlineFuture()
        cluster._tasks.append(InlineTask(ask(), complete(answer)))
        return answer

    asker.driver.call_peer = call_peer


@pytest.mark.parametrize(("size_bytes", "seconds"), [(100_000_000, 36), (0, 10 + 20 + 36)])
def test_the_timeout_grows_with_the_data_and_after_a_peer_has_been_too_slow(size_bytes, seconds):
    cluster = cluster_with("aaa")
    node = cluster.nodes[0]
    node.member.store.size_in_use_bytes = lambda: size_bytes
    answer_after(cluster, node, 35_000)
    _, checked = begin(cluster, node)
    cluster.tick(seconds * SECOND)
    assert checked.result() is True


# Users, leases and alarms -------------------------------------------------------------------------
def with_passwords(passwords):
    cluster = cluster_with("a" * len(passwords))
    for node, password in zip(cluster.nodes, passwords, strict=True):
        node.member.authorization.users.add_user("ada", password.encode(), no_password=False)
    return cluster


@pytest.mark.parametrize(
    "change",
    [
        lambda member: member.authorization.users.change_password("ada", b"old"),
        lambda member: member.authorization.users.add_role("extra"),
        lambda member: member.keyspace.leases.grant(7, 60),
        lambda member: member.alarms.apply(member.store, AlarmRequest.FromString(alarm_request(7, NOSPACE))),
    ],
    ids=["password", "role", "lease", "alarm"],
)
def test_a_member_with_other_tables_never_serves(change):
    cluster = with_passwords("aaa")
    change(cluster.nodes[2].member)
    may_serve, _ = begin(cluster, cluster.nodes[2])
    cluster.tick(5 * SECOND)
    assert (fates(cluster), may_serve.is_done) == ("aax", False)


def test_a_password_differs_although_the_auth_revisions_are_equal():
    assert outcomes(with_passwords("axa")) == "axa"


def test_the_log_names_the_table_that_differs_because_the_hashes_of_the_keys_are_equal():
    cluster = with_passwords("axa")
    begin(cluster, cluster.nodes[0])
    (line,) = logged(cluster.nodes[0], "error")
    assert (line["differing"], line["tables"]) == (["n2"], ["users"])


@pytest.mark.parametrize("salts", ["axa", "abc"])
def test_passwords_that_each_member_of_etcd_has_salted_are_no_difference(salts):
    cluster = with_passwords([f"$2a$10${salt}" for salt in salts])
    assert outcomes(cluster) == "aaa"
    assert not any(logged(node, level) for node in cluster.nodes for level in ("warn", "error"))


def test_a_password_from_etcd_differs_from_one_that_has_replaced_it():
    assert outcomes(with_passwords(["$2b$10$new", "$2a$10$old", "$2b$10$new"])) == "axa"


def with_roles(*roles):
    """Stores one role on each member. `read:a-b` permits reading from the key a up to b."""
    cluster = cluster_with("a" * len(roles))
    for node, words in zip(cluster.nodes, roles, strict=True):
        role = Role(name=b"app")
        for word in words.split():
            kind, _, keys = word.partition(":")
            key, _, end = keys.encode().partition(b"-")
            role.keyPermission.append(Permission(permType=kind.upper(), key=key, range_end=end))
        node.member.store.put(Bucket.AUTH_ROLES, role.name, role.SerializeToString())
    return cluster


@pytest.mark.parametrize(
    ("third", "expected"),
    [
        ("read:a readwrite:a-b readwrite:a-b", "aaa"),
        ("readwrite:a-b read:a", "aaa"),
        ("read:a read:a-b readwrite:a-b", "aaa"),
        ("read:a read:a-b write:a-b", "aaa"),
        ("read:a read:a-b", "aax"),
        ("read:a write:a-b write:a-b", "aax"),
        ("read:a readwrite:a-c", "aax"),
        ("readwrite:a-b", "aax"),  # it would refuse to revoke read:a
    ],
)
def test_roles_are_compared_by_their_rights(third, expected):
    usual = "read:a readwrite:a-b"
    assert outcomes(with_roles(usual, usual, third)) == expected


def compare_roles_as_stored(node):
    """Makes a member answer as 0.13.0 does."""

    async def answer_peer(_method, encoded):
        answer = HashAnswer.FromString(await hash_questions.answer_hash(node.service, encoded))
        answer.testimony.ClearField("rights_hash")
        return answer.SerializeToString()

    node.service.answer_peer = answer_peer


@pytest.mark.parametrize(("third", "expected"), [("read:a read:a", "aaa"), ("write:a write:a", "aax")])
def test_roles_are_compared_with_those_of_the_last_release(third, expected):
    cluster = with_roles("read:a read:a", "read:a read:a", third)
    for node in cluster.nodes[:2]:
        compare_roles_as_stored(node)
    may_serve, _ = begin(cluster, cluster.nodes[2])
    cluster.tick(15 * SECOND)
    assert (fates(cluster), may_serve.is_done) == (expected, expected == "aaa")


def test_the_last_release_gets_the_hash_that_it_computes_itself():
    cluster = with_roles(*["read:a read:a"] * 3)
    question = HashQuestion(wants_testimony=True).SerializeToString()
    answer = cluster.run(hash_questions.answer_hash(cluster.nodes[0].service, question))
    cluster.tick(SECOND)
    assert HashAnswer.FromString(answer.result()).testimony.users_hash == 3690459590  # recorded from 0.13.0


def test_passwords_without_a_majority_cause_a_warning_and_nothing_else():
    cluster = with_passwords("abc")
    may_serve, _ = begin(cluster, cluster.nodes[0])
    assert may_serve.is_done
    cluster.tick(15 * SECOND)
    hash_count = cluster.nodes[0].member.metrics.hash_seconds.count
    cluster.tick(120 * SECOND)
    assert cluster.nodes[0].member.metrics.hash_seconds.count == hash_count, "the members keep checking"
    assert (fates(cluster), alarms(cluster)) == ("aaa", ())
    assert {(line["cause"], *line["tables"]) for line in logged(cluster.nodes[0], "warn")} == {
        ("data-differs", "users")
    }


@pytest.mark.parametrize("is_wrong", [False, True])
def test_leases_are_compared_while_they_change(is_wrong):
    cluster = cluster_with("aaa")
    leader, _, last = cluster.nodes
    if is_wrong:
        last.member.keyspace.leases.grant(7, 600)
    answer_after(cluster, leader, 5 * TICK_MS)
    _, checked = begin(cluster, leader)
    for _ in range(3 * SECOND):
        cluster.run(leader.service.grant_lease(0, 600))
        cluster.tick()
    assert (checked.result(), fates(cluster)) == (True, "aax" if is_wrong else "aaa")
    assert bool(logged(leader, "error")) == is_wrong


def answer_slowly(node):
    answer = node.service.answer_peer

    async def answer_later(*question):
        await node.driver.sleep(8 * TICK_MS)
        return await answer(*question)

    node.service.answer_peer = answer_later


def write_for(cluster, ticks):
    for _ in range(ticks):
        cluster.run(cluster.nodes[0].service.propose(RequestKind.PUT, put(b"more")))
        cluster.tick()


@pytest.mark.parametrize(("wrong", "revoked", "expected"), [(0, 7, "aaa"), (2, 8, "aax")])
def test_a_peer_that_differed_before_another_agreed_is_asked_again(wrong, revoked, expected):
    """The third member answers before a revocation, and the second after it. One has a lease too many."""
    cluster = cluster_with("aaa")
    leader, slow, _ = cluster.nodes
    cluster.nodes[wrong].member.keyspace.leases.grant(7, 600)
    answer_slowly(slow)
    _, checked = begin(cluster, leader)
    cluster.tick(3)
    cluster.run(
        leader.service.propose(RequestKind.LEASE_REVOKE, LeaseRevokeRequest(ID=revoked).SerializeToString())
    )
    blamed = []  # by the end of this check, since a later one would find the third member too
    checked.when_done(lambda: blamed.extend(line["differing"] for line in logged(leader, "error")))
    cluster.tick(3 * SECOND)
    assert (checked.result(), fates(cluster)) == (True, expected)
    assert blamed == ([["n3"]] if "x" in expected else [])


def test_a_check_goes_on_if_the_second_question_fails():
    cluster = with_passwords("aax")
    leader, slow, wrong = cluster.nodes
    answer_slowly(slow)
    answer, questions = wrong.service.answer_peer, []

    async def answer_last_and_then_fail_once(*question):
        questions.append(question)
        if len(questions) == 2:
            raise PeerUnreachableError("broken")
        answered = await answer(*question)
        await wrong.driver.sleep(2 * SECOND * TICK_MS)
        return answered

    wrong.service.answer_peer = answer_last_and_then_fail_once
    begin(cluster, leader)
    write_for(cluster, 15 * SECOND)
    assert fates(cluster) == "aax"


def test_the_second_question_does_not_wait_for_a_peer_that_hangs():
    cluster = with_passwords("aaaax")
    leader, slow, hanging, *_ = cluster.nodes
    answer_slowly(slow)
    hanging.service.answer_peer = never_answer
    begin(cluster, leader)
    write_for(cluster, 2 * SECOND)
    assert fates(cluster) == "aaaax"


def delete_all_keys(cluster, *, compacts):
    service = cluster.nodes[0].service
    everything = DeleteRangeRequest(key=b"\0", range_end=b"\0")
    cluster.run(service.propose(RequestKind.DELETE_RANGE, everything.SerializeToString())).result()
    if compacts:
        compaction = CompactionRequest(revision=service.revision)
        cluster.run(service.propose(RequestKind.COMPACT, compaction.SerializeToString())).result()
    cluster.tick(4)


@pytest.mark.parametrize("compacts", [False, True])
@pytest.mark.parametrize("passwords", ["aaa", "aax"])
def test_members_whose_last_write_has_deleted_all_keys_are_compared(passwords, compacts):
    cluster = with_passwords(passwords)
    delete_all_keys(cluster, compacts=compacts)
    assert outcomes(cluster) == passwords


def test_the_history_of_deleted_keys_is_compared():
    cluster = cluster_with("aaa")
    for node, value in zip(cluster.nodes, "aax", strict=True):
        node.member.keyspace.put(PutRequest(key=b"k", value=value.encode()))
    delete_all_keys(cluster, compacts=False)
    assert outcomes(cluster) == "aax"


def test_a_wrong_value_that_was_superseded_does_not_count_again_once_all_keys_are_deleted():
    cluster = cluster_with("xax")
    wrong, _, copy = cluster.nodes
    note_copy(wrong, copy)
    cluster.run(wrong.service.propose(RequestKind.PUT, put(b"k"))).result()
    cluster.tick(3 * SECOND)
    assert all(node.member.provenance.is_witness for node in cluster.nodes)
    delete_all_keys(cluster, compacts=False)
    assert outcomes(cluster) == "aaa"


@both_checks
@pytest.mark.parametrize("compacts", [False, True])
def test_a_majority_ends_the_alarm_although_the_last_write_has_deleted_all_keys(compare, compacts):
    """The alarm refuses writes, so a check that waited for the next one would never end it."""
    cluster = cluster_with("aaa")
    delete_all_keys(cluster, compacts=compacts)
    cluster.run(cluster.nodes[0].service.propose(RequestKind.ALARM, alarm_request(UNKNOWN_MEMBER, CORRUPT)))
    assert (outcomes(cluster, compare), alarms(cluster)) == ("aaa", ())
