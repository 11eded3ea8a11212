"""`miniraft cluster` as people run it: real members, TLS, from a script, a second terminal and tmux."""

import contextlib
import re
import shlex
import shutil
import socket
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from miniraft.local import layout as layouts
from tests.documentation.pages import recipe
from tests.learn.cluster.helpers import process_exists
from tests.support.free_ports import free_ports
from tests.support.local_cluster import ENVIRONMENT, Running, hello_of, miniraft, running, status
from tests.support.patience import PATIENCE_SECONDS
from tests.support.real_etcd import real_binary
from tests.support.requirements import require
from tests.support.terminal import Terminal
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


def test_three_members_lose_their_leader_and_come_back_with_their_data(tmp_path):
    port = free_ports(7)[0]
    base = str(port + 1)
    with running(tmp_path, "--nodes", "3", "--base-port", base) as cluster:
        first = re.search(r"leader=(n\d) term=(\d+)", cluster.wait_for("^ready "))
        leader, term = first[1], int(first[2])
        assert len(cluster.pids()) == 3
        if sys.platform == "linux":
            shown = [Path(f"/proc/{pid}/cmdline").read_text() for pid in cluster.pids()]
            assert [text.split()[:2] for text in shown] == [["miniraft", f"--name=n{n}"] for n in (1, 2, 3)]
        assert "https://127.0.0.1:" + base in cluster.lines[0]
        cluster.wait_for(rf"^web url=http://127.0.0.1:{port}/\?secret=[0-9a-f]{{32}}$")

        before = len(cluster.lines)
        assert f"{leader} killed: kill -9" in miniraft(tmp_path, "kill", leader).stdout
        line = cluster.wait_for(rf"^status alive=2/3 quorum=2 can-lose=0 leader=n\d term=(?!{term} )", before)
        assert f"leader={leader} " not in line
        cluster.wait_for(r"^event .* n\d +elected leader of term", before)
        shown = miniraft(tmp_path, "status").stdout
        assert "alive 2/3, quorum 2, can lose 0" in shown

        again = miniraft(tmp_path, "kill", leader, check=False)
        assert again.returncode == 1
        assert f"is not running (killed); restart {leader}" in again.stderr

        before = len(cluster.lines)
        assert re.fullmatch(rf"{leader} started: pid \d+\n", miniraft(tmp_path, "start").stdout)
        assert miniraft(tmp_path, "start", leader).stdout == "nothing to start\n"
        cluster.wait_for(r"^status alive=3/3 quorum=2 can-lose=1 leader=n\d", before)
        assert "ready to serve client requests" in miniraft(tmp_path, "logs", leader).stdout
        found = status(tmp_path)
        follower = next(m["name"] for m in found["members"] if m["name"] != found["leader"])

        before = len(cluster.lines)
        miniraft(tmp_path, "pause", follower)
        cluster.wait_for(rf"^status alive=2/3 .*{follower}:paused", before)
        miniraft(tmp_path, "resume", follower)
        cluster.wait_for(r"^status alive=3/3 ", before)

        assert cluster.stop() == 0
        assert cluster.lines[-1] == "stopped"
        assert not any(process_exists(member["pid"]) for member in found["members"])
    assert miniraft(tmp_path, "status", check=False).returncode == 1

    with running(tmp_path) as cluster:
        cluster.wait_for("^ready ")
        assert status(tmp_path)["term"] > term, "the same cluster, not a new one"
        second = miniraft(tmp_path, check=False)
        assert second.returncode == 1
        assert "is already running in cluster-data" in second.stderr
        assert cluster.stop() == 0


def shell(directory, script):
    """Runs lines of sh with the environment that the cluster prints; returns what they print."""
    result = subprocess.run(
        ["sh", "-ec", f'eval "$({shlex.quote(sys.executable)} -m miniraft cluster env)"\n{script}'],
        capture_output=True,
        text=True,
        timeout=120,
        cwd=directory,
        env=ENVIRONMENT,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@pytest.mark.slow
def test_a_snapshot_is_restored_for_all_members(tmp_path):
    base = free_ports(6)[0]
    with running(tmp_path, "--base-port", str(base), "--no-web") as cluster:
        cluster.wait_for("^ready ")
        etcdctl = f"{shlex.quote(sys.executable)} -m etcdctl_py"
        endpoint = f"ETCDCTL_ENDPOINTS=https://127.0.0.1:{base}"
        shell(tmp_path, f"{etcdctl} put a 1; {endpoint} {etcdctl} snapshot save b.db; {etcdctl} put a 2")
        refused = miniraft(tmp_path, "restore", "cluster-data/n1.log", check=False)
        assert "nothing was changed" in refused.stderr
        assert shell(tmp_path, f"{etcdctl} get a") == "a\n2\n"

        words = recipe("recovery.md", "miniraft cluster restore").replace("backup.db", "b.db").split()
        output = miniraft(tmp_path, *words[2:]).stdout
        assert "etcdutl-py snapshot restore b.db --name=n3 --data-dir=cluster-data/n3.restored" in output
        assert "cluster-data/n3\nminiraft cluster start\nn" in output, "the start follows the last `mv`"
        assert "a much higher revision and term" in output
        for number in range(3):
            member = f"ETCDCTL_ENDPOINTS=https://127.0.0.1:{base + 2 * number}"
            assert shell(tmp_path, f"{member} {etcdctl} get a") == "a\n1\n"
        assert old_data_dirs(tmp_path) == ["n1.old", "n2.old", "n3.old"]

        leader = status(tmp_path)["leader"]
        assert miniraft(tmp_path, "kill", "leader").stdout.startswith(f"{leader} killed")
        assert len(miniraft(tmp_path, "stop", "all").stdout.splitlines()) == 2
        assert cluster.stop() == 0
    in_the_way = tmp_path / "cluster-data" / "n2.restored"
    in_the_way.touch()
    assert "nothing was changed" in miniraft(tmp_path, "restore", "b.db", check=False).stderr
    assert list(in_the_way.parent.glob("*.restored")) == [in_the_way], "no copy for n1 is left behind"
    in_the_way.unlink()
    in_the_way = in_the_way.with_suffix(".old2")
    in_the_way.symlink_to("nowhere")  # lets a rename fail after those for n1
    assert "They keep what they had" in miniraft(tmp_path, "restore", "b.db", check=False).stderr
    in_the_way.unlink()
    assert old_data_dirs(tmp_path) == ["n1.old", "n2.old", "n3.old"]
    assert miniraft(tmp_path, "restore", "b.db").stdout.endswith(
        "restored; to start the cluster with the restored data: miniraft cluster\n"
    )
    assert old_data_dirs(tmp_path) == [f"n{number}.old{again}" for number in (1, 2, 3) for again in ("", "2")]


def old_data_dirs(directory):
    """The members' data from before restores."""
    return sorted(path.name for path in (directory / "cluster-data").glob("*.old*"))


@pytest.mark.slow
def test_the_view_keeps_working_with_authentication_enabled(tmp_path):
    with running(tmp_path, "--base-port", str(free_ports(3)[0] + 1), "--nodes", "1", "--no-keys") as cluster:
        cluster.wait_for("^ready ")
        assert hello_of(cluster.wait_for("^web url=").removeprefix("web url="))["keys"] is False
        etcdctl = f"{shlex.quote(sys.executable)} -m etcdctl_py"
        shell(tmp_path, f"{etcdctl} user add root:secret; {etcdctl} auth enable")
        before = len(cluster.lines)
        miniraft(tmp_path, "restart", "n1")
        cluster.wait_for("^status alive=1/1 .* leader=n1", before)
        assert cluster.stop() == 0


@pytest.mark.slow
def test_without_tls_and_its_environment(tmp_path):
    base = free_ports(2)[0]
    with running(
        tmp_path, "--nodes", "1", "--base-port", str(base), "--no-tls", "--data-dir", "d", "--no-web"
    ) as cluster:
        cluster.wait_for("^ready leader=n1 ")
        assert not any(line.startswith("web ") for line in cluster.lines)
        own, tools = str(Path(sys.executable).parent), tmp_path / "d/.bin"
        result = miniraft(tmp_path, "env", "--data-dir", "d", PATH=own)
        assert result.stderr == ""
        assert result.stdout.splitlines() == [
            f'export PATH="$PATH":{tools}',
            f"export MINIRAFT_CLUSTER={tmp_path / 'd'}",
            "unset ETCDCTL_CACERT ETCDCTL_CERT ETCDCTL_KEY",
            f"export ETCDCTL_ENDPOINTS=http://127.0.0.1:{base}",
        ]
        typed = f"{result.stdout}ETCDCTL_API=3 etcdctl --command-timeout=10m put a b"
        assert subprocess.check_output(["/bin/sh", "-c", typed], env={"PATH": own}) == b"OK\n"
        installed = shutil.copytree(tools, tmp_path / "installed")
        assert "PATH" not in miniraft(tmp_path, "env", "--data-dir", "d", PATH=f"{own}:{installed}").stdout
        assert miniraft(tmp_path, "--data-dir", "d", "status").stdout.endswith("quorum 1, can lose 0\n")
        pid = cluster.pids()[0]
        cluster.process.kill()
        cluster.process.wait()
    if sys.platform == "linux":
        until(lambda: not process_exists(pid), "a member outlived its cluster")
    message = miniraft(tmp_path, "--data-dir", "d", "--nodes", "3", check=False).stderr
    assert "holds a cluster of 1 members" in message
    assert "--fresh" in message
    refused = miniraft(tmp_path, "--data-dir", "d", "--fresh", check=False)
    assert "to confirm that, add --yes" in refused.stderr
    assert (tmp_path / "d" / "n1" / "member").exists()
    (tmp_path / "d" / "n1" / "keep").touch()
    port = free_ports(3)[0]
    words = ["--nodes", "1", "--no-tls", "--base-port", str(port + 1)]
    with (
        socket.create_server(("127.0.0.1", port)),
        running(tmp_path, "--data-dir", "d", "--fresh", "--yes", *words) as cluster,
    ):
        cluster.wait_for(rf"^web url=http://127.0.0.1:(?!{port}/)\d+/")
        cluster.wait_for("^ready ")
        assert not (tmp_path / "d" / "n1" / "keep").exists()
        assert cluster.stop() == 0


@pytest.mark.slow
def test_changing_the_size_requires_confirmation(tmp_path):
    base = str(free_ports(7)[0])
    command = [sys.executable, "-m", "miniraft", "cluster", "--nodes", "3", "--no-web", "--base-port", base]
    environment = ENVIRONMENT | {"TERM": "xterm"}
    with running(tmp_path, "--nodes", "1", "--no-tls", "--no-web", "--base-port", base) as cluster:
        cluster.wait_for("^ready ")
        with Terminal(*command, environment=environment, directory=tmp_path) as terminal:
            terminal.expect("is already running in cluster-data", PATIENCE_SECONDS)
            assert terminal.finish(PATIENCE_SECONDS) == 1
        assert cluster.stop() == 0
    for answer, code in (("no", 1), ("delete", 0)):
        with Terminal(*command, environment=environment, directory=tmp_path) as terminal:
            terminal.expect("holds a cluster of 1 members")
            terminal.expect("Type 'delete' to confirm: ", PATIENCE_SECONDS)
            terminal.type(answer)
            terminal.expect("nothing was deleted" if code else "alive 3/3", PATIENCE_SECONDS)
            terminal.press(b"q")
            assert terminal.finish(PATIENCE_SECONDS) == code
            assert ("Its data is kept in cluster-data for the next start" in terminal.text) is not bool(code)
            assert ("To start it again: miniraft cluster" in terminal.text) is not bool(code)
        assert (tmp_path / "cluster-data" / "n3").exists() is not bool(code)


@pytest.mark.slow
def test_members_that_cannot_run_end_the_cluster_with_their_reason(tmp_path):
    base = free_ports(3)[0] + 1  # the web UI takes the port below
    (tmp_path / "d").mkdir()
    with running(
        tmp_path, "--nodes", "1", "--no-tls", "--base-port", str(base), "--data-dir", "d"
    ) as cluster:
        cluster.wait_for("^ready ")
        assert cluster.stop() == 0
    (tmp_path / "d" / "n1" / "member" / "format").write_text("something else\n")
    cluster = Running(tmp_path, "--data-dir", "d")
    assert cluster.process.wait(PATIENCE_SECONDS) == 1
    assert any("all members have exited" in line for line in cluster.lines)
    assert any("something else" in line for line in cluster.lines), cluster.lines
    assert "start the cluster again: miniraft cluster --data-dir " in cluster.lines[-2]
    assert "delete it: --fresh" in cluster.lines[-1]


def test_a_failed_restart_reports_the_reason(tmp_path):
    base = str(free_ports(2)[0])
    with running(tmp_path, "--nodes", "1", "--no-tls", "--no-web", "--base-port", base) as cluster:
        cluster.wait_for("^ready ")
        (tmp_path / "cluster-data" / "n1" / "member" / "format").write_text("something else\n")
        result = miniraft(tmp_path, "restart", "all", check=False)
        assert result.stdout.startswith("nothing to restart")
        result = miniraft(tmp_path, "restart", "n1", check=False)
        assert result.returncode == 1
        assert re.match("miniraft cluster: n1 exited 1 immediately: .*something else.*n1.log", result.stderr)
        assert cluster.process.wait(PATIENCE_SECONDS) == 1, "the cluster exits with its last member"


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["--nodes", "9"], "must be from 1 to 7"),
        (["status"], "no cluster runs in cluster-data; start one with: miniraft cluster"),
        (["kill", "n1"], "no cluster runs in cluster-data"),
        (["env"], "there is no cluster in cluster-data"),
        (["logs", "n1"], "there is no cluster in cluster-data"),
    ],
)
def test_usage_errors_say_what_to_type(tmp_path, words, message):
    result = miniraft(tmp_path, *words, check=False)
    assert result.returncode == 1
    assert message in result.stderr


@pytest.mark.parametrize("words", [["kill", "leader"], ["env"]])
def test_under_compose_it_advises_no_second_cluster(tmp_path, words):
    result = miniraft(tmp_path, *words, check=False, MINIRAFT_COMPOSE_DIR="/cluster")
    assert result.returncode == 1
    assert "docker compose kill n1" in result.stderr
    assert "start one" not in result.stderr


def test_the_directory_from_the_environment_is_shown_as_a_relative_path(tmp_path):
    result = miniraft(tmp_path, "status", check=False, MINIRAFT_CLUSTER=str(tmp_path / "mine"))
    assert "no cluster runs in mine; start one with: miniraft cluster --data-dir mine\n" in result.stderr
    assert result.stderr.endswith("To use cluster-data instead: unset MINIRAFT_CLUSTER\n")


def test_a_stopped_cluster_in_the_environment_is_never_taken_silently(tmp_path):
    for name, port in (("old", 1000), ("cluster-data", 2000)):
        (tmp_path / name).mkdir()
        layouts.save(layouts.plan(tmp_path / name, 1, port, tls=False))
    (tmp_path / "old" / "n1.log").touch()
    in_old_shell = partial(miniraft, tmp_path, check=False, MINIRAFT_CLUSTER=str(tmp_path / "old"))
    assert "$MINIRAFT_CLUSTER names old" in in_old_shell("--nodes=9").stderr, "before it starts"
    with socket.socket(socket.AF_UNIX) as control, contextlib.chdir(tmp_path):  # as of a running cluster
        control.bind("control.sock")
        control.listen()
        (tmp_path / "cluster-data" / "control").write_text("control.sock")
        result = in_old_shell("env")
        assert result.stdout.endswith(":2000\n")
        assert result.stderr == "miniraft cluster: using cluster-data, as no cluster runs in old\n"
        result = in_old_shell("--data-dir=old", "env")
        assert (result.stdout[-6:], "old is not running" in result.stderr) == (":1000\n", True)
        for words, code in (("logs n1", 0), ("kill n1", 1), ("restore backup.db", 1)):
            result = in_old_shell(*words.split())
            assert result.returncode == code
            assert result.stderr.endswith('which is running: eval "$(miniraft cluster env)"\n')


def test_a_port_in_use_and_an_unrelated_directory_are_reported(tmp_path):
    base = free_ports(2)[0]
    with socket.create_server(("127.0.0.1", base)):
        result = miniraft(tmp_path, "--nodes", "1", "--base-port", str(base), check=False)
    assert result.returncode == 1
    assert f"port {base} of n1 cannot be used" in result.stderr
    assert "make cluster ARGS='--base-port 12379'\n" in result.stderr
    (tmp_path / "mine").mkdir()
    (tmp_path / "mine" / "letter.txt").write_text("dear")
    result = miniraft(tmp_path, "--data-dir", "mine", "--fresh", "--yes", check=False)
    assert "contains files that are not a cluster's" in result.stderr
    assert (tmp_path / "mine" / "letter.txt").read_text() == "dear"


def test_the_hint_for_a_port_in_use_does_not_delete_existing_data(tmp_path):
    port = free_ports(2)[0]
    layout = layouts.plan(tmp_path / "cluster-data", 1, port, tls=False)
    layout.directory.mkdir()
    layouts.save(layout)
    with socket.create_server(("127.0.0.1", port)):
        result = miniraft(tmp_path, check=False)
    assert "make cluster ARGS='--base-port 12379 --data-dir cluster-data-2'\n" in result.stderr


@pytest.mark.programs
def test_etcdctl_connects_with_the_printed_environment(tmp_path):
    etcdctl = real_binary("etcdctl")
    with running(tmp_path, "--base-port", str(free_ports(7)[0] + 1)) as cluster:
        cluster.wait_for("^ready ")
        output = shell(tmp_path, f"{etcdctl} put greeting hello && {etcdctl} get greeting")
        assert output.splitlines() == ["OK", "greeting", "hello"]
        assert cluster.stop() == 0


class Tmux:
    """A terminal of a given size that a program runs in."""

    def __init__(self, directory):
        self.socket = directory / "tmux"

    def run(self, *words):
        result = subprocess.run(
            ["tmux", "-S", str(self.socket), *words],
            capture_output=True,
            text=True,
            timeout=PATIENCE_SECONDS,
            env=ENVIRONMENT,
        )
        assert result.returncode == 0, result.stderr
        return result.stdout

    def screen(self):
        return self.run("capture-pane", "-p")

    def wait_for(self, pattern):
        return until(lambda: re.search(pattern, self.screen()), lambda: f"no {pattern!r} in\n{self.screen()}")


@pytest.mark.programs
def test_the_live_view_in_a_terminal(tmp_path):
    require(shutil.which("tmux") is not None, "tmux", "install it with: apt-get install tmux")
    tmux = Tmux(tmp_path)
    base = free_ports(7)[0] + 1
    (tmp_path / ".venv").symlink_to(sys.prefix)
    command = f".venv/bin/miniraft cluster --base-port {base}; echo ended with $?; sleep 60"
    tmux.run("new-session", "-d", "-x", "130", "-y", "36", "-c", str(tmp_path), command)
    try:
        found = tmux.wait_for(r"n(\d) leads in term (\d+); alive 3/3, quorum 2, can lose 1")
        leader, term = found[1], found[2]
        assert "k kill -9" in tmux.screen(), "the keys are on the screen"
        assert 'in another terminal: eval "$(.venv/bin/miniraft cluster env)"' in tmux.screen()
        tmux.wait_for(r"web UI: http://127\.0\.0\.1:\d+/\?secret=[0-9a-f]{32}")
        tmux.run("send-keys", "k")
        tmux.wait_for("> k  kill which member")
        tmux.run("send-keys", leader)
        tmux.wait_for(rf"n{leader} killed: kill -9 \d+")
        tmux.wait_for(rf"n[^{leader}] leads in term (?!{term};)\d+; alive 2/3, quorum 2, can lose 0")
        tmux.wait_for(r"elected leader of term \d")
        tmux.run("send-keys", f"r{leader}")
        tmux.wait_for("alive 3/3")
        tmux.run("send-keys", f"pause n{leader}", "Enter")
        tmux.wait_for(rf"n{leader} +paused")
        tmux.run("send-keys", f"c{leader}")
        tmux.wait_for("alive 3/3")
        commands = "for C in status add; do .venv/bin/miniraft cluster $C; done; echo added; sleep 60"
        tmux.run("new-window", "-c", str(tmp_path), f"stty columns 80; {commands}")
        tmux.wait_for("(?m)^added")
        printed = tmux.screen()
        assert re.search(r"(?m)client URL$", printed), "the pid does not fit"
        assert re.search(r"(?m)^miniraft --name=n4 .*\\\n  --", printed), "it continues between flags"
        tmux.run("kill-window")
        tmux.run("resize-window", "-x", "70", "-y", "20")
        tmux.wait_for(r"(?m)^> ")
        tmux.run("send-keys", "q")
        tmux.wait_for("ended with 0")
    finally:
        tmux.run("kill-server")
