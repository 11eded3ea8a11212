"""What `miniraft cluster` and `miniraft drill` of the release 8ce5d93 left on disk still works today."""

import json
import subprocess

import pytest

from miniraft.learn.lab.drills import control
from tests.learn.cluster.helpers import process_exists
from tests.promises.releases import assert_local_cluster_continues, export, launcher
from tests.support.drills import Learner, run_drill, started
from tests.support.free_ports import free_ports

pytestmark = [pytest.mark.programs, pytest.mark.slow]


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return launcher(export("8ce5d93", tmp_path_factory.mktemp("8ce5d93") / "release"))


@pytest.fixture
def old_drill(old, tmp_path):
    """A drill that the earlier release has started, and whose kubelet still runs."""
    directory = tmp_path.resolve() / "my drill"
    words = ["start", "backup", f"--data-dir={directory}", f"--base-port={free_ports(3)[0]}"]
    try:
        subprocess.run([*old, "-m", "miniraft", "drill", *words], check=True, capture_output=True)
        yield (
            directory,
            json.loads((directory / ".drill/report.json").read_text())["containers"]["cp1"]["pid"],
        )
    finally:
        control.stop_kubelet(directory)


def test_a_local_cluster_continues(old, tmp_path):
    assert_local_cluster_continues(old, tmp_path)


def test_a_drill_that_is_running_can_be_solved(old_drill):
    directory, old_member = old_drill
    learner = Learner(directory, None)
    learner.told("There is no file")
    assert not process_exists(old_member)
    learner.follow_the_solution()
    learner.solved()


def test_a_drill_is_stopped_read_and_replaced(old_drill, tmp_path):
    directory, old_member = old_drill
    learner = Learner(directory, None)
    assert learner.drill("stop") == "the drill has ended\n"
    assert not process_exists(old_member)
    assert "Back up etcd" in learner.drill("task")
    assert "starting the container" in learner.drill("logs", "cp1", "--tail=200")
    assert "the drill has ended" in run_drill("check", "--data-dir", directory).stderr
    with started("backup", tmp_path) as again:
        assert again.container().state == "Running"
