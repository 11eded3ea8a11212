"""A few short seeds of the lifecycle tester, and some on servers that lose their data or let anyone in."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from itertools import islice
from pathlib import Path

import pytest

from tests.lifecycle.actions.access import Expel
from tests.lifecycle.actions.healing import LoseVolume, OutdateFlags, RemoveDesired
from tests.lifecycle.actions.in_place import MigrateInPlace
from tests.lifecycle.actions.outages import StopAll
from tests.lifecycle.plan import ACTIONS, make_plan
from tests.lifecycle.security import CERTIFICATES
from tests.support.real_etcd import real_binary

ACTION_COUNT = 12
FORGETFUL_SERVER = f"""#!/bin/sh
for flag; do case $flag in --data-dir=*) rm -rf "${{flag#*=}}";; esac; done
exec {shlex.quote(sys.executable)} -m miniraft "$@"
"""


def seeds_with_every_action():
    kinds = {
        seed: {type(step.action) for step in make_plan(seed, ACTION_COUNT).sequence} for seed in range(200)
    }
    missing = set(ACTIONS)
    while missing:
        seed = max(kinds, key=lambda seed: len(kinds[seed] & missing))
        assert kinds[seed] & missing, f"no seed has {missing}"
        missing -= kinds[seed]
        yield seed


def run_tester(*words, **environment):
    command = [sys.executable, "-m", "tests.lifecycle", *map(str, words)]
    root = Path(__file__).parents[2]
    return subprocess.run(command, capture_output=True, text=True, cwd=root, env=os.environ | environment)


@pytest.mark.slow
@pytest.mark.parametrize("seed", list(seeds_with_every_action()))
def test_miniraft_loses_nothing(seed):
    result = run_tester("--seed", seed, "--actions", ACTION_COUNT)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.slow
def test_members_with_self_heal_lose_nothing():
    def heals_twice(seed):
        plan = make_plan(seed, 3, self_heal=True)
        removal, flags, loss, _ = plan.sequence
        kinds = [type(step.action) for step in (removal, flags, loss)]
        if len(plan.first_members) != 3 or kinds != [RemoveDesired, OutdateFlags, LoseVolume]:
            return False
        return removal.interruption and loss.interruption and loss.action.name == "m1"

    result = run_tester("--seed", next(filter(heals_twice, range(100_000))), "--actions", 3, "--self-heal")
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.programs
def test_the_real_etcd_passes_too():
    real_binary("etcd")
    result = run_tester("--seed", 2, "--actions", 8, "--etcd")
    assert result.returncode == 0, result.stdout + result.stderr


def seeds_that_begin_with(kind, words, **security):
    """Yields the seeds whose first action is of this kind, has these words, and is not interrupted."""
    for seed in range(100_000):
        plan = make_plan(seed, 1)
        first = plan.sequence[0]
        is_wanted = isinstance(first.action, kind) and re.search(words, str(first)) and not first.interruption
        if is_wanted and security.items() <= plan.security._asdict().items():
            yield seed


def find(bug, seed, directory):
    return run_tester("--seed", seed, "--actions", 1, "--plant", bug, TMPDIR=str(directory)).stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bug", "state", "finding"),
    [
        ("serve-before-catching-up", "down and misses 8", "of visitor1, at m. as it started"),
        (
            "watch-by-old-rules",
            "cut off",
            "the watch for later writes of visitor1, at m. while it was cut off",
        ),
    ],
)
def test_a_deleted_users_way_in_is_found_within_three_seeds(bug, state, finding, tmp_path):
    seeds = islice(seeds_that_begin_with(Expel, f"delete it while m. is {state}", login=CERTIFICATES), 3)
    assert any(
        re.search(f"a forbidden client got in: .*{finding}", find(bug, seed, tmp_path)) for seed in seeds
    )


@pytest.mark.programs
@pytest.mark.slow
def test_a_failed_in_place_migration_that_is_used_later_is_found(tmp_path):
    real_binary("etcd")
    seed = next(seeds_that_begin_with(MigrateInPlace, "is killed .* migrate m1$"))
    output = find("use-a-failed-migration", seed, tmp_path)
    assert re.search(r"on m1: key \S+ is |m1 wrote revision \d+ after|was written at revision", output), (
        output
    )


def test_without_the_real_etcd_the_sequence_says_that_an_in_place_migration_is_skipped():
    seed = next(seeds_that_begin_with(MigrateInPlace, ""))
    with_it, without = (make_plan(seed, 9, has_etcd=has_etcd).sequence for has_etcd in (True, False))
    assert str(without[0]) == f"{with_it[0]}: skipped because the real etcd is not installed"
    assert [str(step.action) for step in with_it] == [str(step.action) for step in without]


def test_a_longer_plan_begins_with_the_shorter_one():
    assert list(map(str, make_plan(7, 25).sequence))[:9] == list(map(str, make_plan(7, 9).sequence))[:9]


@pytest.mark.slow
def test_a_loss_is_reported_with_the_sequence_the_logs_and_the_command_to_repeat_it(tmp_path):
    def restarts_a_single_member(seed):
        plan = make_plan(seed, 1)
        return len(plan.first_members) == 1 and isinstance(plan.sequence[0].action, StopAll)

    seed = next(filter(restarts_a_single_member, range(1000)))
    (tmp_path / "etcd").write_text(FORGETFUL_SERVER)
    (tmp_path / "etcd").chmod(0o700)
    shutil.copy(tmp_path / "etcd", tmp_path / "etcdutl")  # not used
    result = run_tester("--seed", seed, "--etcd", MINIRAFT_REAL_ETCD=str(tmp_path), TMPDIR=str(tmp_path))
    assert result.returncode == 1
    assert re.search(r"m1 wrote revision \d+ after \d+ was acknowledged", result.stdout), result.stdout
    assert f"1. {make_plan(seed, 1).sequence[0]}" in result.stdout
    assert f"Repeat: python -m tests.lifecycle --seed {seed} --actions 1 --etcd" in result.stdout
    directory = Path(re.search("Logs and data: (.*)", result.stdout)[1])
    assert "ready to serve client requests" in (directory / "m1.log").read_text()
