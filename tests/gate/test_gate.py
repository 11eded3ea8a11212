"""The command of the full test suite, with small stages in a checkout of its own."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.gate import commands, engine, needs
from tests.gate.__main__ import main
from tests.gate.stages import Stage
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import require_program
from tests.support.waiting import until

ROOT = Path(__file__).parents[2]
pytestmark = pytest.mark.programs


@pytest.fixture(autouse=True)
def checkout(tmp_path, monkeypatch):
    require_program("git")
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("MINIRAFT_REQUIRE_ALL", raising=False)
    subprocess.run(["git", "init", "--quiet"], check=True)
    Path(".gitignore").write_text("build/\n")
    Path("build").mkdir()


def stage(name, then="true", lacks=()):
    return Stage(name, "", ("sh", "-c", f"echo {name} >>build/ran; {then}"), needs.programs(*lacks))


def run(stages, *words, others=()):
    """Returns the exit code and the stages that ran."""
    Path("build/ran").write_text("")
    return main(words, stages, others), Path("build/ran").read_text().split()


def outcomes(output):
    rows = output.partition("min:s  result\n")[2].splitlines()
    return {row[:16].strip(): row[25:] for row in rows if not row.startswith("With --resume")}


def test_the_core_stops_at_the_first_failure(capsys):
    assert run([stage("a"), stage("b", "exit 3"), stage("c")]) == (1, ["a", "b"])
    expected = {"a": "passed", "b": "FAILED", "c": "not run", "together": "FAILED"}
    assert outcomes(capsys.readouterr().out) == expected


def test_with_all_a_failure_does_not_hide_the_later_stages(capsys):
    core, others = [stage("a"), stage("b", "exit 3")], [Stage("c", "", ("./missing",)), stage("d")]
    assert run(core, "--all", others=others) == (1, ["a", "b", "d"])
    expected = {"a": "passed", "b": "FAILED", "c": "FAILED", "d": "passed", "together": "FAILED"}
    assert outcomes(capsys.readouterr().out) == expected


def test_a_stage_outside_the_core_runs_only_with_all_or_if_it_is_named():
    core, others = [stage("a")], [stage("b")]
    assert run(core, others=others) == (0, ["a"])
    assert run(core, "--all", "--resume", others=others) == (0, ["b"]), "it goes on from the core's run"
    assert run(core, "b", others=others) == (0, ["b"])


@pytest.fixture
def fake_docker(monkeypatch):
    """Puts a program `docker` with this script on the PATH, and makes the waits for the engine short."""

    def install(script, silence_seconds):
        Path("build/docker").write_text(f"#!/bin/sh\n{script}\n")
        Path("build/docker").chmod(0o755)
        monkeypatch.setenv("PATH", f"{Path('build').absolute()}:{os.environ['PATH']}")
        monkeypatch.setattr(engine, "_SILENCE_SECONDS", silence_seconds)
        monkeypatch.setattr(engine, "_PAUSE_SECONDS", 0.01)
        monkeypatch.setattr(commands, "_CLEAN_UP_SECONDS", 0.1)

    return install


@pytest.mark.executes_tmp_path
@pytest.mark.parametrize("fault", ["exec sleep 60", "exit 1"])
def test_an_engine_that_stops_answering_ends_the_run(fake_docker, capsys, fault):
    fake_docker(f"test ! -e build/broken || {fault}", silence_seconds=1)
    hangs = stage("a", "trap '' TERM; touch build/broken; sleep 600")._replace(needs=(needs.docker,))
    assert run([hangs, stage("b")], "--all") == (1, ["a"])
    output = capsys.readouterr().out
    assert "The Docker engine has not answered" in output
    assert outcomes(output) == {"a": "INTERRUPTED", "b": "not run", "together": "FAILED"}


@pytest.mark.executes_tmp_path
def test_an_engine_that_hangs_from_the_beginning_is_named(fake_docker, monkeypatch, capsys):
    fake_docker("exec sleep 60", silence_seconds=1)
    monkeypatch.setattr("tests.support.compose.PATIENCE_SECONDS", 0.1)
    assert run([stage("a")._replace(needs=(needs.docker,))]) == (1, [])
    assert "`docker info` has not answered" in capsys.readouterr().out


@pytest.mark.executes_tmp_path
def test_an_engine_that_fails_once_ends_nothing(fake_docker):
    script = 'test "$1" = ps || exit 0; echo >>build/asked; test $(wc -l <build/asked) -ne 2'
    fake_docker(script, silence_seconds=PATIENCE_SECONDS)
    Path("build/asked").touch()
    waits = stage("a", "until test $(wc -l <build/asked) -gt 3; do sleep 0.05; done")
    assert run([waits._replace(needs=(needs.docker,)), stage("b")]) == (0, ["a", "b"])


def test_stages_are_chosen_by_name(capsys):
    assert run([stage("a"), stage("b", "false"), stage("c")], "c", "a") == (0, ["a", "c"])
    with pytest.raises(SystemExit):
        run([stage("a"), stage("b")], "x")
    assert "there is no stage x; choose from: a, b" in capsys.readouterr().err


def test_resume_runs_only_what_has_not_passed():
    stages = [stage("a"), stage("b", "test -e build/fixed")]
    assert run(stages, "--resume") == (1, ["a", "b"])
    Path("build/fixed").touch()
    assert run(stages, "--resume") == (0, ["b"])
    assert run(stages, "--resume") == (0, [])
    Path("build/fixed").unlink()
    assert run(stages) == (1, ["a", "b"])
    assert run(stages, "--resume") == (1, ["b"]), "a failure cancels an earlier pass"


@pytest.mark.parametrize("change", ["echo >>old", "touch new", "rm old", "mv old new", "chmod +x old"])
def test_a_pass_counts_only_for_the_same_files(change):
    Path("old").touch()
    run([stage("a")])
    subprocess.run(["sh", "-c", change], check=True)
    assert run([stage("a")], "--resume") == (0, ["a"])


def test_a_pass_counts_only_for_the_same_command():
    run([stage("a", "true 0 minutes")])
    assert run([stage("a", "true 30 minutes")], "--resume") == (0, ["a"])


def test_a_pass_does_not_count_if_a_file_changed_meanwhile():
    run([stage("a", "touch new")])
    Path("new").unlink()
    assert run([stage("a")], "--resume") == (0, ["a"])


def test_a_pass_with_skipped_tests_does_not_count_once_they_can_run(capsys):
    assert run([stage("a", lacks=["no-such-program"])]) == (0, ["a"])
    assert outcomes(capsys.readouterr().out)["a"] == "passed, with tests skipped"
    assert run([stage("a")], "--resume") == (0, ["a"])


def test_what_the_last_stage_lacks_stops_the_first(monkeypatch, capsys):
    monkeypatch.setenv("MINIRAFT_REQUIRE_ALL", "1")
    assert run([stage("a"), stage("b", lacks=["no-such-program"])]) == (1, [])
    assert "b: no-such-program is not available" in capsys.readouterr().out


def test_under_nohup_a_hangup_ends_nothing_and_sigterm_ends_all():
    program = """
import signal, sys
from tests.gate.__main__ import Stage, main
signal.signal(signal.SIGHUP, signal.SIG_IGN)
waits = "touch build/{0}; until test -e build/{0}-ends; do sleep 0.05; done"
heeds = "import os, signal, sys; signal.signal(1, signal.SIG_DFL); os.execvp('sh', ['sh', '-c', sys.argv[1]])"
stages = [Stage(name, "", (sys.executable, "-c", heeds, waits.format(name))) for name in "abc"]
sys.exit(main([], stages))
"""
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    with subprocess.Popen(
        [sys.executable, "-c", program], env=environment, stdout=subprocess.PIPE, start_new_session=True
    ) as gate:
        try:
            until(Path("build/a").exists, "the first stage")
            os.killpg(gate.pid, signal.SIGHUP)
            Path("build/a-ends").touch()
            until(Path("build/b").exists, "the second stage")
        finally:
            gate.terminate()
        output = gate.communicate(timeout=PATIENCE_SECONDS)[0].decode()
    assert gate.returncode == 1
    expected = {"a": "passed", "b": "INTERRUPTED", "c": "not run", "together": "FAILED"}
    assert outcomes(output) == expected
