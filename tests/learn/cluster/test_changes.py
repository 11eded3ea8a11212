"""Members that come and go, and partitions, in a local cluster of real members."""

import asyncio
import contextlib
import json
import shutil
import socket

import pytest

from miniraft.certs import client_certificate
from miniraft.client import Client, UnavailableError
from miniraft.errors import UnhealthyCluster
from miniraft.learn.cluster.control import ask, control_server
from miniraft.learn.cluster.restore import restore
from miniraft.learn.cluster.run import Options, difference, locked, prepare
from miniraft.learn.cluster.supervisor import Supervisor
from miniraft.local import layout as layouts
from miniraft.local.cluster import LocalCluster
from miniraft.local.state import ClusterError
from miniraft.view.model.state import quorum_words
from miniraft.view.terminal.plain import agrees
from miniraft.view.terminal.render import status_text
from miniraft.view.web.session import Session, carry_out
from tests.learn.cluster.helpers import async_test
from tests.support.free_ports import free_ports
from tests.support.patience import PATIENCE_SECONDS
from tests.support.processes import fork_server
from tests.support.waiting import eventually, until


@contextlib.asynccontextmanager
async def cluster(directory, nodes=None, tls=False):
    """Runs a new cluster, or without `nodes` the one in the directory."""
    options = Options(directory, nodes, free_ports(14)[0], tls) if nodes else Options(directory)
    supervisor = Supervisor(LocalCluster(prepare(options), fork_server()))
    await supervisor.start()
    try:
        await settled(supervisor)
        async with control_server(supervisor):
            yield supervisor
    finally:
        await supervisor.shut_down()


async def settled(supervisor):
    await eventually(lambda: agrees(supervisor.source.view()), lambda: status_text(supervisor.source.view()))
    supervisor.source.advance()  # the model takes the member list only then


async def told(supervisor, kind, words):
    def texts():
        return [
            f"{event.member} {event.text}" for event in supervisor.source.view().events if event.kind == kind
        ]

    await eventually(lambda: any(words in text for text in texts()), lambda: f"{words!r} in {texts()}")


async def through(supervisor, name, use):
    """Returns what a function does with a client of one member."""
    layout = supervisor.cluster.layout
    cacert, cert, key = client_certificate(layout.certificates) if layout.tls else (None, None, None)
    url = supervisor.source.view().member(name).client_url
    with Client(url, cacert=cacert, cert=cert, key=key, timeout=PATIENCE_SECONDS) as client:
        return await asyncio.to_thread(use, client)


def put(key, value):
    return lambda client: client.idempotent().put(key, value)


def names(supervisor):
    return [member.name for member in supervisor.source.model.members]


@pytest.mark.slow
@async_test
async def test_one_member_grows_to_three_through_learners(tmp_path):
    async with cluster(tmp_path, 1, tls=True) as supervisor:
        steps = []
        done = await asyncio.to_thread(ask, tmp_path, "add", "", steps.append)
        assert done["message"].startswith("n2 is a voter: alive 2/2, quorum 2")
        assert [
            step.split()[:3] for step in steps if not step.startswith(("waiting ", "the endpoints "))
        ] == [
            ["etcdctl-py", "member", "add"],
            ["miniraft", "--name=n2", f"--data-dir={tmp_path / 'n2'}"],
            ["etcdctl-py", "member", "promote"],
        ]
        await supervisor.execute("add", "n4")
        await told(
            supervisor, "membership", "n4 has caught up and was promoted to a voter: 3 voters, quorum 2"
        )


@pytest.mark.slow
@async_test
async def test_a_key_that_would_reverse_the_text_is_shown_escaped(tmp_path):
    async with cluster(tmp_path, 1) as supervisor:
        await through(supervisor, "n1", put("a\u202eb", "1"))
        await told(supervisor, "write", 'n1 put "a\\u202eb"')


async def replace_the_first_member(directory):
    """Leaves a stopped cluster of n2 and n4, which began as n1. Returns the port of its web UI."""
    async with cluster(directory, 1, tls=True) as supervisor:
        await through(supervisor, "n1", put("a", "1"))
        await supervisor.execute("add", "n2")
        await supervisor.execute("add", "n4")
        await supervisor.execute("remove", "n1")
        return supervisor.cluster.layout.page_port


@pytest.mark.slow
@async_test
async def test_changed_members_and_their_ports_survive_a_stop(tmp_path):
    page_port = await replace_the_first_member(tmp_path)
    assert (tmp_path / "n1.old" / "member").exists()
    async with cluster(tmp_path) as supervisor:
        assert names(supervisor) == list(supervisor.cluster.processes) == ["n2", "n4"]
        assert supervisor.cluster.layout.page_port == page_port
        assert difference(supervisor.cluster.layout, Options(tmp_path, base_port=page_port + 1)) == ""


@pytest.mark.slow
@async_test
async def test_changed_members_are_restored_and_can_take_back_a_removed_one(tmp_path):
    snapshot, directory = tmp_path / "backup.db", tmp_path / "cluster"
    directory.mkdir()
    await replace_the_first_member(directory)
    async with cluster(directory) as supervisor:
        await through(
            supervisor, "n4", lambda client: snapshot.write_bytes(b"".join(client.maintenance.snapshot()))
        )
        await through(supervisor, "n4", put("a", "2"))
        await asyncio.to_thread(restore, layouts.load(directory), snapshot, str)
        await told(supervisor, "restore", "the cluster was restored")
        await supervisor.execute("add", "")
        assert names(supervisor) == ["n1", "n2", "n4"]
        assert await through(supervisor, "n1", lambda client: client.get("a").text) == "1"


@pytest.mark.slow
@async_test
async def test_a_fresh_start_also_deletes_the_data_of_removed_members(tmp_path):
    await replace_the_first_member(tmp_path)
    (tmp_path / "n1.old").rename(tmp_path / "n1.old7")  # as if the user had deleted the earlier ones
    with locked(tmp_path):
        prepare(Options(tmp_path, 1, free_ports(2)[0], False, fresh=True))
        assert {path.name for path in tmp_path.iterdir()} == {"lock", "cluster.json"}


@pytest.mark.slow
@async_test
async def test_a_wiped_member_is_replaced_as_its_advice_says(tmp_path):
    async with cluster(tmp_path, 3) as supervisor:
        await through(supervisor, "n2", put("a", "1"))
        old_id = supervisor.source.model.members[1].id
        await supervisor.execute("kill", "n2")
        shutil.rmtree(tmp_path / "n2")
        with contextlib.suppress(ClusterError):  # on a busy machine, it finds out only later
            await supervisor.execute("restart", "n2")
        await told(supervisor, "problem", "miniraft cluster replace n2")

        await supervisor.execute("kill", "n3")
        with pytest.raises(ClusterError, match=r"n3 does not answer, .* restart or remove n3 first"):
            await supervisor.execute("replace", "n2")
        with pytest.raises(ClusterError, match="without n1, only 0 of 2 voters would run"):
            await supervisor.execute("remove", "n1")
        await supervisor.execute("restart", "n3")
        assert supervisor.source.model.members[1].id == old_id

        await supervisor.execute("replace", "n2")
        assert supervisor.source.model.members[1].id != old_id
        assert await through(supervisor, "n2", lambda client: client.get("a").text) == "1"
        await settled(supervisor)


@pytest.mark.real_time
@async_test
async def test_a_refused_change_leaves_nothing_behind(tmp_path):
    async with cluster(tmp_path, 1) as supervisor:
        for command, name, words in (
            ("add", "n1", "n1 is a member already"),
            ("add", "../x", "cannot be called '../x'; leave out the name, or use n2"),
            ("remove", "n1", "the last member"),
            ("remove", "n2", "there is no member 'n2'"),
            ("replace", "n1", "none has its data"),
        ):
            with pytest.raises(ClusterError, match=words):
                await supervisor.execute(command, name)
        n2 = supervisor.cluster.layout.places()[1]
        with (
            socket.create_server(("127.0.0.1", n2.peer_port)),
            pytest.raises(ClusterError, match=f"port {n2.peer_port} of n2 cannot be used"),
        ):
            await supervisor.execute("add", "")
        supervisor.cluster.layout.log_file(
            n2
        ).mkdir()  # the cluster has accepted it when its process cannot start
        with pytest.raises(ClusterError, match=r"n2 could not join, which was undone: .*Is a directory"):
            await supervisor.execute("add", "")
        listed = await through(supervisor, "n1", lambda client: client.cluster.members())
        assert [member.name for member in (*listed, *layouts.load(tmp_path).members)] == ["n1", "n1"]
        assert not (tmp_path / "n2").exists()


@pytest.mark.slow
@async_test
async def test_members_that_a_client_adds_and_removes_count_and_can_be_started(tmp_path):
    async with cluster(tmp_path, 1) as supervisor:
        layout = supervisor.cluster.layout
        await through(
            supervisor, "n1", lambda client: client.cluster.add([layout.peer_url(layout.places()[1])])
        )
        await eventually(lambda: names(supervisor) == ["n1", "n2"], "n2 is listed")
        assert (
            quorum_words(supervisor.source.view())
            == "alive 1/2, quorum 2, quorum lost: no puts or linearizable gets"
        )
        with pytest.raises(ClusterError, match="miniraft cluster add n2"):
            await supervisor.execute("restart", "n2")
        await supervisor.execute("add", "n2")
        await settled(supervisor)

        def remove(client):
            """Returns whether n1 accepts. It refuses until it has been connected to n2 for five seconds."""
            try:
                client.cluster.remove(supervisor.source.model.members[1].id)
            except UnavailableError as error:
                if UnhealthyCluster.message not in str(error):
                    raise
                return False
            return True

        await through(supervisor, "n1", lambda client: until(lambda: remove(client), "a healthy cluster"))
        await eventually(lambda: names(supervisor) == ["n1"], "n2 is no longer listed")
        assert supervisor.source.view().member("n2").role == "removed"
        assert quorum_words(supervisor.source.view()) == "alive 1/1, quorum 1, can lose 0"
        await supervisor.execute("remove", "n2")
        assert [member.name for member in supervisor.source.view().members] == ["n1"]


@pytest.mark.real_time
@async_test
async def test_a_join_that_a_stop_interrupts_is_finished_by_the_next_add(tmp_path):
    async with cluster(tmp_path, 1) as supervisor:
        started = asyncio.Event()
        adding = asyncio.create_task(
            supervisor.change("add", "", lambda step: step.startswith("miniraft ") and started.set())
        )
        await started.wait()
    with pytest.raises(ClusterError, match="the cluster is stopping"):
        await adding
    async with cluster(tmp_path) as supervisor:
        assert supervisor.source.view().member("n2").is_learner
        assert "n2 is a voter: alive" in await supervisor.execute("add", "")
        assert supervisor.source.view().voters == 2


def cut_by(supervisor, name):
    state = supervisor.source.model.state_of(name)
    return state and sorted(member.name for member in state.members if member.is_cut)


@pytest.mark.slow
@async_test
async def test_a_partition_holds_across_restarts_and_heals_a_member_that_was_paused(tmp_path):
    async with cluster(tmp_path, 4) as supervisor:
        split = "split: n1,n2: 2 of 4, needs 3 | n3,n4: 2 of 4, needs 3"
        assert await carry_out(supervisor.source, "partition", "n1,2") == split
        await eventually(lambda: supervisor.source.view().leader is None, "the leader steps down")
        assert status_text(supervisor.source.view()).endswith(
            f"quorum 3, quorum lost: no puts or linearizable gets\n{split}"
        )
        with pytest.raises(ClusterError, match="heal it first"):
            await supervisor.execute("add", "")

        for name in ("n1", "n3"):  # both ends of a link
            await supervisor.execute("kill", name)
        await supervisor.execute("restart", "all")
        expected = [["n3", "n4"], ["n1", "n2"]]
        await eventually(lambda: [cut_by(supervisor, name) for name in ("n1", "n3")] == expected, "cut again")

        await supervisor.execute("pause", "n4")
        session = Session(supervisor.source)
        assert await session.post("/heal", b"{}") == {"ok": True, "message": "healed: no link is cut"}
        await supervisor.execute("resume", "n4")
        await eventually(lambda: cut_by(supervisor, "n4") == [], "n4 is told")
        await through(supervisor, "n4", put("a", "1"))

        answer = await session.post("/partition", json.dumps({"link": ["n2", "n1"], "cut": True}).encode())
        assert answer["message"] == "cut: n1-n2"
        await eventually(lambda: cut_by(supervisor, "n2") == ["n1"], "one link is cut")


@pytest.mark.slow
@async_test
async def test_a_member_that_is_cut_off_is_replaced(tmp_path):
    async with cluster(tmp_path, 3) as supervisor:
        source = supervisor.source
        await through(supervisor, "n1", put("a", "1"))
        leader = (await supervisor.find_leader()).name
        lost, last = (name for name in names(supervisor) if name != leader)
        await carry_out(source, "partition", lost)
        with pytest.raises(ClusterError, match="heal it first: miniraft cluster heal"):
            await supervisor.execute("remove", last)
        await supervisor.execute("replace", lost)
        assert source.view().links == ()
        assert await through(supervisor, lost, lambda client: client.get("a").text) == "1"


def test_a_layout_of_the_first_format_opens(tmp_path):
    members = [
        {"number": number, "name": f"n{number}", "client_port": port, "peer_port": port + 1}
        for number, port in enumerate((2379, 22379, 32379), 1)
    ]
    (tmp_path / "cluster.json").write_text(json.dumps({"tls": True, "members": members}))
    layout = layouts.load(tmp_path)
    assert layout == layouts.plan(tmp_path, 3, None, tls=True)
    assert layout.places()[3] == (4, "n4", 42379, 42380)
    assert "--initial-cluster-state=new" in layout.member_flags(layout.members[0])
    assert "--initial-cluster-state=existing" in layout.without("n2").member_flags(layout.members[0])
    (tmp_path / "cluster.json").write_text(json.dumps({"format": layouts.FORMAT + 1}))
    with pytest.raises(ClusterError, match="from a later release"):
        layouts.load(tmp_path)
