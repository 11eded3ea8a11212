"""How passwords are read: at a prompt on a terminal, and from standard input."""

import sys
import time

import pytest

from miniraft.client import Client, UnauthenticatedError
from miniraft.testing import Etcd
from tests.support.etcdctl import run_ours
from tests.support.terminal import Terminal

pytestmark = pytest.mark.real_time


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


def test_what_is_typed_early_or_pasted_with_a_password_is_kept(etcdctl):
    with Terminal(*etcdctl, "user", "add", "early") as terminal:
        terminal.press(b"secret\nsecret\n")
        terminal.expect("User early created")
    with Terminal(*etcdctl, "--user=root", "txn") as terminal:
        terminal.expect("Password: ")
        terminal.press(b"secret\n\nput pasted 1\n\n\n")
        assert "secret" not in terminal.expect("SUCCESS")
        assert terminal.finish() == 0


def test_a_password_is_the_line_without_its_outer_spaces_and_never_empty():
    with Etcd("--bcrypt-cost=4") as etcd, Client(etcd.endpoint) as client:

        def run(words, stdin=b""):
            return run_ours(f"--endpoints={etcd.endpoint}", *words.split(), stdin=stdin)

        assert run("user add root --interactive=false", b" my pass phrase \r\n").code == 0
        for words in ("add ann:", "add ann --interactive=false", "passwd root --interactive=false"):
            for stdin in (b"", b"\n", b" \t\n"):
                refused = run(f"user {words}", stdin)
                assert (refused.code, "empty password" in refused.error_text) == (128, True)
        for change in (client.auth.add_user, client.auth.change_password):
            with pytest.raises(ValueError, match="the password is empty"):
                change("root", "")
        assert run("user list").out == b"root\n"
        assert run("user add ann: --no-password").code == run("auth enable").code == 0
        with Client(etcd.endpoint, user="root", password="my pass phrase") as root:
            root.put("key", "value")
        with Client(etcd.endpoint, user="root", password="my") as other, pytest.raises(UnauthenticatedError):
            other.get("key")
