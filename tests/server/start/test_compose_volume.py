"""How the members of docker-compose.yml open volumes that hold `data/`, `five/` or both."""

import asyncio
import os

import pytest

from miniraft.server.start.compose_volume import choose_directory
from tests.support.waiting import run_with_timeout

pytestmark = pytest.mark.real_time


def volume(directory, *directories):
    """Returns the path of `data` in a volume whose directories were written in this order."""
    for seconds, name in enumerate(directories, 1):
        log = directory / name / "member/wal/log"
        log.parent.mkdir(parents=True)
        log.write_text(name)
        os.utime(log, (seconds, seconds))
    return directory / "data"


def contents(data):
    """Returns the original name of each directory in the volume."""
    return {log.parents[2].name: log.read_text() for log in data.parent.glob("*/member/wal/log")}


def start(data):
    run_with_timeout(choose_directory(data, data.parents[1], may_decide=True))
    return contents(data)


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        ((), {}),
        (("data",), {"data": "data"}),
        (("five",), {"data": "five"}),
        (("five", "data"), {"data": "data", "five": "five"}),
        (("data", "five"), {"data": "five", "three": "data"}),
        (("three", "five"), {"data": "five", "three": "three"}),  # after a crash between the renames
    ],
)
def test_the_cluster_that_ran_last_continues_and_the_other_is_kept(tmp_path, written, expected):
    data = volume(tmp_path / "n1", *written)
    assert start(data) == expected
    assert start(data) == expected


@pytest.mark.parametrize("order", [("data", "five"), ("five", "data")])
def test_after_a_split_brain_all_members_follow_the_first(tmp_path, order):
    assert start(volume(tmp_path / "n1", *order))["data"] == order[-1]
    assert start(volume(tmp_path / "n3", *reversed(order)))["data"] == order[-1]


@pytest.mark.parametrize(("order", "place"), [(("data", "five"), "data"), (("five", "data"), "five")])
def test_n4_waits_for_the_choice(tmp_path, order, place):
    n1 = volume(tmp_path / "n1", *order)
    n4 = volume(tmp_path / "n4", "five")

    async def start_n4_first():
        await asyncio.gather(
            choose_directory(n4, tmp_path, may_decide=False), choose_directory(n1, tmp_path, may_decide=True)
        )

    run_with_timeout(start_n4_first())
    assert contents(n4) == {place: "five"}
