"""Which backups `--keep` deletes."""

from datetime import UTC, datetime, timedelta

import pytest

from miniraft.tools.backup.retention import Backup, Keep, backups_in, parse_keep, parse_period, prune

NEW = Backup(7, datetime(2030, 1, 10, tzinfo=UTC), 100)


def earlier(days, revision=50, cluster_id=7):
    return Backup(cluster_id, NEW.time - timedelta(days=days), revision)


@pytest.mark.parametrize(
    ("keep", "expired_days"),
    [("1", [1, 2, 3, 9]), ("3", [3, 9]), ("9", []), ("3d", [3, 9]), ("2,4d", [9]), ("4,36h", [9])],
)
def test_a_backup_stays_by_number_or_by_age(keep, expired_days):
    found = [earlier(2), NEW, earlier(9), earlier(1), earlier(3)]
    assert prune(found, NEW, parse_keep(keep)) == ([earlier(days) for days in expired_days], [])


def test_the_new_backup_stays_although_the_clock_went_back():
    assert prune([NEW, earlier(-1)], NEW, Keep(1)).expired == [earlier(-1)]


def test_backups_of_other_clusters_and_with_later_revisions_stay_and_do_not_count():
    found = [NEW, earlier(1, cluster_id=8), earlier(2, revision=101), earlier(3), earlier(4)]
    assert prune(found, NEW, Keep(2)) == ([earlier(4)], [earlier(2, revision=101)])


def test_only_our_own_names_are_backups():
    others = ["backup.db", f"{NEW.name}.gz", f"old/{NEW.name}", NEW.name.replace("0110", "1340")]
    assert backups_in([*others, NEW.name.replace("rev", "rev0"), NEW.name]) == [NEW]


@pytest.mark.parametrize("text", ["", "0", "-1", "1.5", "7,", "0d", "1w", "1ms"])
def test_what_would_keep_nothing_or_means_nothing_is_refused(text):
    with pytest.raises(ValueError, match="a number of backups"):
        parse_keep(text)
    with pytest.raises(ValueError, match="at least a second"):
        parse_period(text)
