"""Log messages about membership changes, alarms and the quota."""

import pytest

from miniraft.common.procedures import LINK_TO_DIFFERENT_DATA
from miniraft.member.effects import (
    AlarmChanged,
    CompactionDue,
    CompactionFinished,
    MembersChanged,
    VersionAgreed,
)
from miniraft.member.maintenance.alarms import CORRUPT, NOSPACE, Alarm
from miniraft.member.membership.member_list import MemberInfo
from miniraft.raft.state import ConfigChangeKind
from miniraft.server.reporting.narration import QuotaWatch, describe_note
from miniraft.storage.keyspace.hashes import RevisionHash

N1, N2, N3 = (MemberInfo(n, f"n{n}", (f"http://h{n}:2380",), (), False) for n in (1, 2, 3))
NEW = MemberInfo(9, "", ("http://h9:2380",), (), False)
NEW2 = MemberInfo(10, "", ("http://h10:2380",), (), False)
LEARNER = MemberInfo(9, "n9", ("http://h9:2380",), (), True)


def log_line(note):
    event = describe_note(note, lambda member_id: f"n{member_id}", 42)
    return event.level, event.message


@pytest.mark.parametrize(
    ("kind", "member", "before", "after", "level", "message"),
    [
        (
            ConfigChangeKind.ADD_VOTER, NEW, (N1,), (N1, NEW), "warn",
            "added http://h9:2380: quorum 1→2 of 2 voters: no majority until http://h9:2380 has started",
        ),
        (
            ConfigChangeKind.ADD_VOTER, NEW, (N1, N2), (N1, N2, NEW), "warn",
            "added http://h9:2380: quorum 2→2 of 3 voters, tolerates 0 failures until http://h9:2380 has "
            "started, 1 failure then",
        ),
        (
            ConfigChangeKind.ADD_VOTER, NEW2, (N1, N2, N3, NEW), (N1, N2, N3, NEW, NEW2), "warn",
            "added http://h10:2380: quorum 3→3 of 5 voters, tolerates 0 failures until http://h9:2380 and "
            "http://h10:2380 have started, 2 failures then",
        ),
        (
            ConfigChangeKind.ADD_LEARNER, LEARNER, (N1, N2), (N1, N2, LEARNER), "info",
            "added learner n9: quorum stays 2",
        ),
        (
            ConfigChangeKind.PROMOTE, LEARNER._replace(is_learner=False), (N1, N2, LEARNER),
            (N1, N2, LEARNER._replace(is_learner=False)), "info",
            "promoted to voter n9: quorum 2→2 of 3 voters, tolerates 1 failure",
        ),
        (
            ConfigChangeKind.REMOVE, N3, (N1, N2, N3), (N1, N2), "info",
            "removed n3: quorum 2→2 of 2 voters, tolerates 0 failures",
        ),
        (
            ConfigChangeKind.REMOVE, LEARNER, (N1, LEARNER), (N1,), "info",
            "removed learner n9: quorum stays 1",
        ),
        (
            ConfigChangeKind.UPDATE, N2, (N1, N2), (N1, N2), "info",
            "updated the peer URLs of n2: http://h2:2380",
        ),
    ],
)  # fmt: skip
def test_membership_changes_are_logged_with_the_quorum(kind, member, before, after, level, message):
    assert log_line(MembersChanged(kind, member, before, after)) == (level, message)


def test_an_alarm_is_logged_with_the_steps_to_clear_it():
    level, message = log_line(AlarmChanged(Alarm(2, NOSPACE), is_raised=True))
    assert level == "error"
    steps = [
        "etcdctl-py compaction 42 --physical --cluster",
        "etcdctl-py defrag --cluster",
        "etcdctl-py alarm disarm",
    ]
    positions = [message.index(step) for step in steps]
    assert positions == sorted(positions)
    for member_id, seen in ((0xBEEF, f"the data of n{0xBEEF} differs"), (0, "no majority agrees")):
        level, message = log_line(AlarmChanged(Alarm(member_id, CORRUPT), is_raised=True))
        assert (level, seen in message) == ("error", True)
        assert message.endswith(f"all writes are rejected. {LINK_TO_DIFFERENT_DATA}"), (
            "it has no advice of its own"
        )
    assert log_line(AlarmChanged(Alarm(2, NOSPACE), is_raised=False)) == (
        "info",
        "alarm NOSPACE of n2 disarmed",
    )


def test_compactions_and_the_cluster_version_are_logged():
    assert log_line(CompactionDue(30, 40)) == (
        "info",
        "compacting to revision 30 (--auto-compaction-retention)",
    )
    assert log_line(VersionAgreed("3.7.0")) == ("info", "set the cluster version")
    revision_hash = RevisionHash(0xFEED, 20, 30)
    assert log_line(CompactionFinished(30, revision_hash)) == ("info", "finished scheduled compaction")
    assert describe_note(CompactionFinished(30, revision_hash), str, 40).fields == {
        "compact_revision": 30,
        "hash": 0xFEED,
    }
    assert describe_note(CompactionFinished(30, None), str, 40).fields == {"compact_revision": 30}


def test_the_quota_warns_once_per_threshold_and_again_after_space_was_freed():
    watch = QuotaWatch(1000)
    seen = {size: watch.check(size, size // 2, 42) for size in (700, 800, 810, 890, 900, 999)}
    assert [size for size, warning in seen.items() if warning is not None] == [800, 900]
    assert "80%" in seen[800].message
    assert "etcdctl-py compaction 42" in seen[900].message
    assert seen[900].fields["percent"] == 90
    assert watch.check(300, 100, 42) is None
    assert watch.check(950, 100, 42) is not None
    assert QuotaWatch(-1).check(10**12, 0, 1) is None
