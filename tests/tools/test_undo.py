"""`history` and `revert`. `tests/client/undo/test_undo.py` tests what they stand on."""

import base64
import contextlib
import io
import json
import os
import pty
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from etcdctl_py.cli import run
from miniraft.cli.console import Console
from miniraft.client import Client, NoSpaceError, delete, prefix, put
from miniraft.client.connection import Connection
from miniraft.client.keyspace import TransactionResult
from tests.support.etcdctl import Running, run_ours, running
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import require
from tests.support.server_under_test import FAST_ELECTION, PROGRAMS, Tls, running_server
from tests.support.stored_objects import secret, stored
from tests.support.undo_page import reader_of_the_page
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


def start(directory, *flags, program="miniraft", tls=None):
    return running_server(directory, *FAST_ELECTION, *flags, program=PROGRAMS[program](), tls=tls)


class Operator:
    def __init__(self, address, client):
        self.address, self.client = address, client

    def run(self, *words, code=0):
        """Returns standard output and standard error."""
        done = run_ours("--endpoints", self.address, *words)
        assert done.code == code, done.error_text
        return done.out.decode(), done.error_text

    def values(self, start):
        return [pair.value for pair in self.client.get_range(prefix(start))]


@pytest.fixture(scope="module")
def operator(tmp_path_factory):
    with (
        start(tmp_path_factory.mktemp("member")) as address,
        Client(address, timeout=PATIENCE_SECONDS) as client,
    ):
        yield Operator(address, client)


def printed_command(text):
    return re.findall(r"^  (.*miniraft (?:history|revert) .*)$", text, re.MULTILINE)[-1]


def without_connection(line):
    _, command, endpoints, *words = line.split()
    assert endpoints.startswith("--endpoints=")
    return [command, *words]


def test_from_the_accident_back_to_the_keys(operator):
    client = operator.client
    lease = int(client.leases.grant(1000))
    r = client.put("app/mode", "fast").revision
    client.put("app/mode", "safe")
    client.put("app/\x1b[2J x", b"\xff")
    client.put("app/lock", "me", lease=lease)
    client.delete("app/mode")
    client.leases.revoke(lease)
    client.delete(prefix("app/"))
    client.put("app/new", "1")
    out, err = operator.run("history", "app/", "--prefix")
    assert [" ".join(line.split()) for line in out.splitlines()] == [
        "REVISION CHANGE VERSION KEY",
        f'{r} created 1 app/mode "fast"',
        f'{r + 1} changed 2 app/mode "safe"',
        rf'{r + 2} created 1 "app/\x1b[2J x" "\xff"',
        f'{r + 3} created 1 app/lock "me" lease {lease:016x}',
        f'{r + 4} deleted 2 app/mode was "safe"',
        f'{r + 5} deleted 1 app/lock was "me" lease {lease:016x}',
        rf'{r + 6} deleted 1 "app/\x1b[2J x" was "\xff"',
        f'{r + 7} created 1 app/new "1"',
    ]
    assert f"took 2 keys, at revisions {r + 4} to {r + 6}" in err
    words = without_connection(printed_command(err))
    assert words == ["revert", "app/", "--prefix", "--to-rev", str(r + 3), "--only-deleted"]

    out, err = operator.run(*words, code=1)
    assert '  + app/mode  "safe"\n' in out
    assert "2 to bring back, 0 to change, 0 to delete." in out
    assert "their lease has ended: app/lock" in err
    assert "add --yes" in err
    operator.run(*words, "--dry-run", "--yes")
    assert operator.values("app/") == [b"1"]
    assert "Reverted 2 keys." in operator.run(*words, "--yes")[0]
    assert operator.values("app/") == [b"\xff", b"safe", b"1"]
    assert "Nothing to do" in operator.run(*words)[0]


def test_keys_that_were_deleted_one_by_one_amid_other_writes(operator):
    client = operator.client
    client.put("series/meant", "1")
    meant = client.delete("series/meant").revision
    client.transaction(then=[put(f"series/route/{number}", "r") for number in range(20)])
    for number in range(20):
        client.delete(f"series/route/{number}")
        if number % 6 == 5:
            client.put("series/status", "busy")
    client.put("series/job", "short-lived")
    client.delete("series/job")
    err = operator.run("history", "series/", "--prefix")[1]
    assert f"Other deletions took 1 key, at revision {meant}." in err
    assert "amid other writes took 20 keys" in err
    assert "The last deletion took 1 key" in err
    operator.run(*without_connection(printed_command(err.partition("The last deletion")[0])), "--yes")
    assert operator.values("series/") == [b"r"] * 20 + [b"busy"]
    assert "amid other writes" not in operator.run("history", "series/", "--prefix")[1]


def test_a_long_plan_is_shortened_but_hides_no_kind_of_step(operator):
    past = operator.client.transaction(then=[put(f"long/{n:02}", "1") for n in range(23)]).revision
    operator.client.delete(prefix("long/"))
    operator.client.put("long/new", "2")
    words = ("revert", "long/", "--prefix", "--to-rev", str(past))
    ending = '  + long/19  "1"\n  + ... and 3 more; --dry-run lists all\n  - long/new  "2"\n'
    assert ending in operator.run(*words, code=1)[0]
    assert operator.run(*words, "--dry-run")[0].count("  + long/") == 23


def test_a_key_that_looks_like_a_url_with_a_password_is_unchanged_in_the_printed_commands(operator):
    key = "dsn/amqp://guest:guest@rabbit"
    operator.client.put(key, "1")
    operator.client.delete(key)
    revert = without_connection(printed_command(operator.run("history", key)[1]))
    undo = without_connection(printed_command(operator.run(*revert, "--yes")[1]))
    assert operator.values("dsn/") == [b"1"]
    operator.run(*undo, "--yes")
    assert operator.values("dsn/") == []


def test_an_undo_touches_only_what_the_revert_has_written(operator):
    client = operator.client
    for name in ("changed", "deleted", "overwritten", "untouched"):
        past = client.put(f"own/{name}", "old").revision
    client.transaction(then=[put("own/changed", "new"), delete("own/deleted"), delete("own/overwritten")])
    client.put("own/created", "new")
    _, err = operator.run("revert", "own/", "--prefix", "--to-rev", str(past), "--yes")
    for name in ("later", "overwritten", "untouched"):
        client.put(f"own/{name}", "foreign")
    _, err = operator.run(*without_connection(printed_command(err)), "--yes", code=1)
    assert "changed later: own/overwritten." in err
    assert {pair.key.decode(): pair.text for pair in client.get_range(prefix("own/"))} == {
        **dict.fromkeys(("own/changed", "own/created"), "new"),
        **dict.fromkeys(("own/later", "own/overwritten", "own/untouched"), "foreign"),
    }


def test_an_undo_covers_an_interrupted_write_but_not_those_in_between(operator, monkeypatch):
    client, perform = operator.client, Connection.perform
    for hundred in range(3):
        past = client.transaction(then=[put(f"parts/{hundred}{n:02}", "1") for n in range(100)]).revision
    before = client.delete(prefix("parts/")).revision

    async def interrupted(connection, operation, **options):
        result = await perform(connection, operation, **options)
        if "repeatable" in options and isinstance(result, TransactionResult) and result.revision > before:
            if result.revision > before + 1:
                raise KeyboardInterrupt
            client.put("parts/foreign", "2")
        return result

    console = Console(io.BytesIO(), io.BytesIO(), io.BytesIO(), {})
    with monkeypatch.context() as patch:
        patch.setattr(Connection, "perform", interrupted)
        with pytest.raises(KeyboardInterrupt):
            run(
                ["--endpoints", operator.address, "revert", "parts/", "--prefix", f"--to-rev={past}", "-y"],
                console,
            )
    undo = without_connection(printed_command(console.stderr.getvalue().decode()))
    assert undo[-2:] == ["--written-at", f"{before + 1},{before + 3}"]
    operator.run(*undo, "--yes")
    assert operator.values("parts/") == [b"2"]


@pytest.mark.parametrize("revisions", ["", "x", "5", "9-8", "7,"])
def test_written_at_needs_revisions_after_the_earlier_one(operator, revisions):
    _, err = operator.run("revert", "k", "--to-rev=5", f"--written-at={revisions}", code=128)
    assert "--written-at needs revisions" in err


def test_json(operator):
    r = operator.client.put(b"json/\xff", '{"a":1}').revision
    operator.client.put(b"json/\xff", '{"a":2}')
    out, err = operator.run("history", "json/", "--prefix", "--diff", "-w", "json")
    assert " ".join(without_connection(printed_command(err))) == "revert json/ --prefix --to-rev REVISION"
    found = json.loads(out)
    assert found["revision"] == r + 1
    assert found["changes"][1] == {
        "revision": r + 1,
        "change": "changed",
        "key": "anNvbi//",
        "key_text": "json/\ufffd",
        "create_revision": r,
        "version": 2,
        "lease": 0,
        "value": base64.b64encode(b'{"a":2}').decode(),
        "diff": ["- a: 1", "+ a: 2"],
    }
    words = ("revert", "json/", "--prefix", "--to-rev", str(r), "-w", "json")
    assert [step["action"] for step in json.loads(operator.run(*words, "--dry-run")[0])["steps"]] == [
        "change"
    ]
    found = json.loads(operator.run(*words, "--yes")[0])
    assert found["result"] == {"written": 1, "conflicts": [], "expired": [], "too_large": []}
    assert (
        without_connection(found["undo"])
        == f"revert json/ --prefix --to-rev {r + 1} --written-at {r + 2}".split()
    )
    assert json.loads(operator.run("history", "none", "-w", "json")[0])["changes"] == []


def test_a_namespace(operator):
    client, name = operator.client, "/registry/namespaces/shop"
    client.put(name, stored("Namespace", "", "shop"))
    client.put("/registry/secrets/shop/db", secret("hunter2"))
    client.put("/registry/services/specs/shop/web", b"k8s:enc:aescbc:v1:key1:\0")
    others = ["/registry/clusterroles/shop", "/registry/secrets/shop2/db"]
    past = client.transaction(then=[put(other, "1") for other in others]).revision
    client.put(name, stored("Namespace", "", "shop", is_terminating=True))
    client.transaction(then=[delete(prefix("/registry/s")), delete(others[0])])
    client.put(name, stored("Namespace", "", "shop", (3, 1), is_terminating=True))
    assert f"--namespace shop --to-rev {past}\n" in operator.run("history", "-n", "shop")[1]
    plan = ("revert", "-n", "shop", "--dry-run", "--to-rev")
    assert "Leave out --only-deleted" in operator.run(*plan, str(past), "--only-deleted")[1]
    client.delete(name)
    assert f"--to-rev {past} " in operator.run("history", name)[1]
    assert "leave out --rev" in operator.run("history", "-n", "shop", "--rev", str(past + 2))[1]
    assert "will be Terminating" in operator.run(*plan, str(past + 1))[1]

    for words in (("history", "-n", "shop", "--diff"), (*plan, str(past), "--diff")):
        out = operator.run(*words)[0]
        assert "Secret shop/db" in out
        assert "encrypted by aescbc" in out
        out += operator.run(*words, "-w", "json")[0]
        assert "hunter2" not in out
        assert base64.b64encode(secret("hunter2")).decode() not in out
        assert "hunter2" in operator.run(*words, "--show-secrets")[0]
    assert "Stop the controller managers" in operator.run(*plan, str(past))[1]
    assert "Reverted 3 keys." in operator.run("revert", "-n", "shop", "--to-rev", str(past), "-y")[0]
    assert [client.get(other) for other in others] == [None, None]


def test_the_roots_of_other_peoples_kubernetes(etcd):
    operator, client = Operator(etcd.endpoint, etcd.client), etcd.client
    shop = {
        "/kubernetes.io/namespaces/shop": stored("Namespace", "", "shop"),
        "/kubernetes.io/secrets/shop/db": secret("hunter2"),
        "/openshift.io/routes/shop/web": stored("Route", "shop", "web"),
        "/wardle/flunders/shop/one": stored("Flunder", "shop", "one"),
        "/locks/held/shop/a": "no object",
    }
    client.put("/kubernetes.io/namespaces/default", stored("Namespace", "", "default"))
    client.put("/wardle/flunders/default/two", stored("Flunder", "default", "two"))
    client.transaction(then=[put(name, value) for name, value in shop.items()])
    assert "  /openshift.io/routes/\n" in operator.run("du")[0]
    client.transaction(then=[delete(name) for name in shop])
    err = operator.run("history", "-n", "shop")[1]
    assert "under /kubernetes.io/, /openshift.io/, /wardle/." in err
    operator.run(*without_connection(printed_command(err)), "--yes")
    assert [client.get(name) is not None for name in shop] == [True] * 4 + [False]

    client.put("/tenant/registry/namespaces/shop", stored("Namespace", "", "shop"))
    assert "holds 2 Kubernetes clusters" in operator.run("history", "-n", "shop", code=128)[1]
    out, err = operator.run("history", "/tenant/registry", "-n", "shop")
    assert (len(out.splitlines()), "/wardle/ are left out" in err) == (2, True)


def test_after_a_compaction_it_says_where_to_look(operator):
    past = operator.client.put("cut/gone", "1").revision
    operator.client.compact(operator.client.delete("cut/gone").revision)
    out, err = operator.run("history", "cut/", "--prefix")
    assert "cut/gone  (its value is compacted)" in out
    assert f"compacted at revision {past + 1}" in err
    assert "--to-rev" not in err
    assert "miniraft open BACKUP --log COPY" in err
    err = operator.run("revert", "cut/gone", "--to-rev", str(past), code=1)[1]
    assert f"the oldest available is {past + 1}" in err
    assert "miniraft open BACKUP --log COPY" in err


def test_the_advice_on_compacted_values_comes_right_after_their_mention(operator):
    operator.client.compact(operator.client.put("later/gone", "1").revision)
    operator.client.delete("later/gone")
    done = run_ours("history", "later/gone", environment={"ETCDCTL_ENDPOINTS": operator.address})
    compacted, if_needed, on_variables, _, command = done.error_text.splitlines()[-5:]
    assert "older values are gone" in compacted
    assert if_needed.startswith("If you need those, follow")
    assert on_variables.startswith("The commands below need")
    assert command.startswith("  miniraft revert later/gone")


@pytest.mark.parametrize(
    ("line", "code", "said"),
    [
        ("history", 128, "needs one key"),
        ("history a -w table", 4, "Use simple or json"),
        ("history -n Shop/", 128, "not the name of a namespace"),
        ("history -n shop --prefix", 128, "Leave out --prefix"),
        ("history a --from-user ann", 128, "only for --from"),
        ("revert a", 128, "To find it: miniraft history"),
        ("revert a --to-rev 0 --from 127.0.0.1:{closed}", 128, "from 1 on"),
        ("revert a --to-rev 1 --from=", 128, "--from is empty"),
        ("revert a --to-rev 1 -w json", 128, "--dry-run or --yes"),
        ("revert a --to-rev 99999", 1, "there is no revision 99999"),
        ("revert a --from /", 128, "is a file or directory"),
        ("revert a --from 127.0.0.1:{closed}", 1, "To serve a backup: miniraft open"),
        ("revert a --from 127.0.0.1:{closed}", 1, "give its client URL with --from."),
    ],
)
def test_mistakes(operator, line, code, said):
    assert said in operator.run(*line.format(closed=free_port()).split(), code=code)[1]


def test_on_a_terminal_it_asks(operator, tmp_path):
    client = operator.client
    past = client.transaction(then=[put("ask/a", "old"), put("ask/b", "old")]).revision
    client.delete(prefix("ask/"))
    words = ("--endpoints", operator.address, "revert", "ask/", "--prefix", "--to-rev", str(past))
    for answer, said, expected in (
        (b"\n", b"nothing was changed", []),
        (b"y\n", b"Changed by someone else after the plan: ask/b", [b"old", b"theirs"]),
    ):
        keyboard, terminal = pty.openpty()
        with running(tmp_path, *words, stdin=terminal) as command:
            command.wait_for(b"[y/N]")
            if expected:
                client.put("ask/b", "theirs")
            os.write(keyboard, answer)
            assert command.process.wait(PATIENCE_SECONDS) == 1
        os.close(keyboard)
        os.close(terminal)
        assert said in command.err
        assert operator.values("ask/") == expected


@pytest.mark.slow
@pytest.mark.programs
@pytest.mark.parametrize(("program", "shell"), [("miniraft", "zsh"), ("etcd", "bash"), ("etcd-3.4", "zsh")])
def test_with_tls_and_a_user_who_may_use_only_a_prefix(tmp_path, ca, program, shell):
    """The printed revert is typed in another directory, where the relative path of a variable is wrong."""
    require(shutil.which(shell) is not None, shell, f"install {shell}")
    name = b"=it's $x\xff*/"
    issued = ca.issue("undo")
    shutil.copy(ca.cert_file, tmp_path / "my ca.crt")
    variables = {"ETCDCTL_CACERT": "my ca.crt", "ETCDCTL_USER": "ann:hunter2"}

    def typed(line, directory, variables, code=0):
        path = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
        options = {"cwd": directory, "env": path | variables, "timeout": PATIENCE_SECONDS, "text": True}
        done = subprocess.run([shell, "-c", line], input="hunter2\n", capture_output=True, **options)
        assert done.returncode == code, done.stderr
        assert "hunter2" not in done.stdout + done.stderr
        return done.stderr

    with (
        start(
            tmp_path / "live", "--bcrypt-cost=4", program=program, tls=Tls(issued.cert_file, issued.key_file)
        ) as live,
        start(tmp_path / "past") as past,
        Client(live, cacert=ca.cert_file, user="root", password="r", timeout=PATIENCE_SECONDS) as root,
        Client(past, timeout=PATIENCE_SECONDS) as backup,
    ):
        for user, password in (("root", "r"), ("ann", "hunter2")):
            root.auth.add_user(user, password)
            root.auth.add_role(user)
            root.auth.grant_role(user, user)
        root.auth.permit("ann", prefix(name), "READWRITE")
        root.auth.add_user("bob", "hunter2")
        root.auth.add_role("bob")
        root.auth.grant_role("bob", "bob")
        root.auth.permit("bob", prefix(name), "READ")
        root.auth.enable()
        for client in (root, backup):
            client.transaction(then=[put("forbidden", "1"), put(name + b"a", "1"), put(name + b"b", "1")])
            client.delete(name + b"a")
        root.compact(root.put("forbidden", "2").revision)

        history = rf"etcdctl-py --endpoints {live} history $'=it\'s $x\xff*/' --prefix"
        reader = variables | {"ETCDCTL_USER": "bob:hunter2"}
        assert "1 change of" in typed(history, tmp_path, reader)
        assert "permission denied" in typed(
            f"etcdctl-py --endpoints {live} history forbidden", tmp_path, reader, 1
        )
        revert = printed_command(typed(f"{history} --from {past}", tmp_path, reader))
        assert "permission denied" in typed(f"{revert} --yes", tmp_path / "past", reader, 1)
        revert = printed_command(typed(f"{history} --from {past}", tmp_path, variables))
        undo = printed_command(typed(f"{revert} --yes", tmp_path / "past", variables))
        assert root.get(name + b"a").text == "1"
        assert "ETCDCTL_" not in undo
        typed(f"{undo} --yes", tmp_path, variables)
        assert [pair.key for pair in root.get_range(prefix(name))] == [name + b"b"]


@pytest.mark.slow
@pytest.mark.programs
@pytest.mark.parametrize("program", ["miniraft", "etcd", "etcd-3.4"])
def test_the_page(tmp_path, program):
    with reader_of_the_page(tmp_path, program) as reader:
        client = reader.client
        client.put("/app/mode", "safe")
        reader.back_up()
        client.put("/app/token", "e3b0")
        client.delete(prefix("/app/"))
        client.put("/app/since", "stays")
        reader.compact()
        (tmp_path / "wal-copy").mkdir()  # left from an earlier accident
        with pytest.raises(AssertionError, match="mkdir: "):
            reader.follow("1.")
        (tmp_path / "wal-copy").rmdir()
        reader.follow("1.")
        assert "miniraft open" in reader.follow("2.")
        assert "The last deletion took 2 keys" in reader.follow("3.")
        shown = reader.follow("4.")
        assert "Reverted 2 keys." in shown
        assert [pair.text for pair in client.get_range(prefix("/app/"))] == ["safe", "stays", "e3b0"]
        assert "Reverted 2 keys." in reader.shell.run(f"{printed_command(shown)} --yes")[1]
        assert [pair.text for pair in client.get_range(prefix("/app/"))] == ["stays"]


@pytest.mark.parametrize(
    ("plain", "conclusion"),
    [(1, "The last deletion took 2 keys"), (0, "Keys with a lease were last deleted")],
)
def test_history_counts_deleted_keys_with_a_lease_and_leads_back_to_them(operator, plain, conclusion):
    client, folder = operator.client, f"leased{plain}/"
    client.put(f"{folder}a", "v", lease=int(client.leases.grant(1000)))
    if plain:
        client.put(f"{folder}b", "v")
    client.delete(prefix(folder))
    _, err = operator.run("history", folder, "--prefix")
    assert conclusion in err
    operator.run(*without_connection(printed_command(err)), "--yes")
    assert operator.values(folder) == [b"v"] * (1 + plain)


@pytest.mark.slow
@pytest.mark.parametrize("program", ["miniraft", "etcd"])
def test_the_advice_at_the_quota_brings_every_key_back(tmp_path, program):
    with (
        start(tmp_path, f"--quota-backend-bytes={16 << 20}", program=program) as address,
        Client(address, timeout=PATIENCE_SECONDS) as client,
    ):
        operator = Operator(address, client)
        values = [os.urandom(100_000) for _ in range(30)]
        past = [client.put(f"app/{number:02}", value).revision for number, value in enumerate(values)][-1]
        client.delete(prefix("app/"))
        with contextlib.suppress(NoSpaceError):
            for _ in range(1000):
                client.put("filler", os.urandom(500_000))
        until(client.maintenance.alarms, "the alarm")
        revert = ("revert", "app/", "--prefix", f"--to-rev={past}", "--yes")
        advice = operator.run(*revert, code=1)[1]
        saving, opening = re.findall(r": (?:etcdctl-py|miniraft) (.*)", advice)

        file, source = str(tmp_path / "history.db"), f"127.0.0.1:{free_port()}"
        operator.run(*saving.replace("FILE", file).split())
        client.compact(client.get_range("any").revision, physical=True)
        operator.run("defrag", "--command-timeout=30m")
        operator.run("alarm", "disarm")
        words = (*opening.replace("FILE", file).split(), f"--listen-client-urls=http://{source}")
        opened = Running(tmp_path, [sys.executable, "-m", "miniraft", *words])
        try:
            opened.wait_for(b"Serving read-only")
            operator.run(*revert, "--from", source)
        finally:
            opened.interrupt()
        assert operator.values("app/") == values
