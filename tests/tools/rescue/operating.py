"""What an operator does: copies directories, runs `miniraft rescue`, and pastes its commands."""

import contextlib
import io
import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

from miniraft.tools.rescue import RescueError
from miniraft.tools.rescue.command import command
from tests.support.patience import PATIENCE_SECONDS
from tests.support.real_etcd import real_binary


def rescued(*words):
    """Runs the command in this process; returns its exit code and its report."""
    with contextlib.redirect_stdout(io.StringIO()) as printed:
        code = command.main([*map(str, words), "-w", "json"], standalone_mode=False)
    return code, json.loads(printed.getvalue())


def copy(source, target):
    subprocess.run(["cp", "-R", "--sparse=always", source, target], check=True)
    return target


def steps_of(report, action):
    return [step for step in report["steps"] if step["action"] == action]


def paste(step, directory, system="3.5", **variables):
    """As in a terminal, a failure does not end the shell."""
    programs = real_binary("etcdctl", old=system == "3.4").parent, Path(sys.executable).parent
    path = os.pathsep.join(map(str, (*programs, os.defpath)))
    words = ["bash", "-c", "\n".join(step["commands"])]
    environment = {"PATH": path, **variables}
    return subprocess.run(
        words, cwd=directory, env=environment, capture_output=True, text=True, timeout=PATIENCE_SECONDS
    )


def objection(report, data):
    """Runs the check with which a printed restore begins, in this process; returns what it has against it."""
    _, _, _, *flags = shlex.split(steps_of(report, "restore")[0]["commands"][0].partition(" &&")[0])
    try:
        with contextlib.redirect_stdout(io.StringIO()):
            assert command.main([str(data / "member"), *flags], standalone_mode=False) == 0
    except RescueError as error:
        return str(error)
    return ""


def lacks_only_other_logs(report):
    """Whether the report's only doubt is that members whose logs it lacks may have later writes."""
    sentences = [doubt["sentence"] for doubt in report.get("doubts", ())]
    is_first = len(sentences) == 3 and sentences[0].startswith("This rests on the whole log of")
    return is_first and not report["keys_in_doubt"]
