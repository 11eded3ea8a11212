"""A few short seeds of the lifecycle tester, and one on a server that loses its data."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.lifecycle.actions.outages import StopAll
from tests.lifecycle.plan import ACTIONS, make_plan
from tests.support.real_etcd import real_binary

ACTION_COUNT = 12
FORGETFUL_SERVER = f"""#!/bin/sh
for flag; do case $flag in --data-dir=*) rm -rf "${{flag#*=}}";; esac; done
exec {sys.executable} -m miniraft "$@"
"""


def seeds_with_every_action():
    kinds = {
        seed: {type(one.action) for one in make_plan(seed, ACTION_COUNT).sequence} for seed in range(200)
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


@pytest.mark.programs
def test_the_real_etcd_passes_too():
    real_binary("etcd")
    result = run_tester("--seed", 2, "--actions", 8, "--etcd")
    assert result.returncode == 0, result.stdout + result.stderr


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
    folder = Path(re.search("Logs and data: (.*)", result.stdout)[1])
    assert "ready to serve client requests" in (folder / "m1.log").read_text()
