"""Every etcdctl command exists with all its flags. The list comes from etcdctl, not from our code."""

import pytest

from tests.etcdctl_py.command_lines import COMMANDS
from tests.support.etcdctl import run_ours

DEFAULTS = {
    "get": "--consistency='l' --limit=0",
    "lock": "--ttl=10",
    "check perf": "--load='s' --prefix='/etcdctl-check-perf/'",
    "check datascale": "--prefix='/etcdctl-check-datascale/'",
    "make-mirror": "--max-txn-ops=128 --dest-insecure-transport[=true]",
    "user add": "--interactive[=true]",
    "snapshot restore": (
        "--name='default' --initial-cluster='default=http://localhost:2380'"
        " --initial-cluster-token='etcd-cluster' --initial-advertise-peer-urls='http://localhost:2380'"
        " --bump-revision=VALUE --initial-memory-map-size=0"
    ),
}
GLOBAL_FLAGS = (
    "--endpoints --write-out -w --hex --debug --dial-timeout --command-timeout --keepalive-time"
    " --keepalive-timeout --max-request-bytes --max-recv-bytes --insecure-transport --insecure-discovery"
    " --insecure-skip-tls-verify --cert --key --cacert --user --password --auth-jwt-token"
    " --discovery-srv -d --discovery-srv-name"
)


def shown_flags(text):
    """The flags that a help text lists, with their defaults, and without."""
    rows = [line.split() for line in text.splitlines() if line.startswith(("  -", "      --"))]
    words = [word.rstrip(",") for row in rows for word in row[:2] if word.startswith("-")]
    return set(words) | {word.partition("=")[0].removesuffix("[") for word in words}


@pytest.mark.parametrize(("path", "flags"), COMMANDS.items(), ids=COMMANDS)
def test_command_exists_with_its_flags(path, flags):
    ours = run_ours(*path.split(), "--help")
    shown = ours.out.decode()
    assert ours.code == 0, ours.error_text
    assert shown.startswith(f"NAME:\n\t{path} - "), "the help is that of another command"
    expected = {*flags.split(), *DEFAULTS.get(path, "").replace("'", '"').split()}
    assert expected <= shown_flags(shown), f"missing: {sorted(expected - shown_flags(shown))}"


def test_global_flags_exist():
    assert set(GLOBAL_FLAGS.split()) <= shown_flags(run_ours("options").out.decode())


def test_help_lists_every_command():
    listing = run_ours("--help").out.decode().partition("COMMANDS:\n")[2].partition("\n\n")[0]
    assert {line.strip().partition("  ")[0] for line in listing.splitlines()} >= set(COMMANDS)


@pytest.mark.parametrize(("short", "name"), [("h", "help"), ("r", "role"), ("do", "downgrade"), ("t", "txn")])
def test_our_own_commands_take_no_abbreviation_away(short, name):
    assert run_ours(short, "--help").out.decode().startswith(f"NAME:\n\t{name} - ")
