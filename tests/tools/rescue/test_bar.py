"""The progress bar of a rescue."""

import sys

import pytest

from miniraft.tools.rescue import bar as module
from miniraft.tools.rescue.bar import Bar


def test_one_bar_goes_through_all_stages_with_the_time_left():
    now = [0]
    bar = Bar(lambda: now[0])
    bar.stage("reading", 0.5)
    now[0] = 1
    assert bar.line(1, 100) == f"[{'':24}] 0%: reading", "too early for an estimate"
    now[0] = 30
    assert bar.line(50, 100) == f"[{'#' * 6:24}] 25%, about 1:30 left: reading"
    assert " 25%" in bar.line(10, 100), "it never goes back"
    bar.stage("writing", 1)
    assert bar.line(1, 2).endswith("75%, about 0:10 left: writing")
    assert bar.line(3, 2) == f"[{'#' * 24}] 100%, about 0:00 left: writing"


@pytest.mark.parametrize("is_terminal", [False, True])
def test_it_stays_in_one_line_only_on_a_terminal(capsys, monkeypatch, is_terminal):
    monkeypatch.setattr(sys.stderr, "isatty", lambda: is_terminal)
    monkeypatch.setattr(module, "_TERMINAL_INTERVAL_SECONDS", 0)
    monkeypatch.setattr(module, "_PLAIN_INTERVAL_SECONDS", 0)
    bar = Bar()
    bar.stage("reading", 0.5)(1, 1)
    bar.stage("writing", 1)(1, 1)
    bar.close()
    out, text = capsys.readouterr()
    assert (out, text.count("%"), text.count("\n")) == ("", 2, 0 if is_terminal else 2)
    assert text.endswith(" \r") == is_terminal, "the report begins on an empty line"
