"""Progress is rare in logs and pipes, and one line on a terminal."""

import sys
from types import SimpleNamespace

import pytest

from miniraft.common import progress
from miniraft.common.progress import Progress


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(progress, "time", clock)
    return clock


def test_a_pipe_gets_a_line_every_ten_seconds(clock, capsys):
    with Progress("copying") as shown:
        for clock.now in range(26):
            shown(clock.now, 25)
    assert capsys.readouterr() == ("", "copying: 40%\ncopying: 80%\n")


@pytest.mark.parametrize(
    ("last", "end"), [(3, "\r            \r"), (4, "\rcopying: 100%\n"), (9, "\rcopying: 100%\n")]
)
def test_a_terminal_gets_one_line_that_is_ended_once(clock, capsys, monkeypatch, last, end):
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    with Progress("copying") as shown:
        for done in range(1, last + 1):
            shown(done, 4)
    assert capsys.readouterr().err == "\rcopying: 25%" + end


def test_a_step_covers_the_unfinished_line_of_the_one_before(clock, capsys, monkeypatch):
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    with Progress("checking") as checking, Progress("copy") as copying:
        checking(0, 4)
        copying(4, 4)
    assert capsys.readouterr().err == "\rchecking: 0%\rcopy: 100%  \n"


def test_one_bar_goes_through_all_stages_with_the_time_left(clock, capsys, monkeypatch):
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    with Progress(has_bar=True) as bar:
        reading = bar.stage("reading", 0.5)
        for clock.now, done in ((1, 1), (30, 50), (31, 10)):
            reading(done, 100)
        writing = bar.stage("writing", 1)
        for clock.now, done in ((60, 1), (70, 3)):
            writing(done, 2)
    assert [line.rstrip() for line in capsys.readouterr().err.split("\r")[1:]] == [
        f"[{'':20}] reading: 0%",  # too early for an estimate
        f"[{'#' * 5:20}] reading: 25%, about 1:30 left",
        f"[{'#' * 5:20}] reading: 25%, about 1:33 left",  # it never goes back
        f"[{'#' * 15:20}] writing: 75%, about 0:20 left",
        f"[{'#' * 20}] writing: 100%",
    ]
