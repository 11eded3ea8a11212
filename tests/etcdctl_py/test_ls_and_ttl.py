"""`ls` and `put --ttl`, which etcdctl does not have."""

import json
import sys

import pytest

from tests.support.etcdctl import run_ours
from tests.support.terminal import Terminal

pytestmark = pytest.mark.real_time


@pytest.fixture
def ctl(server):
    def run(*words, stdin=b""):
        return run_ours("--endpoints", server, "--command-timeout=120s", *words, stdin=stdin)

    run("del", "--prefix", "")
    return run


def test_ls_lists_one_level(ctl):
    for name in ("/r/pods/a", "/r/pods/b", "/r/health", "/rest", "x:y"):
        ctl("put", name, "1")
    assert ctl("ls").out == ctl("ls", "").out == b"/\nx:y\n"
    assert ctl("ls", "/").out == b"/r/\n/rest\n"
    assert ctl("ls", "/r").out == ctl("ls", "/r/").out == b"/r/health\n/r/pods/\n"
    assert ctl("ls", "--recursive", "/r").out == b"/r/health\n/r/pods/a\n/r/pods/b\n"
    assert ctl("ls", "--separator=:", "x").out == b"x:y\n"
    assert ctl("ls", "--rev=1").out == b""
    assert "future revision" in ctl("ls", "--rev=999999").error_text


def test_ls_escapes_control_characters_only_on_a_terminal(ctl, server):
    ctl("put", "/\x1b[2Jnäme", "1")
    assert ctl("ls", "/").out == "/\x1b[2Jnäme\n".encode()
    with Terminal(sys.executable, "-m", "miniraft", "ls", "/", f"--endpoints={server}") as terminal:
        assert terminal.finish() == 0
        assert terminal.text.endswith("/\\x1b[2Jnäme\n")


def test_put_with_a_ttl(ctl):
    assert ctl("put", "a", "1", "--ttl", "600").out == b"OK\n"
    (pair,) = json.loads(ctl("get", "a", "-w", "json").out)["kvs"]
    assert b"granted with TTL(600s)" in ctl("lease", "timetolive", f"{pair['lease']:x}").out


def test_a_ttl_that_cannot_be_kept_writes_nothing(ctl):
    for flags in (["--ttl=0"], ["--ttl=-5"], ["--ttl=5m"], ["--ttl="], ["--ttl=5", "--lease=7"]):
        assert "--ttl" in ctl("put", "a", "1", *flags).error_text
    assert "lease grant" in ctl("txn", stdin=b"\nput a 1 --ttl=5\n\n\n").error_text
    assert ctl("ls").out == b""


def test_a_refused_put_leaves_no_lease(ctl):
    before = ctl("lease", "list").out
    assert "key not found" in ctl("put", "missing", "--ignore-value", "--ttl=600").error_text
    assert ctl("lease", "list").out == before
