"""The procedure "Authentication" in security.md, whose commands ask for passwords."""

import shlex
import subprocess
import sys

import pytest

from tests.documentation.clones import ENVIRONMENT, ROOT
from tests.documentation.pages import blocks, is_transcript, recipe
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import PROGRAMS, running_server


@pytest.mark.slow
@pytest.mark.parametrize("server", ["miniraft", "etcd"])
def test_the_steps_turn_it_on_and_the_last_paragraph_turns_it_off(tmp_path, server):
    def run(command):
        _, *words = shlex.split(command)
        options = [f"--endpoints={address}", f"--command-timeout={PATIENCE_SECONDS:g}s"]
        return subprocess.run(
            [sys.executable, "-m", "etcdctl_py", *options, *words],
            input="a-password\n" * 2,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env=ENVIRONMENT,
        )

    page = (ROOT / "docs" / "operating" / "security.md").read_text()
    steps = [step for block in blocks(page) if block.heading == "Authentication" for step in block.commands]
    with running_server(tmp_path, "--bcrypt-cost=4", program=PROGRAMS[server](), own_flags=()) as address:
        for step in steps:
            done = run(step.text)
            assert is_transcript(step.output, done.stdout), done.stdout
            assert bool(done.returncode) == ("Error: " in step.output), step.text
        assert run("etcdctl-py get /other").returncode != 0
        assert run(recipe("security.md", "auth disable")).returncode == 0
        assert run("etcdctl-py get /other").returncode == 0
