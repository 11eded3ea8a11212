"""The prompts for passwords, on a terminal."""

import sys
import time

import pytest

from miniraft.testing import Etcd
from tests.support.terminal import Terminal

CONTROL_D = b"\x04"


@pytest.fixture(scope="module")
def etcdctl():
    with Etcd() as etcd:
        yield sys.executable, "-X", "utf8", "-m", "etcdctl_py", f"--endpoints={etcd.endpoint}"


@pytest.mark.slow
@pytest.mark.parametrize("command", ["get a", "del a"])
def test_the_time_for_typing_is_no_wait_for_a_response(etcdctl, command):
    with Terminal(*etcdctl, "--user=root", *command.split()) as terminal:
        terminal.expect("Password: ")
        time.sleep(1.5)  # longer than a response may take without a notice
        terminal.type("secret")
        assert terminal.expect("\n") == ""
        assert terminal.finish() == 0


@pytest.mark.parametrize(
    ("keys", "error", "code"),
    [(CONTROL_D, "empty password", 128), (b"\xff\n", "a password must be UTF-8", 1)],
)
def test_an_answer_that_is_no_text_ends_in_an_error_line(etcdctl, keys, error, code):
    with Terminal(*etcdctl, "user", "add", "ada") as terminal:
        terminal.expect("Password of ada: ")
        terminal.press(keys)
        assert terminal.expect(f"Error: {error}") == "\n"
        assert terminal.finish() == code
