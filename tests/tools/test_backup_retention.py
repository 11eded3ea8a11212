"""Which backups `--keep` deletes."""

from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from miniraft.common.judgement import Judgement
from miniraft.member.start.revision_bump import choose_bump
from miniraft.tools.backup.retention import (
    Backup,
    Keep,
    backups_in,
    mark_for,
    parse_keep,
    parse_period,
    prune,
)

NEW = Backup(7, datetime(2030, 1, 10, tzinfo=UTC), 100)


def earlier(days, revision=50, cluster_id=7):
    return Backup(cluster_id, NEW.time - timedelta(days=days), revision)


@pytest.mark.parametrize(
    ("keep", "expired_days"),
    [("1", [1, 2, 3, 9]), ("3", [3, 9]), ("9", []), ("3d", [3, 9]), ("2,4d", [9]), ("4,36h", [9])],
)
def test_a_backup_stays_by_number_or_by_age(keep, expired_days):
    found = [earlier(2), NEW, earlier(9), earlier(1), earlier(3)]
    assert prune(found, NEW, parse_keep(keep)) == ([earlier(days) for days in expired_days], [], [], [])


def test_the_new_backup_stays_although_the_clock_went_back():
    assert prune([NEW, earlier(-1)], NEW, Keep(1)).expired == [earlier(-1)]


def test_backups_of_other_clusters_and_with_later_revisions_stay_and_do_not_count():
    found = [NEW, earlier(1, cluster_id=8), earlier(2, revision=101), earlier(3), earlier(4)]
    assert prune(found, NEW, Keep(2)) == ([earlier(4)], [earlier(2, revision=101)], [], [])


def bumped(days):
    """Returns the revision of a cluster that is restored this many days after the first of `nightly`."""
    return choose_bump(1, (NEW.time + timedelta(days=days)).timestamp()).revision


def nightly(revisions, keep):
    """Makes a backup of each revision, and returns the revisions of those that are left."""
    stored = []
    for day, revision in enumerate(revisions):
        stored.append(earlier(-day, revision))
        expired = prune(stored, stored[-1], parse_keep(keep)).expired
        stored = [backup for backup in stored if backup not in expired]
    return [backup.revision for backup in stored]


@pytest.mark.parametrize("keep", ["1", "12h"])
@pytest.mark.parametrize(
    ("revisions", "left"),
    [
        ([40, 60, 5, 10, 70, 80, 90], [60, 5, 90]),
        ([40, 60, 5, 10, 3, 70, 80], [60, 5, 10, 3, 80]),
        ([40, 60, bumped(1.5), bumped(1.5) + 5, bumped(1.5) + 9], [60, bumped(1.5) + 9]),
        ([40, 60, 10**9 + 70, 10**9 + 80, 10**9 + 90], [60, 10**9 + 90]),
        ([bumped(-0.01), bumped(0.01), bumped(0.01) + 5], [bumped(-0.01), bumped(0.01) + 5]),
        ([bumped(-1) + day * 10**8 for day in range(5)], [bumped(-1) + 4 * 10**8]),
    ],
    ids=["emptied", "emptied twice", "restored", "bumped by hand", "restored again at once", "only busy"],
)
def test_the_last_backup_before_a_loss_never_expires(revisions, left, keep):
    assert nightly(revisions, keep) == left


def test_the_first_backup_after_a_loss_expires_once_the_last_before_it_is_gone():
    before, after = earlier(3, 60), earlier(2, 5)
    assert prune([before, after], NEW, Keep(1)) == ([], [], [before], [])
    assert prune([after], NEW, Keep(1)) == ([after], [], [], [])


YES, NO, CANNOT_TELL = Judgement


@pytest.mark.parametrize(
    ("judgements", "left_days"),
    [
        ([YES] * 5, [5]),
        ([CANNOT_TELL] * 5, [0, 5]),
        ([YES, CANNOT_TELL, YES, CANNOT_TELL, YES], [1, 5]),
        ([YES, NO, YES, NO, YES], [1, 3, 5]),
        ([CANNOT_TELL, CANNOT_TELL, NO, CANNOT_TELL, YES], [0, 2, 5]),
        ([NO, CANNOT_TELL, CANNOT_TELL, YES, YES], [0, 1, 5]),
    ],
    ids=["healthy", "a queue", "unreadable twice", "two losses", "a queue with a loss", "a loss, then doubt"],
)
def test_each_loss_keeps_a_backup_and_all_doubts_together_keep_one(judgements, left_days):
    backups = [earlier(-day, 50 + day) for day in range(len(judgements) + 1)]
    names = [backups[0].name]
    for previous, new, continues in zip(backups, backups[1:], judgements, strict=False):
        names += filter(None, [mark_for(previous, continues, names), new.name])
        for expired in prune(backups_in(names), new, Keep(1), names).expired:
            names.remove(expired.name)
    assert backups_in(names) == [backups[day] for day in left_days]


def test_only_a_backup_of_this_cluster_that_still_exists_uses_up_the_doubt():
    deleted, foreign, previous = earlier(3), earlier(2, cluster_id=8), earlier(1)
    names = [deleted.doubt_name, foreign.name, foreign.doubt_name, previous.name]
    assert mark_for(previous, CANNOT_TELL, names) == previous.doubt_name


@pytest.mark.parametrize("text", ["6m", "7,6m", "1.5m", "+6m", "6M", "6mo", "1y"])
def test_what_may_mean_months_is_refused_with_the_way_to_write_them(text):
    with pytest.raises(ValueError, match=r"months.* 180d"):
        parse_keep(text)


def test_minutes_can_be_written_unambiguously():
    assert (parse_keep("360s"), parse_keep("1h30m"), parse_period("6m")) == (Keep(1, 360), Keep(1, 5400), 360)


def steps_of_run(stored, new, keep, is_intact):
    """Changes `stored` as one run changes its target, and yields wherever another run can get in between."""
    stored.add(new)
    yield
    # A bucket lists an upload before it is read back. If it is damaged, its run deletes it and fails.
    for backup in prune(stored, new, keep).expired if is_intact else [new]:
        yield
        stored.discard(backup)


BACKUPS = st.builds(earlier, days=st.integers(-3, 3), revision=st.integers(1, 3))
KEEPS = st.sampled_from(["1", "2", "3", "1d", "2,2d"]).map(parse_keep)


@given(
    runs=st.dictionaries(BACKUPS, st.tuples(KEEPS, st.booleans()), min_size=2, max_size=6),
    turns=st.lists(st.integers(0, 5), max_size=30),
)
@example(runs={earlier(1): (Keep(1), True), earlier(0): (Keep(1), True)}, turns=[])
def test_overlapping_runs_leave_an_intact_backup_of_the_highest_revision(runs, turns):
    stored, highest_revision = set(), 0
    intact = {new for new, (_, is_intact) in runs.items() if is_intact}
    running = [steps_of_run(stored, new, *settings) for new, settings in runs.items()]
    until_all_end = [*range(len(runs))] * (len(runs) + 2)
    for turn in turns + until_all_end:
        next(running[turn % len(runs)], None)
        revision = max((backup.revision for backup in stored & intact), default=0)
        assert revision >= highest_revision
        highest_revision = revision


def test_only_our_own_names_are_backups():
    others = ["backup.db", f"{NEW.name}.gz", f"old/{NEW.name}", NEW.name.replace("0110", "1340")]
    assert backups_in([*others, NEW.name.replace("rev", "rev0"), NEW.name]) == [NEW]


@pytest.mark.parametrize("text", ["", "0", "-1", "1.5", "7,", "0d", "1w", "1ms"])
def test_what_would_keep_nothing_or_means_nothing_is_refused(text):
    with pytest.raises(ValueError, match="a number of backups"):
        parse_keep(text)
    with pytest.raises(ValueError, match="at least a second"):
        parse_period(text)
