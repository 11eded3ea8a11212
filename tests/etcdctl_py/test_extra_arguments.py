"""A command uses all of its arguments, or does nothing. etcdctl drops some, and guesses at others."""

import shlex

import pytest

from etcdctl_py.cli import ROOT, run
from miniraft.cli.command import Group
from miniraft.client import prefix
from miniraft.testing import Etcd
from miniraft.tools.migrate.etcdutl import commands as etcdutl
from tests.support.etcdctl import run_ours

pytestmark = pytest.mark.real_time


KEYS = [b"-a", b"b", b"c d"]


@pytest.fixture(scope="module")
def member():
    with Etcd() as etcd:
        yield etcd


def paths(group):
    for name in group.list_commands():
        command = group.get_command(name)
        yield from ([f"{name} {path}" for path in paths(command)] if isinstance(command, Group) else [name])


@pytest.mark.parametrize(
    ("program", "path"),
    [
        *((run, path) for path in paths(ROOT) if path not in ("lock", "help")),  # lock runs the other words
        *((etcdutl.run, path) for path in paths(etcdutl.ROOT) if path != "help"),
        *((run, path) for path in ("help get", "watch -i", "member -- remove")),
    ],
)
def test_every_command_refuses_more_arguments_than_it_uses(member, tmp_path, monkeypatch, program, path):
    monkeypatch.chdir(tmp_path)
    words = (*path.split(), "1", "read", "3", "4", "5")
    ours = run_ours(*words, environment={"ETCDCTL_ENDPOINTS": member.endpoint}, run=program)
    assert (ours.code, ours.out) == (128, b""), ours.error_text


def test_the_rest_of_an_unquoted_password_is_not_shown(member):
    ours = run_ours("--endpoints", member.endpoint, "lease", "list", "--user", "ann:correct", "horse")
    assert ours.code == 128
    assert "horse" not in ours.error_text


@pytest.mark.parametrize("place", ["shell", "txn"])
def test_a_delete_of_two_keys_is_refused_and_shows_both_meanings(member, place):
    def typed(line):
        environment = {"ETCDCTL_ENDPOINTS": member.endpoint}
        if place == "txn":
            return run_ours("txn", stdin=f"\n{line}\n\n\n".encode(), environment=environment)
        return run_ours(*shlex.split(line.removeprefix("etcdctl-py ")), environment=environment)

    def keys_after(*lines):
        for name in KEYS:
            member.client.put(name, "1")
        codes = {typed(line).code for line in lines}
        return codes, [pair.key for pair in member.client.get_range(prefix(""))]

    ambiguous = 'del -- -a "c d"'
    assert keys_after(ambiguous) == ({128}, KEYS)
    lines = typed(ambiguous).error_text.splitlines()
    as_range, *one_by_one = (line.strip() for line in lines if line.startswith("    "))
    assert keys_after(as_range) == ({0}, [b"c d"])
    assert keys_after(*one_by_one) == ({0}, [b"b"])


def test_a_password_is_not_dropped_for_a_user_without_one(member):
    words = ("user", "add", "ann", "--no-password", "--new-user-password=secret")
    assert run_ours("--endpoints", member.endpoint, *words).code == 128
    assert run_ours("--endpoints", member.endpoint, "user", "list").out == b""
