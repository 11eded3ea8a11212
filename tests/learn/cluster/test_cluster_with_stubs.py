"""Process control and the plain view, with stub members: fast, and without a real election."""

import asyncio
import contextlib
import io
import os
import re
import shlex
import signal
import socket
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from miniraft.learn.cluster.command import command
from miniraft.learn.cluster.control import ask, control_server
from miniraft.learn.cluster.run import Options, locked, prepare
from miniraft.learn.cluster.supervisor import Supervisor
from miniraft.local.cluster import LocalCluster
from miniraft.local.fork_server import ForkServer
from miniraft.local.layout import plan
from miniraft.local.state import ClusterError
from miniraft.view.model.state import ClusterView, MemberView
from miniraft.view.terminal.plain import PlainOutput, status_line
from tests.learn.cluster.helpers import STUBS, async_test, process_exists
from tests.support.free_ports import free_ports
from tests.support.processes import fork_server
from tests.support.waiting import eventually


@contextlib.asynccontextmanager
async def cluster(directory, nodes=3, tls=False, forks=None):
    layout = prepare(Options(directory, nodes, free_ports(2 * nodes)[0], tls))
    supervisor = Supervisor(LocalCluster(layout, forks or fork_server(), STUBS))
    await supervisor.start()
    try:
        yield supervisor
    finally:
        await supervisor.shut_down()


def leader(supervisor):
    found = supervisor.source.view().leader
    return found.name if found else None


def all_alive(supervisor):
    return supervisor.source.view().alive == len(supervisor.cluster.layout.members)


@pytest.fixture
def directory(tmp_path):
    path = tmp_path / "cluster"
    path.mkdir()
    return path


@pytest.mark.real_time
@async_test
async def test_a_killed_leader_is_replaced_and_comes_back(directory):
    async with cluster(directory) as supervisor:
        await eventually(lambda: all_alive(supervisor) and leader(supervisor) == "n1", "n1 leads")
        pid = supervisor.cluster.processes["n1"].pid
        assert await supervisor.execute("kill", "1") == f"n1 killed: kill -9 {pid}"
        assert not process_exists(pid)
        await eventually(lambda: leader(supervisor) == "n2", "n2 leads after n1 was killed")
        view = supervisor.source.view()
        assert (view.alive, view.quorum, view.can_lose) == (2, 2, 0)
        assert view.members[0].state == "killed"
        await supervisor.execute("restart", "n1")
        await eventually(lambda: all_alive(supervisor), "n1 is back")
        told = ("n2", "elected")
        await eventually(
            lambda: told in [(event.member, event.text[:7]) for event in supervisor.source.view().events],
            "told",
        )


@pytest.mark.real_time
@async_test
async def test_pause_resume_and_stop_with_tls(directory):
    async with cluster(directory, tls=True) as supervisor:
        await eventually(lambda: all_alive(supervisor), "all alive")
        await supervisor.execute("pause", "n3")
        await eventually(lambda: supervisor.source.view().alive == 2, "a paused member is not alive")
        assert supervisor.source.view().members[2].state == "paused"
        with pytest.raises(ClusterError, match="already paused; resume n3"):
            await supervisor.execute("pause", "n3")
        await supervisor.execute("resume", "n3")
        await eventually(lambda: all_alive(supervisor), "the resumed member answers")
        await supervisor.execute("restart", "n2")
        n2 = supervisor.source.view().members[1]  # the new process may have answered already
        assert n2.answer is None or n2.asked_at >= n2.started_at, "the old process's status is discarded"
        await eventually(lambda: all_alive(supervisor), "the restarted member answers")
        with pytest.raises(ClusterError, match="not paused"):
            await supervisor.execute("resume", "n3")
        await supervisor.execute("stop", "n3")
        assert supervisor.source.view().members[2].state == "stopped"
        with pytest.raises(ClusterError, match=r"is not running .stopped.; restart n3"):
            await supervisor.execute("kill", "n3")
        with pytest.raises(ClusterError, match="no member 'n9'; use one of n1, n2, n3"):
            await supervisor.execute("kill", "n9")
        with pytest.raises(ClusterError, match="use one of kill, stop"):
            await supervisor.execute("explode", "n1")


@pytest.mark.real_time
@async_test
async def test_restarting_all_brings_back_those_that_are_down(directory):
    async with cluster(directory) as supervisor:
        await eventually(lambda: all_alive(supervisor), "all alive")
        output = await supervisor.execute("restart", "all")
        assert output.startswith("nothing to restart: all members are running")
        await supervisor.execute("kill", "n1")
        await supervisor.execute("pause", "n2")
        healthy = supervisor.cluster.processes["n3"].pid
        output = await supervisor.execute("restart", "all")
        assert [line[:10] for line in sorted(output.splitlines())] == ["n1 started", "n2 started"]
        assert supervisor.cluster.processes["n3"].pid == healthy
        await eventually(lambda: all_alive(supervisor), "all are back")


@pytest.mark.real_time
@async_test
async def test_a_member_that_cannot_start_is_not_reported_as_started(directory):
    async with cluster(directory) as supervisor, control_server(supervisor):
        await eventually(lambda: all_alive(supervisor), "all alive")
        await supervisor.execute("kill", "n1")
        await supervisor.execute("kill", "n2")
        with socket.create_server(("127.0.0.1", supervisor.cluster.layout.members[0].peer_port)):
            with pytest.raises(
                ClusterError, match=r"n1 exited 1 immediately: .*address already in use.*n1\.log"
            ):
                await supervisor.execute("restart", "n1")
            with pytest.raises(ClusterError) as raised:
                await asyncio.to_thread(ask, directory, "restart", "all")
        n1, n2 = sorted(str(raised.value).splitlines())
        assert n1.startswith("n1 exited 1 immediately: ")
        assert n2.startswith("n2 started: pid ")
        assert (await supervisor.execute("restart", "n1")).startswith("n1 started: pid ")


@pytest.mark.real_time
@async_test
async def test_shutting_down_ends_paused_members_too(directory):
    async with cluster(directory) as supervisor:
        pids = [process.pid for process in supervisor.cluster.processes.values()]
        await supervisor.execute("pause", "n2")
    assert not any(process_exists(pid) for pid in pids)
    assert {process.state for process in supervisor.cluster.processes.values()} == {"stopped"}


@pytest.mark.real_time
@async_test
async def test_a_member_that_exits_is_distinguished_from_a_stopped_one(directory):
    async with cluster(directory, nodes=1) as supervisor:
        await eventually(lambda: all_alive(supervisor), "alive")
        os.kill(supervisor.cluster.processes["n1"].pid, signal.SIGABRT)
        await eventually(lambda: supervisor.all_exited, "the exit is noticed")
        assert supervisor.source.view().members[0].state == "exited -6"
        assert supervisor.has_failed


async def advice_after(supervisor, name, number):
    """Sends a signal to a member from outside, and returns what the cluster says of its exit."""

    def said():
        events = supervisor.source.view().events
        return [event.text for event in events if event.member == name and event.text.startswith("exited")]

    os.kill(supervisor.cluster.processes[name].pid, number)
    await eventually(said, "the exit is told")
    return said()[0]


@pytest.mark.real_time
@async_test
async def test_members_that_were_stopped_from_outside_are_started_as_advised(directory):
    async with cluster(directory) as supervisor, control_server(supervisor):
        await eventually(lambda: all_alive(supervisor), "all alive")
        crashed = await advice_after(supervisor, "n1", signal.SIGABRT)
        assert crashed.index("cluster start n1") < crashed.index("cluster replace n1")
        stopped = [
            await advice_after(supervisor, "n2", signal.SIGTERM),
            await advice_after(supervisor, "n3", signal.SIGKILL),
        ]
        assert not supervisor.has_failed, "the cluster keeps running, as after `stop all`"
        for advice in stopped:
            assert "replace" not in advice
            words = shlex.split(advice.partition("miniraft cluster ")[2])
            (directory / words[1]).mkdir()  # a stub stores nothing, and a start without data awaits a leader
            result = await asyncio.to_thread(CliRunner().invoke, command, words)
            assert " started: pid " in result.output
        await eventually(lambda: supervisor.source.view().alive == 2, "both are back")
        with pytest.raises(ClusterError, match="only has to be started: miniraft cluster start n1"):
            await supervisor.execute("add", "n1")


@pytest.mark.real_time
@async_test
async def test_another_terminal_can_query_and_control_the_cluster(directory):
    async with cluster(directory) as supervisor, control_server(supervisor):
        await eventually(lambda: all_alive(supervisor) and leader(supervisor) == "n1", "all alive, n1 leads")
        found = (await asyncio.to_thread(ask, directory, "status"))["status"]
        assert [member["name"] for member in found["members"]] == ["n1", "n2", "n3"]
        assert found["leader"] == "n1"
        assert found["can_lose"] == 1
        reply = await asyncio.to_thread(ask, directory, "stop", "n2")
        assert reply["message"].startswith("n2 stopped: kill -TERM ")
        with pytest.raises(ClusterError, match="no member 'nope'"):
            await asyncio.to_thread(ask, directory, "kill", "nope")
        with pytest.raises(ClusterError, match="no command 'dance'"):
            await asyncio.to_thread(ask, directory, "dance", "n1")
        path = (directory / "control").read_text()
        reader, writer = await asyncio.open_unix_connection(path)
        writer.write(b"[1, 2]\n")
        assert b"unknown request" in await reader.readline()
        writer.close()
    assert not await asyncio.to_thread(Path(path).exists)


def test_another_users_cluster_is_reported_as_such(directory, monkeypatch):
    def refuse(_path, **_):
        raise PermissionError

    monkeypatch.setattr(Path, "read_text", refuse)
    with pytest.raises(ClusterError, match="belongs to another user"):
        ask(directory, "status")


@pytest.mark.parametrize("word", ["unpause", "continue"])
def test_other_words_for_resume_lead_to_it(word):
    result = CliRunner().invoke(command, [word, "n1"])
    assert result.exit_code == 2
    assert "Did you mean 'resume'?" in result.output


@pytest.mark.real_time
@async_test
async def test_the_name_leader_resolves_to_the_new_leader_after_a_kill(directory):
    async with cluster(directory) as supervisor, control_server(supervisor):
        await eventually(lambda: all_alive(supervisor) and leader(supervisor) == "n1", "n1 leads")
        await supervisor.execute("kill", "leader")
        words = ["env", "leader", "--data-dir", str(directory)]
        result = await asyncio.to_thread(CliRunner().invoke, command, words)
        assert result.exit_code == 0, result.output
        assert f"ETCDCTL_ENDPOINTS={supervisor.source.view().leader.client_url}\n" in result.output
        await supervisor.execute("restart", "n1")
        killed = [(await supervisor.execute("kill", "leader")).partition(" ")[0] for _ in range(2)]
        assert len({*killed}) == 2, "the second kill must hit the newly elected leader"
        with pytest.raises(ClusterError, match=r"there is no leader \(alive 1/3, quorum 2, quorum lost"):
            await supervisor.execute("kill", "leader")


@pytest.mark.real_time
@async_test
async def test_the_control_socket_works_in_a_directory_with_a_long_name(tmp_path):
    directory = tmp_path / ("long" * 30)
    directory.mkdir()
    async with cluster(directory, nodes=1) as supervisor, control_server(supervisor):
        assert (await asyncio.to_thread(ask, directory, "status"))["status"]["quorum"] == 1


@pytest.mark.real_time
@async_test
async def test_plain_lines_can_be_parsed(directory):
    written = io.StringIO()
    async with cluster(directory) as supervisor:
        output = PlainOutput(supervisor.source, stream=written)
        supervisor.source.observers.append(output.changed)
        with output.shown():
            await eventually(lambda: "\nready " in written.getvalue(), "ready")
            await supervisor.execute("kill", "n1")
            await eventually(
                lambda: "leader=n2 " in written.getvalue().partition("killed: kill")[2], "n2 leads"
            )
        lines = written.getvalue().splitlines()  # without the lines that shutdown adds
    members = [line for line in lines if line.startswith("member ")]
    assert len(members) == 3
    fields = dict(word.split("=", 1) for word in members[0].split()[1:])
    assert fields["name"] == "n1"
    assert int(fields["pid"]) > 0
    assert fields["client"].startswith("http://127.0.0.1:")
    (ready,) = [line for line in lines if line.startswith("ready ")]
    assert re.fullmatch(r"ready leader=n1 term=[23]", ready), "term 3 if n2 was up before n1"
    statuses = [line for line in lines if line.startswith("status ")]
    last = dict(word.split("=", 1) for word in statuses[-1].split()[1:])
    assert last["members"].startswith("n1:killed,n2:leader,n3:")
    assert (last["quorum"], last["can-lose"], last["alive"]) == ("2", "0", "2/3")
    assert statuses == list(dict.fromkeys(statuses)), "a status line comes only when something changed"
    assert any(line.startswith("event ") and "n1   killed: kill -9" in line for line in lines)


@pytest.mark.real_time
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux ends a child with its parent")
@async_test
async def test_no_member_outlives_a_cluster_that_was_killed(directory):
    async with cluster(directory, nodes=1) as supervisor:
        flags = supervisor.cluster.layout.member_flags(supervisor.cluster.layout.members[0])
        script = (
            "import sys, time\n"
            "from miniraft.local.fork_server import ForkServer\n"
            "print(ForkServer().start(sys.argv[2:], sys.argv[1]), flush=True)\n"
            "time.sleep(60)\n"
        )
        await supervisor.execute("stop", "n1")
        (directory / "x.log").touch()
        parent = await asyncio.create_subprocess_exec(
            *(sys.executable, "-c", script, str(directory / "x.log"), *STUBS, *flags),
            stdout=asyncio.subprocess.PIPE,
        )
        child = int(await parent.stdout.readline())
        await eventually(lambda: "ready to serve" in (directory / "x.log").read_text(), "the child runs")
        parent.kill()
        await parent.wait()
        await eventually(lambda: not process_exists(child), "the child ends with its parent")


async def scenario_fork_server(directory, forks):
    async with cluster(directory, nodes=2, forks=forks) as supervisor:
        await eventually(lambda: all_alive(supervisor), "both are up")
        first, second = supervisor.cluster.processes.values()
        group = os.getpgid(first.pid)  # the fork server leads it
        os.killpg(group, signal.SIGTERM)
        await eventually(lambda: supervisor.all_exited, "the members have ended")
        assert {first.state_text, second.state_text} == {f"exited {-signal.SIGTERM}"}

        log = supervisor.cluster.layout.log_file(supervisor.cluster.layout.members[0])
        log.unlink()
        log.mkdir()
        with pytest.raises(ClusterError, match=f"Is a directory: '{log}'"):
            await supervisor.execute("restart", "n1")
        await supervisor.execute("restart", "n2")
        await eventually(lambda: supervisor.source.view().alive == 1, "n2 is up")

        os.kill(group, signal.SIGKILL)
        await eventually(lambda: supervisor.all_exited, "n2 has ended")
        await eventually(lambda: supervisor.has_failed, "nothing can be started any more")
        with pytest.raises(ClusterError, match="restart the cluster"):
            await supervisor.execute("restart", "n2")


@pytest.mark.slow
def test_the_fork_server_survives_sigterm_and_its_death_is_reported(directory):
    with contextlib.closing(ForkServer()) as forks:
        asyncio.run(scenario_fork_server(directory, forks))


def test_the_layout_is_kept_and_not_changed_by_accident(directory):
    first = prepare(Options(directory, 3, 21000, False))
    assert prepare(Options(directory)) == first
    assert prepare(Options(directory, 3, 21000, False)) == first
    with pytest.raises(
        ClusterError, match="holds a cluster of 3 members on ports 21000, 21002, 21004, without TLS"
    ):
        prepare(Options(directory, 5))
    with pytest.raises(ClusterError, match="add --fresh"):
        prepare(Options(directory, tls=True))
    ports = '{"tls": false, "members": [{"name": "n1", "client_port": 99999, "peer_port": 1}]}'
    for content in ("{", '{"tls": false, "members": []}', ports):
        (directory / "cluster.json").write_text(content)
        with pytest.raises(ClusterError, match="damaged"):
            prepare(Options(directory))


def test_a_failed_start_does_not_block_the_next_one(directory, monkeypatch):
    with pytest.raises(ClusterError, match="--web-port 99999: that is no port"):
        prepare(Options(directory, 3, 21000, False, web_port=99999))
    (directory / ".cluster.json").touch()  # the disk was full
    with locked(directory):
        prepare(Options(directory, 3, 21000, False))
    monkeypatch.setattr("miniraft.local.layout.make_certificates", lambda _: sys.exit("interrupted"))
    with pytest.raises(SystemExit), locked(directory):
        prepare(Options(directory, 3, 21000, True, fresh=True))
    monkeypatch.undo()
    with locked(directory):
        assert prepare(Options(directory)).tls


def test_the_default_ports_are_those_of_etcds_example(directory):
    layout = plan(directory, 3, None, tls=False)
    assert [(m.client_port, m.peer_port) for m in layout.members] == [
        (2379, 2380),
        (22379, 22380),
        (32379, 32380),
    ]
    assert layout.client_environment() == {
        "ETCDCTL_ENDPOINTS": "http://127.0.0.1:2379,http://127.0.0.1:22379,http://127.0.0.1:32379"
    }


@pytest.mark.parametrize(
    ("nodes", "base_port", "words"),
    [(0, None, "from 1 to 7"), (8, None, "from 1 to 7"), (3, 65533, "1 to 65530"), (3, 0, "1 to 65530")],
)
def test_impossible_layouts_are_refused(directory, nodes, base_port, words):
    with pytest.raises(ClusterError, match=words):
        prepare(Options(directory, nodes, base_port, False))


def test_the_status_line_shows_a_lost_quorum():
    members = tuple(MemberView(n, f"n{n}", "http://x", None, "killed", None, "") for n in (1, 2, 3))
    assert status_line(ClusterView("/data", members)) == (
        "status alive=0/3 quorum=2 can-lose=0 leader=- term=0 members=n1:killed,n2:killed,n3:killed"
    )
