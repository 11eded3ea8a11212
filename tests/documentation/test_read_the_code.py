"""The page "Read the code" follows the path that the code takes, and its example does what it says."""

import asyncio
import os
import re
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from tests.documentation.pages import blocks, matches
from tests.support.etcdctl import run_ours
from tests.support.servers import TestCluster

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs" / "internals" / "read-the-code.md").read_text()
EXAMPLE = (ROOT / "docs" / "examples" / "three_members.py").read_text()


def run(program):
    """Runs it without any installed package."""
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    return subprocess.run([sys.executable, "-Sc", program], capture_output=True, text=True, env=environment)


@pytest.mark.real_time
def test_the_example_prints_what_the_page_shows():
    (shown,) = (block.text for block in blocks(PAGE) if block.kind == "text")
    printed = run(EXAMPLE).stdout
    assert matches(shown, printed), printed
    assert printed.count("applies entry 2: b'greeting=hello'") == 3


@pytest.mark.real_time
def test_one_more_leader_is_elected_when_the_leaders_are_taken_down():
    line = re.search(r"append the line `([^`]+)`", PAGE)[1]
    done = run(f"{EXAMPLE}{line}\n{line}")
    assert re.findall(r"leads in term (\d+)", done.stdout) == ["1", "2"]
    assert done.stderr == "no leader: a majority must be up\n"


@pytest.mark.real_time
def test_an_election_and_a_put_call_the_functions_that_the_page_names(tmp_path):
    called = set()

    def note(frame, _event, _argument):
        called.add((frame.f_code.co_filename, frame.f_code.co_name))

    async def elect_and_put():
        async with TestCluster(tmp_path, election_timeout_ms=1000) as cluster:
            await cluster.wait_for_leader()
            follower = cluster.servers[cluster.followers()[0]].client_urls[0]
            done = await asyncio.to_thread(run_ours, "--endpoints", follower, "put", "greeting", "hello")
            assert done.out == b"OK\n"

    threading.setprofile(note)
    sys.setprofile(note)
    try:
        asyncio.run(elect_and_put())
    finally:
        sys.setprofile(None)
        threading.setprofile(None)
    rows = re.findall(r"\| (`[`\w, ]+`) \| \[[^]]+\]\(\.\./\.\./([^)]+)\)", PAGE)
    named = {(str(ROOT / file), name) for names, file in rows for name in re.findall(r"\w+", names)}
    assert (str(ROOT / "miniraft" / "raft" / "replication.py"), "advance_commit") in named
    assert named - called == set()
    assert (str(ROOT / "miniraft" / "api" / "services" / "kv.py"), "put") not in called


def test_the_files_that_the_page_links_to_exist():
    assert [link for link in re.findall(r"\]\(\.\./\.\./([^)]+)\)", PAGE) if not (ROOT / link).exists()] == []
