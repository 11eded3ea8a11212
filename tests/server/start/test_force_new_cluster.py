"""--force-new-cluster on a disk that may fail, and among members that may still run."""

import asyncio
import re
from dataclasses import replace
from pathlib import Path
from random import Random
from unittest.mock import Mock

import pytest

from miniraft.api.operations import COMMANDS
from miniraft.datadir.directory import DataDirectory, DataDirectoryError
from miniraft.datadir.identity import read_identity
from miniraft.datadir.layout import FORMAT, format_file, peers_file
from miniraft.datadir.set_aside import FormerData
from miniraft.member.config import MemberConfig
from miniraft.member.start.bootstrap import BootstrapError, plan_new_cluster, write_new_cluster
from miniraft.member.start.restore import restore_member
from miniraft.pb.peer_pb2 import DescribeReply
from miniraft.raft.state import ConfigState, HardState, RaftConfig
from miniraft.server.peers.address_book import AddressBook, KnownPeer
from miniraft.server.peers.diagnosis import explain_failure
from miniraft.server.server import RunningServer, StartError, start_server
from miniraft.server.start.bootstrap import bootstrap
from miniraft.server.start.by_flags import ByFlags
from miniraft.server.start.force import Force, decide_force
from miniraft.server.tls.context import TlsOptions
from miniraft.storage.log.write_ahead_log import WriteAheadLog, create_log, open_log
from tests.member.start.survivor import THREE, ConfigChange, change, log_of, store_of
from tests.server.start.starting_member import StartingMember
from tests.support.certificates import CertificateAuthority
from tests.support.lossy_disk import LossyDisk, PowerLost
from tests.support.requirements import needs_linux
from tests.support.resolver import Resolver
from tests.support.servers import TestCluster, as_asyncio, single_config
from tests.support.slow_peers import busy_peer, dropped_packets, fake_peer, paused_process, waits
from tests.support.waiting import eventually

NO_TLS = TlsOptions()


# Crashes --------------------------------------------------------------------------------------
def disk_with_log():
    """A log of three members that ends with a change of membership which is not committed."""
    recovered = log_of(change(15, ConfigChange.ADD_LEARNER, 4, peer_urls=["http://n4:2380"]))
    disk = LossyDisk()
    wal = create_log(disk, recovered.metadata, recovered.snapshot, segment_bytes=4096)
    wal.append(recovered.hard_state, recovered.entries)
    wal.sync()
    return disk


def force(disk):
    wal, recovered = open_log(disk, segment_bytes=4096)
    plan = plan_new_cluster(recovered, store_of(THREE), 1)
    write_new_cluster(wal, plan)


def restored(disk):
    """Returns the member that a start without the flag restores from the log."""
    _, recovered = open_log(disk, segment_bytes=4096)
    config = MemberConfig(cluster_id=9, raft=RaftConfig(1), commands=COMMANDS)
    member = restore_member(config, recovered, store_of(THREE), Random(1), 1 << 40, 0)
    assert member.raft.committed == recovered.hard_state.commit, "the commit index comes from the log"
    member.drain()
    return member


def call_count():
    disk = disk_with_log()
    before = disk.calls
    force(disk)
    return disk.calls - before


@pytest.mark.parametrize("seed", range(3))
def test_recovery_can_be_completed_after_a_power_loss_in_any_disk_call(seed):
    random = Random(seed)
    configs = set()
    for call in range(call_count()):
        disk = disk_with_log()
        disk.power_lost_in = call
        with pytest.raises(PowerLost):
            force(disk)
        found = disk.after_power_loss(lambda: random.random() < 0.5)
        member = restored(found)
        assert member.applied_snapshot.index >= 14, "committed entries stay committed"
        configs.add(member.applied_snapshot.config)
        force(found)
        member = restored(found)
        assert member.applied_snapshot.config == ConfigState((1,))
        assert member.keyspace.revision == 4, "13, 14 and 16 wrote keys"
    assert len(configs) > 2, "recovery was interrupted at different stages"


def test_a_completed_recovery_survives_a_power_loss():
    disk = disk_with_log()
    force(disk)
    assert restored(disk.after_power_loss(lambda: False)).applied_snapshot.config == ConfigState((1,))


def test_each_record_of_a_recovery_is_durable_before_the_next_is_written(monkeypatch):
    def append_to_durable_log(*record):
        _, durable = open_log(disk.after_power_loss(lambda: False), segment_bytes=4096)
        _, written = open_log(disk.after_power_loss(lambda: True), segment_bytes=4096)
        were_durable.append((durable.hard_state, durable.entries) == (written.hard_state, written.entries))
        append(*record)

    disk, were_durable, append = disk_with_log(), [], WriteAheadLog.append
    monkeypatch.setattr(WriteAheadLog, "append", append_to_durable_log)
    force(disk)
    assert set(were_durable) == {True}


def test_a_disk_error_aborts_the_start():
    disk = disk_with_log()
    disk.fails_in = 2
    with pytest.raises(OSError, match="No space left"):
        force(disk)


# Other members --------------------------------------------------------------------------------
def forced(m1):
    return bootstrap(m1.config, m1.directory, NO_TLS, ByFlags(), force=Force.FLAG)


async def formed(tmp_path, **changes):
    """The directory of m1, which has formed a cluster of two with m2."""
    m1 = StartingMember(tmp_path, **changes)
    m1.close(await m1.start())
    m1.directory = DataDirectory(tmp_path / "m1")
    return m1


@pytest.mark.real_time
def test_an_unreachable_peer_is_removed(tmp_path, logged):
    async def scenario():
        m1 = await formed(tmp_path)
        started = await forced(m1)
        last = started.recovered.entries[-1]
        assert started.recovered.hard_state == HardState(2, m1.initial.member_id, last.index)
        assert ConfigChange.FromString(last.data).kind == ConfigChange.REMOVE
        m1.close(started)
        m1.directory = DataDirectory(tmp_path / "m1")
        restarted = await m1.start()
        assert restarted.recovered.hard_state == started.recovered.hard_state, "it was written"
        assert restarted.recovered.entries == started.recovered.entries
        m1.close(restarted)

    asyncio.run(scenario())
    assert any(message == "forcing restart member" for _, message, _ in logged)
    assert not waits(logged)


@pytest.mark.real_time
def test_the_flag_is_refused_while_another_member_runs(tmp_path):
    async def scenario():
        m1 = await formed(tmp_path)
        async with fake_peer(m1.urls["m2"], m1.description(started=("m1", "m2"))):
            with pytest.raises(BootstrapError, match=f"answers at {m1.urls['m2']}.*omit the flag"):
                await forced(m1)
        m1.directory.release()
        m1.directory = DataDirectory(tmp_path / "m1")
        # A member of another cluster at that address is ignored.
        async with fake_peer(m1.urls["m2"], m1.description(cluster_id=5)):
            m1.close(await forced(m1))

    asyncio.run(scenario())


@pytest.mark.real_time
def test_the_flag_is_refused_beside_a_member_that_answers_late(tmp_path, short_first_attempt, logged):
    async def scenario():
        m1 = await formed(tmp_path)
        async with busy_peer(m1.urls["m2"], m1.description(started=("m1", "m2")), logged):
            with pytest.raises(BootstrapError, match=f"answers at {m1.urls['m2']}"):
                await forced(m1)
        assert m1.directory.read_identity().lineage == 0
        m1.close()

    asyncio.run(scenario())


@pytest.mark.real_time
@pytest.mark.parametrize("is_by_file", [False, True])
def test_a_paused_member_is_not_lost_and_the_refusal_names_what_was_used(tmp_path, short_waits, is_by_file):
    async def scenario():
        m1 = await formed(tmp_path)
        with paused_process(m1.urls["m2"]), pytest.raises(BootstrapError, match="does not answer") as refused:
            await bootstrap(
                m1.config, m1.directory, NO_TLS, ByFlags(), force=Force.FILE if is_by_file else Force.FLAG
            )
        m1.close()
        return str(refused.value)

    text = asyncio.run(scenario())
    assert ("flag" in text, "--" in text, "the file" in text) == (not is_by_file, not is_by_file, is_by_file)
    assert "does-not-start.md" in text, "it may be a proxy that cannot be stopped"


def tls_of_m1_and_m2(tmp_path, host_of_m2="127.0.0.1"):
    """m2 accepts m1's certificate only from an address that the name m1.test has."""
    authority = CertificateAuthority(tmp_path)
    m1, m2 = authority.issue("m1", ("m1.test",)), authority.issue("m2", (host_of_m2,))
    common = TlsOptions(trusted_ca_file=authority.cert_file, require_client_certificate=True)
    return (
        replace(common, client_cert_file=m1.cert_file, client_key_file=m1.key_file),
        replace(common, cert_file=m2.cert_file, key_file=m2.key_file),
    )


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("changes", "evidence"),
    [
        ({}, "peer IP 127.0.0.1 is not covered"),
        ({"allowed_common_names": ("another",)}, "is not allowed for a member"),
        ({"crl_file": "missing.crl"}, "without this list"),
    ],
    ids=["m2 refuses the address", "m1 refuses the name", "m1 lacks its revocation list"],
)
def test_a_member_is_not_lost_because_a_valid_certificate_is_refused(
    tmp_path, monkeypatch, changes, evidence
):
    async def scenario():
        m1 = await formed(tmp_path, scheme_of_m2="https")
        own_tls, peer_tls = tls_of_m1_and_m2(tmp_path)
        async with fake_peer(m1.urls["m2"], m1.description(), peer_tls):
            with pytest.raises(BootstrapError, match=f"(seems to run|may be running): .*{evidence}"):
                await bootstrap(
                    m1.config, m1.directory, replace(own_tls, **changes), ByFlags(), force=Force.FLAG
                )
        assert m1.directory.read_identity().lineage == 0
        m1.close()

    Resolver(monkeypatch)
    monkeypatch.setattr("miniraft.server.start.presence.WAIT_SECONDS", 0)
    monkeypatch.setattr("miniraft.server.start.presence.DNS_WAIT_SECONDS", 0)
    monkeypatch.setattr("miniraft.server.start.presence._FIRST_TIMEOUT_MS", 60_000)
    asyncio.run(scenario())


@pytest.mark.real_time
@pytest.mark.parametrize("has_data", [False, True])
def test_a_forced_start_waits_until_dns_has_its_new_address(tmp_path, monkeypatch, logged, has_data):
    async def scenario():
        m1 = await formed(tmp_path, scheme_of_m2="https")
        own_tls, peer_tls = tls_of_m1_and_m2(tmp_path)
        reply = m1.description() if has_data else DescribeReply(member_name="m2", is_empty=True)
        async with fake_peer(m1.urls["m2"], reply, peer_tls):
            starting = asyncio.create_task(
                bootstrap(m1.config, m1.directory, own_tls, ByFlags(), force=Force.FLAG)
            )
            await eventually(lambda: waits(logged) or starting.done())
            assert waits(logged) == ["m2"]
            resolver.hosts["m1.test"] = ["127.0.0.1"]
            if has_data:
                with pytest.raises(BootstrapError, match=f"answers at {m1.urls['m2']}"):
                    await starting
            started = None if has_data else await starting
        assert bool(m1.directory.read_identity().lineage) != has_data
        m1.close(started)

    resolver = Resolver(monkeypatch)
    resolver.hosts["m1.test"] = ["127.0.0.9"]
    monkeypatch.setattr("miniraft.server.start.presence._PAUSE_SECONDS", 0.01)
    monkeypatch.setattr("miniraft.server.start.presence.WAIT_SECONDS", 0)
    monkeypatch.setattr("miniraft.server.start.presence._FIRST_TIMEOUT_MS", 60_000)
    monkeypatch.setattr("miniraft.server.start.presence._LATER_TIMEOUT_MS", 60_000)
    asyncio.run(scenario())


@pytest.mark.real_time
def test_a_member_that_has_refused_is_not_lost_because_a_later_attempt_fails(tmp_path, monkeypatch, logged):
    async def scenario():
        m1 = await formed(tmp_path, scheme_of_m2="https")
        own_tls, peer_tls = tls_of_m1_and_m2(tmp_path)
        async with fake_peer(m1.urls["m2"], m1.description(), peer_tls):
            starting = asyncio.create_task(
                bootstrap(m1.config, m1.directory, own_tls, ByFlags(), force=Force.FLAG)
            )
            await eventually(lambda: waits(logged))
            failures.clear()  # the first start has found no m2 either
        await eventually(lambda: any("refuses connections" in text for text in failures))
        resolver.hosts["m1.test"] = ["127.0.0.1"]
        async with fake_peer(m1.urls["m2"], m1.description(), peer_tls):
            with pytest.raises(BootstrapError, match=f"answers at {m1.urls['m2']}"):
                await starting
        m1.close()

    async def explain_and_note(*arguments):
        failures.append(await explain_failure(*arguments))
        return failures[-1]

    resolver, failures = Resolver(monkeypatch), []
    monkeypatch.setattr("miniraft.server.peers.questions.explain_failure", explain_and_note)
    monkeypatch.setattr("miniraft.server.start.presence._PAUSE_SECONDS", 0.01)
    monkeypatch.setattr("miniraft.server.start.presence._FIRST_TIMEOUT_MS", 60_000)
    asyncio.run(scenario())


@pytest.mark.real_time
def test_a_forced_start_recognises_its_own_refusal(tmp_path, monkeypatch, logged):
    async def scenario():
        m1 = await formed(tmp_path, scheme_of_m2="https")
        own_tls, listening_tls = tls_of_m1_and_m2(tmp_path)
        async with fake_peer(m1.urls["m2"], DescribeReply(start_id=b"\0\xff"), listening_tls):
            m1.close(
                await bootstrap(
                    m1.config, m1.directory, own_tls, ByFlags(), force=Force.FLAG, start_id=b"\0\xff"
                )
            )
        assert f"{m1.urls['m2']} leads to this process" in [fields.get("reason") for _, _, fields in logged]

    Resolver(monkeypatch)
    monkeypatch.setattr("miniraft.server.start.presence.WAIT_SECONDS", 0)
    monkeypatch.setattr("miniraft.server.start.presence.DNS_WAIT_SECONDS", 0)
    monkeypatch.setattr("miniraft.server.start.presence._FIRST_TIMEOUT_MS", 60_000)
    asyncio.run(scenario())


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("lookup_of_caller", "seen"),
    [("succeeds", "it answers at"), ("fails", "is not covered"), ("hangs", "but does not answer")],
)
def test_a_member_whose_name_fails_is_asked_at_its_last_address(
    tmp_path, monkeypatch, lookup_of_caller, seen
):
    async def scenario():
        m1 = await formed(tmp_path, scheme_of_m2="https", host_of_m2="m2.test")
        (m2,) = (member for member in m1.initial.members if member.name == "m2")
        book = AddressBook(peers_file(m1.directory.root))
        book.note(m2.id, KnownPeer(m1.urls["m2"], "127.0.0.1", bytes(32)), {m2.id})
        await book.close()
        own_tls, peer_tls = tls_of_m1_and_m2(tmp_path, host_of_m2="m2.test")
        if lookup_of_caller == "succeeds":
            resolver.hosts["m1.test"] = ["127.0.0.1"]
        elif lookup_of_caller == "hangs":
            check = "miniraft.server.peers.caller_certificate._covers_source"
            monkeypatch.setattr(check, lambda *_: asyncio.Event().wait())
        listening = m1.urls["m2"].replace("m2.test", "127.0.0.1")
        async with fake_peer(listening, m1.description(member_id=m2.id), peer_tls):
            with pytest.raises(BootstrapError, match=seen):
                await bootstrap(m1.config, m1.directory, own_tls, ByFlags(), force=Force.FLAG)
        m1.close()

    resolver = Resolver(monkeypatch)
    monkeypatch.setattr("miniraft.server.start.presence.WAIT_SECONDS", 0)
    monkeypatch.setattr("miniraft.server.start.presence.DNS_WAIT_SECONDS", 0)
    monkeypatch.setattr("miniraft.server.start.presence._FIRST_TIMEOUT_MS", 60_000)
    asyncio.run(scenario())


def with_flags_of_m2(m1):
    """Returns the settings for a forced start on m1's directory under the name and peer URL of m2."""
    m1.directory.release()
    return replace(m1.config, name="m2", initial_advertise_peer_urls=(m1.urls["m2"],), force_new_cluster=True)


@pytest.mark.real_time
def test_a_forced_start_at_a_lost_members_address_does_not_take_itself_for_that_member(tmp_path, logged):
    async def scenario():
        m1 = await formed(tmp_path)
        server = await start_server(replace(with_flags_of_m2(m1), listen_peer_urls=(m1.urls["m2"],)))
        members = server.node.member.cluster.members()
        await server.stop()
        assert [member.id for member in members] == [m1.initial.member_id]
        assert f"{m1.urls['m2']} leads to this process" in [fields.get("reason") for _, _, fields in logged]

    asyncio.run(scenario())


@pytest.mark.real_time
def test_the_flag_is_refused_beside_a_starting_member_of_the_same_name(tmp_path, monkeypatch):
    async def scenario():
        m1 = await formed(tmp_path)
        async with fake_peer(m1.urls["m2"], DescribeReply(member_name="m2", start_id=b"of another start")):
            with pytest.raises(StartError, match="seems to run: it is starting") as refused:
                await start_server(with_flags_of_m2(m1))
        assert "proxy" not in str(refused.value)

    monkeypatch.setattr("miniraft.server.start.presence.WAIT_SECONDS", 0)
    monkeypatch.setattr("miniraft.server.start.presence._FIRST_TIMEOUT_MS", 60_000)
    asyncio.run(scenario())


@pytest.mark.real_time
@needs_linux("a full backlog drops packets")
def test_a_host_that_drops_packets_counts_as_lost_after_the_wait(tmp_path, short_waits, logged):
    async def scenario():
        m1 = await formed(tmp_path)
        with dropped_packets(m1.urls["m2"]):
            m1.close(await forced(m1))

    asyncio.run(scenario())
    assert waits(logged) == ["m2"]
    assert any(message == "forcing restart member" for _, message, _ in logged)


@pytest.mark.real_time
def test_an_empty_directory_is_refused(tmp_path):
    async def scenario():
        m1 = StartingMember(tmp_path)
        with pytest.raises(BootstrapError, match=f"there is no log in {m1.directory.wal}"):
            await forced(m1)
        m1.close()

    asyncio.run(scenario())


@pytest.mark.real_time
def test_the_flag_gives_a_new_lineage_and_fixes_a_lost_identity(tmp_path):
    async def force_again(m1):
        m1.directory = DataDirectory(tmp_path / "m1")
        started = await forced(m1)
        assert m1.directory.read_identity() == started.identity
        m1.close(started)
        return started.identity

    async def scenario():
        m1 = await formed(tmp_path)
        before = m1.directory.read_identity()
        m1.directory.release()
        after = await force_again(m1)
        assert (after.id, after.is_established) == (before.id, True)
        assert after.lineage != before.lineage
        (tmp_path / "m1" / "member" / "identity").unlink()
        m1.directory = DataDirectory(tmp_path / "m1")
        with pytest.raises(DataDirectoryError, match=r"identity is missing.*#recover-from-quorum-loss"):
            await m1.start()
        m1.close()
        assert (await force_again(m1)).is_established

    asyncio.run(scenario())


@pytest.mark.real_time
def test_a_restart_after_the_flag_names_the_other_initial_members_without_a_warning(tmp_path, logged):
    def notes():
        return [(level, message) for level, message, _ in logged if "only member left" in message]

    async def scenario():
        m1 = await formed(tmp_path)
        m1.close(await forced(m1))
        server = await start_server(m1.config)
        await eventually(notes)
        await server.stop()
        ((level, message),) = notes()
        assert (level, "to add m2" in message) == ("info", True)
        assert "empty cluster" not in str(logged)

    asyncio.run(scenario())


@pytest.mark.real_time
def test_a_changed_peer_url_is_logged_with_the_fix(tmp_path, logged):
    async def scenario():
        m1 = await formed(tmp_path)
        m1.directory.release()
        moved = ("http://127.0.0.9:1",)
        server = await start_server(
            replace(m1.config, initial_advertise_peer_urls=moved, force_new_cluster=True)
        )
        await eventually(lambda: any(fields.get("cause") == "peer-url-changed" for _, _, fields in logged))
        await server.stop()
        fixes = [fields.get("fix") for _, _, fields in logged]
        command = f"etcdctl member update {m1.initial.member_id:x} --peer-urls=http://127.0.0.9:1"
        assert any(fix.endswith(f"run '{command}'") for fix in filter(None, fixes))

    asyncio.run(scenario())


# The flag acts once, and the revision is bumped -------------------------------------------------
async def forced_and_grown(tmp_path):
    """Returns the flags of m1, which was forced with them, and has since added a voter that is down."""
    m1 = await formed(tmp_path)
    m1.directory.release()
    flags = replace(m1.config, force_new_cluster=True)
    server = await start_server(flags)
    addition = ConfigChange(kind=ConfigChange.ADD_VOTER, member_id=7, peer_urls=[m1.urls["m2"]])
    await as_asyncio(server.node.service.propose_config_change(addition.SerializeToString()))
    await server.stop(hand_over=False)
    return flags


async def is_forced_by(flags):
    """Starts a member up to where it waits for its peers; returns whether it has a new lineage."""
    root = Path(flags.data_directory)
    before = read_identity(root).lineage
    server = RunningServer(flags)
    await server.prepare()
    await server.stop(hand_over=False)
    return read_identity(root).lineage != before


@pytest.mark.real_time
@pytest.mark.parametrize("on_purpose", ["delete the file", "start without the flag"])
def test_a_flag_that_was_left_in_place_is_ignored_until_it_is_meant(tmp_path, logged, on_purpose):
    async def scenario():
        flags = await forced_and_grown(tmp_path)
        assert [await is_forced_by(flags) for _ in range(2)] == [False, False]
        fix, _ = (fields["fix"] for _, message, fields in logged if "cluster is ignored" in message)
        if on_purpose == "delete the file":
            await asyncio.to_thread(Path(re.search(r"delete (.*), and start", fix)[1]).unlink)
        else:
            assert not await is_forced_by(replace(flags, force_new_cluster=False))
        assert await is_forced_by(flags)

    asyncio.run(scenario())


@pytest.mark.real_time
def test_the_file_forces_a_self_healing_member_whose_flag_is_ignored(tmp_path):
    async def scenario():
        flags = await forced_and_grown(tmp_path)
        (tmp_path / "m1" / "force-new-cluster").touch()
        assert await is_forced_by(replace(flags, self_heal=True))
        assert (tmp_path / "m1" / "force-new-cluster.used").exists()

    asyncio.run(scenario())


@pytest.mark.real_time
def test_the_file_is_deleted_once_the_cluster_has_quorum_and_not_before(tmp_path, monkeypatch, logged):
    async def scenario():
        async with TestCluster(tmp_path, 2, unsafe_no_fsync=True) as cluster:
            await cluster.stop("m1")
            service = (await cluster.start("m1", self_heal=True)).node.service
            await cluster.stop("m2")
            monkeypatch.setattr(service, "read_index", reads := Mock(wraps=service.read_index))
            file.touch()
            await eventually(lambda: reads.call_count > 1, "a read that has failed")
            assert file.exists()
            await cluster.start("m2")
            await eventually(lambda: "deleted, because the cluster has quorum" in str(logged), "the warning")
            assert not file.exists()

    file = tmp_path / "m1" / "force-new-cluster"
    monkeypatch.setattr("miniraft.server.start.force._LOOK_SECONDS", 0.01)
    asyncio.run(scenario())


@pytest.mark.real_time
def test_the_flag_stays_ignored_when_the_members_data_is_set_aside(tmp_path):
    asyncio.run(forced_and_grown(tmp_path))
    FormerData(tmp_path / "m1", None).set_aside()
    assert decide_force(tmp_path / "m1", has_flag=True, accepts_file=True) is Force.NONE


@pytest.mark.real_time
@pytest.mark.parametrize(
    "step", ["DataDirectory.require_bump", "write_new_cluster", "record_used_force_flag", ""]
)
def test_a_forced_member_bumps_its_revision_even_if_the_start_has_to_be_repeated(tmp_path, monkeypatch, step):
    def fail(*_):
        raise OSError("the disk has failed")

    async def scenario():
        m1 = await formed(tmp_path)
        m1.directory.release()
        flags = replace(m1.config, force_new_cluster=True)
        if step:
            module = "miniraft.datadir.directory" if "." in step else "miniraft.server.start.bootstrap"
            monkeypatch.setattr(f"{module}.{step}", fail)
            with pytest.raises(StartError, match="the disk has failed"):
                await start_server(flags)
            monkeypatch.undo()
        server = await start_server(flags)
        member = server.node.member
        assert len(member.cluster.members()) == 1
        assert member.keyspace.compact_revision == member.keyspace.revision > 10**9
        await server.stop()

    asyncio.run(scenario())


@pytest.mark.real_time
def test_forcing_the_only_member_keeps_its_history_and_format(tmp_path):
    async def scenario():
        flags = single_config(tmp_path)
        await (await start_server(flags)).stop()
        server = await start_server(replace(flags, force_new_cluster=True))
        assert server.node.member.keyspace.revision == 1
        await server.stop()
        assert format_file(Path(flags.data_directory)).read_text() == FORMAT

    asyncio.run(scenario())
