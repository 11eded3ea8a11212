"""Which keys of a backup are compared with the cluster, and what they prove."""

import pytest

from miniraft.common.judgement import Judgement
from miniraft.etcd_files.snapshot.sampling import sample_of
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.tools.backup.continuity import SampledKey, continues_by_history, continues_by_present

YES, NO, CANNOT_TELL = Judgement


def keys(prefix, count):
    return [f"{prefix}/{number}" for number in range(count)]


def deleting(names):
    return [f"-{name}" for name in names]


def written(steps):
    """Returns the history and the final pairs after these steps. Each puts a key, or deletes `-key`."""
    history, pairs = [], {}
    for revision, step in enumerate(steps, 2):
        key = step.removeprefix("-").encode()
        before = pairs.pop(key, KeyValue(create_revision=revision))
        if not step.startswith("-"):
            created, version = before.create_revision, before.version + 1
            pairs[key] = KeyValue(key=key, create_revision=created, mod_revision=revision, version=version)
        history.append(pairs.get(key, KeyValue(key=key)))
    return history, pairs


def looked_up(backup, cluster):
    """Returns what the cluster has for each sampled key of the backup."""
    history, _ = written(backup)
    _, pairs = written(cluster)
    found = {}
    for saved in map(SampledKey._make, sample_of(lambda: history, max_candidates=100)):
        pair = pairs.get(bytes.fromhex(saved.key_hex))
        found[saved] = pair and SampledKey.of(pair)
    return found


CUSTOMERS, JOBS, SEEDS = keys("customers", 300), keys("jobs", 20), keys("defaults", 20)


@pytest.mark.parametrize(
    ("backup", "since", "judgement"),
    [
        ([], ["first"], YES),
        (CUSTOMERS, [], YES),
        (CUSTOMERS, CUSTOMERS, YES),
        (["heartbeat"], ["heartbeat"], YES),
        (CUSTOMERS, deleting(CUSTOMERS[::4]), YES),
        ([*JOBS[:10], *CUSTOMERS, *JOBS[10:]], deleting(JOBS), YES),
        (["heartbeat", *JOBS], [*deleting(JOBS), "heartbeat"], CANNOT_TELL),
        (["schema", *JOBS], deleting(JOBS), CANNOT_TELL),
    ],
    ids=[
        "empty",
        "idle",
        "all updated",
        "a heartbeat",
        "some deleted",
        "both ends deleted",
        "a queue",
        "a queue and a constant",
    ],
)
def test_a_healthy_cluster_is_never_called_another_history(backup, since, judgement):
    assert continues_by_present(looked_up(backup, [*backup, *since]), len(backup) + 1) is judgement


@pytest.mark.parametrize(
    ("backup", "after_the_loss", "judgement"),
    [
        (CUSTOMERS, [], CANNOT_TELL),
        (["schema", *CUSTOMERS], ["schema"], CANNOT_TELL),
        (["schema", "customer"], ["schema"], CANNOT_TELL),
        ([*SEEDS, *CUSTOMERS], SEEDS, CANNOT_TELL),
        (["heartbeat", *CUSTOMERS], [], CANNOT_TELL),
        (["schema", *CUSTOMERS], ["other", "schema"], NO),
        ([*CUSTOMERS, "heartbeat"], [], NO),
    ],
    ids=[
        "nothing alike",
        "the first key",
        "one of two",
        "the first keys",
        "a heartbeat",
        "written later",
        "written earlier",
    ],
)
def test_a_loss_is_never_taken_for_the_same_history(backup, after_the_loss, judgement):
    cluster = [*after_the_loss, *["heartbeat"] * 400]
    assert continues_by_present(looked_up(backup, cluster), len(backup) + 1) is judgement


def test_the_newest_keys_show_a_restore_that_has_lost_only_one():
    assert continues_by_history(looked_up([*CUSTOMERS, "last"], [*CUSTOMERS, "other"])) is NO


def test_the_few_keys_that_a_long_queue_leaves_are_found():
    jobs = keys("jobs", 600)
    found = looked_up([*jobs[:300], "precious", *jobs[300:], *deleting(jobs)], [])
    assert [bytes.fromhex(saved.key_hex) for saved in found] == [b"precious"]
