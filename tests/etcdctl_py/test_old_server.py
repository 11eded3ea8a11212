"""etcd 3.4: the same commands, except those it does not implement."""

import pytest

from tests.support.etcdctl import as_in_3_5, run_ours, run_real
from tests.support.server_under_test import PROGRAMS, running_server

pytestmark = pytest.mark.programs


@pytest.fixture(scope="module")
def old_server(tmp_path_factory):
    with running_server(
        tmp_path_factory.mktemp("old"),
        program=PROGRAMS["etcd-3.4"](),
        own_flags=("--logger", "zap", "--log-level", "warn"),
    ) as address:
        yield address


@pytest.mark.parametrize("output", ["simple", "json", "fields", "protobuf"])
def test_the_same_answers(old_server, output):
    run_ours("--endpoints", old_server, "put", "k", "v")
    for words in (
        ("get", "k"),
        ("get", "", "--prefix"),
        ("member", "list"),
        ("endpoint", "status"),
        *(() if output == "protobuf" else (("endpoint", "hashkv"),)),
        ("lease", "list"),
        ("lease", "timetolive", "12"),
        ("role", "list"),
        *(() if output == "fields" else (("alarm", "list"),)),  # etcdctl crashes: no header
        ("compaction", "99999"),
        ("get", "k", "--rev", "9999"),
        ("put", "", "x"),
        *(() if output == "protobuf" else (("lease", "revoke", "12"),)),
        ("user", "delete", "nobody"),
        *(() if output == "fields" else (("member", "remove", "12"),)),
    ):
        real = run_real("--endpoints", old_server, *words, "-w", output)
        ours = as_in_3_5(run_ours("--endpoints", old_server, *words, "-w", output))
        assert (ours.out, ours.code) == (real.out, real.code), words
        if ours.code:
            assert ours.last_error == real.last_error


def test_writes_and_leases(old_server):
    assert run_ours("--endpoints", old_server, "put", "w", "1").out == b"OK\n"
    granted = run_ours("--endpoints", old_server, "lease", "grant", "60").out.decode()
    lease = granted.split()[1]
    assert run_ours("--endpoints", old_server, "lease", "keep-alive", "--once", lease).code == 0
    assert run_ours("--endpoints", old_server, "lease", "revoke", lease).code == 0
    ours = run_ours("--endpoints", old_server, "txn", stdin=b'val("w") = "1"\n\nput w 2\n\n\n')
    assert ours.out == b"SUCCESS\n\nOK\n"
    assert run_ours("--endpoints", old_server, "endpoint", "health").code == 0


def test_an_unimplemented_rpc_is_explained(old_server):
    """AuthStatus was added in etcd 3.5."""
    real, ours = (run("--endpoints", old_server, "auth", "status") for run in (run_real, run_ours))
    assert (ours.code, ours.last_error) == (real.code, real.last_error)
    assert "code = Unimplemented" in ours.last_error
    assert "too old" in ours.error_text
