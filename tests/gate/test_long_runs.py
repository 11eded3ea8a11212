"""The command for long runs, with small testers."""

import subprocess

import pytest

from tests.gate import long_runs, needs

pytestmark = pytest.mark.real_time


PASSES = long_runs.Tester("passes", ("-c pass",))


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("MINIRAFT_REQUIRE_ALL", raising=False)


def test_the_last_line_repeats_a_failure_and_each_run_has_a_fresh_seed(capsys):
    fails, said = long_runs.Tester("fails", ("""-c 'exit("bad " + str({seed}))'""",)), []
    for _ in range(2):
        assert long_runs.main(["0"], [fails, PASSES]) == 1
        *output, summary, line = capsys.readouterr().out.splitlines()
        assert summary == "1 of 2 runs failed."
        said.append(subprocess.getoutput(line))
        assert said[-1].startswith("bad ")
        assert said[-1] in output
    assert said[0] != said[1]


def test_it_goes_on_until_the_time_is_used(capsys, monkeypatch):
    ticks = iter(range(0, 10_000, 10))
    monkeypatch.setattr(long_runs, "time", type("Clock", (), {"monotonic": lambda: next(ticks)}))
    assert long_runs.main(["0.5"], [PASSES]) == 0
    assert capsys.readouterr().out.endswith("0 of 3 runs failed.\n")


def test_a_run_that_hangs_is_a_failure(capsys, monkeypatch):
    monkeypatch.setattr(long_runs, "_HANG_SECONDS", 0.1)
    assert long_runs.main(["0"], [long_runs.Tester("hangs", ("-c 'import time; time.sleep(600)'",))]) == 1
    assert "killed after" in capsys.readouterr().out


@pytest.mark.programs
def test_a_tester_that_lacks_a_program_is_left_out_unless_all_are_required(capsys, monkeypatch):
    testers = [PASSES, long_runs.Tester("lacks", ("-c 'exit(1)'",), needs.programs("no-such-program"))]
    assert long_runs.main(["0"], testers) == 0
    assert "lacks is left out: no-such-program is not available" in capsys.readouterr().out
    monkeypatch.setenv("MINIRAFT_REQUIRE_ALL", "1")
    assert long_runs.main(["0"], testers) == 1
