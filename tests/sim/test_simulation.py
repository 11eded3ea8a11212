"""Many short runs with different faults, their determinism, and the command line."""

import subprocess
import sys
from collections import Counter
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from miniraft.errors import TooManyRequests
from miniraft.member.maintenance import own_proposals
from miniraft.member.maintenance.compaction import auto_compaction
from miniraft.pb.log_pb2 import ConfigChange
from miniraft.pb.rpc_pb2 import CompactionRequest
from miniraft.sim.__main__ import main
from miniraft.sim.cluster.connection_faults import ConnectionFault
from miniraft.sim.faults.half_broken import HalfBroken
from miniraft.sim.options import CALM, USERS, Options, Overrides, generate_options
from miniraft.sim.simulation import Simulation, replay_command
from miniraft.storage.memory_store import MemoryStore
from miniraft.storage.store import Bucket, StoreDamaged
from tests.support.seeds import any_seed
from tests.support.short_steps import shorten_steps

QUICK_SEEDS = (*range(3, 13), 19)  # chosen so that the others still have every kind of event
SEEDS = [pytest.param(seed, marks=() if seed in QUICK_SEEDS else pytest.mark.slow) for seed in range(1, 37)]
FURTHER_SEEDS = range(37, 500)  # only as many as it takes to see every kind of event
ROOT = Path(__file__).resolve().parents[2]


@pytest.fixture(scope="module")
def seen():
    """Counts the events of all runs in this file."""
    return Counter()


EVENTS = (
    "elected leader of term",
    "conflicted with the leader's log",
    "installs a snapshot",
    "finishes installing a snapshot",
    "repairs its log",
    "loses power",
    "is killed",
    "is paused",
    "links cut",
    "no space left",
    "the simulated disk cannot write",
    "hangs for",
    "refuses its damaged data",
    "takes a copy of another member's keyspace",
    "the clock of",
    "the leader asked it to take over",
    "quorum lost",
    "its entries do not reach a majority",
    "keyspace disk",
    ": removed",
    "permanently removed",
    "says it has been removed",
    "decommissioned by an operator",
    "moves from",
    "etcdserver: unhealthy cluster",
    "etcdserver: too many learner members",
    "etcdserver: Peer URLs already exists",
    "etcdserver: member not found",
    "etcdserver: permission denied",
    "etcdserver: revision of auth store is old",
    "etcdserver: invalid auth token",
    "etcdserver: mvcc: database space exceeded",
    "etcdserver: mvcc: required revision has been compacted",
    "etcdserver: request timed out",
    ", compacted at",
)
ANSWERED = [
    "Put",
    "Range",
    "DeleteRange",
    "Txn",
    "Compaction",
    "LeaseGrant",
    "LeaseRevoke",
    "LeaseTimeToLive",
    "Lock",
    "Unlock",
    "Campaign",
    "Proclaim",
    "Resign",
    "Leader",
    "MemberAdd",
    "MemberRemove",
    "MemberUpdate",
    "MemberPromote",
    "MoveLeader",
    "Alarm",
    "Defragment",
    "Authenticate",
    "AuthEnable",
    "AuthUserAdd",
    "AuthUserGrantRole",
    "AuthRoleAdd",
    "AuthRoleGrantPermission",
]
CHANGES = [ConfigChange.Kind.Name(kind) for kind in ConfigChange.Kind.values()]


def run_and_count(seed, seen, **given):
    overrides = Overrides(**given)
    simulation = Simulation(seed, generate_options(seed, overrides))
    try:
        simulation.run()
    except Exception as error:
        error.add_note(f"to replay: {replay_command(seed, overrides)}")
        raise
    seen.update(event for line in simulation.trace.lines for event in EVENTS if event in line)
    seen.update(simulation.answers.counts)
    seen.update(ConfigChange.Kind.Name(kind) for kind, _ in simulation.membership.accepted)
    seen[f"{len(simulation.membership.newest.voters)} voters at the end"] += 1
    seen["watch events"] += simulation.watches.event_count
    seen["expired leases"] += simulation.leases.expired_count
    seen["acquisitions"] += simulation.locks.acquisitions
    seen["observed leaders"] += simulation.locks.observations


@pytest.mark.parametrize("seed", SEEDS)
def test_no_guarantee_is_violated(seed, seen):
    run_and_count(seed, seen)


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(4))
def test_a_member_that_stays_alone(seed, seen):
    run_and_count(seed, seen, nodes=1, operators=0)


@pytest.mark.slow
def test_a_first_election_without_a_timeout():
    """In some runs a fault comes first, and the timeouts take over."""
    lines = []
    for seed in range(1, 7):
        options = replace(generate_options(seed), nodes=3 + 2 * (seed % 2), safety_ms=3_000, quick_start=True)
        simulation = Simulation(seed, options)
        simulation.run()
        lines += simulation.trace.lines
    assert any("a majority of the new cluster is connected" in line for line in lines)


@pytest.mark.slow
def test_the_runs_covered_every_kind_of_event(seen):
    """The runs prove little unless all of these events occur."""
    expected = [
        *EVENTS,
        *(f"{request}Request done" for request in ANSWERED),
        *CHANGES,
        "1 voters at the end",
        "5 voters at the end",
        "watch events",
        "expired leases",
        "acquisitions",
        "observed leaders",
    ]
    for seed in FURTHER_SEEDS:
        if all(seen[event] for event in expected):
            break
        run_and_count(seed, seen)
    assert [event for event in expected if not seen[event]] == []


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(1, 5))
def test_requests_that_take_many_steps(monkeypatch, seed):
    """A run has too few keys for steps of the real length."""
    shorten_steps(monkeypatch, 1)
    options = replace(
        generate_options(seed), safety_ms=5_000, keys=10, watch_clients=3, lock_clients=2, turn_us=300
    )
    Simulation(seed, options).run()


@pytest.mark.medium
def test_five_servers_that_crash_all_the_time():
    options = Options(nodes=5, crash_rate=1.5, partition_rate=0.5, fault_ms=(50, 1000), drop_share=0.05)

    def makes_progress(seed):
        simulation = Simulation(seed, options)
        simulation.run()
        return simulation.raft.last_committed > 100

    assert any_seed(makes_progress, range(1, 40))


@pytest.mark.slow
def test_growing_and_shrinking_all_the_time():
    options = Options(
        nodes=1,
        operators=2,
        operator_think_us=(20_000, 200_000),
        strict_share=0,
        crash_rate=0.1,
        partition_rate=0.1,
        snapshot_count=20,
        catchup_entries=5,
    )

    def grows_and_shrinks(seed):
        simulation = Simulation(seed, options)
        simulation.run()
        sizes = [len(membership.voters) for membership in simulation.membership.between(1, 10_000)]
        assert sizes[0] == 1
        return max(sizes) >= 5 and min(sizes[sizes.index(max(sizes)) :]) <= 2

    assert any_seed(grows_and_shrinks, range(1, 40))


@pytest.mark.parametrize(("nodes", "is_blocked"), [(1, True), (2, False)])
def test_a_run_must_recover_from_a_corrupt_keyspace_only_if_a_member_has_an_intact_one(nodes, is_blocked):
    simulation = Simulation(1, replace(CALM, nodes=nodes))
    simulation.start()
    simulation.scheduler.run_until(5_000_000)
    server = simulation.world.servers[0]
    server.persistence.store.damage_value(server.random, [Bucket.CLUSTER])
    simulation.settle()
    assert simulation.has_lost_quorum == is_blocked
    assert server.is_serving != is_blocked
    simulation.end()


def test_a_member_applies_nothing_once_a_full_disk_has_ended_it():
    simulation = Simulation(1, replace(CALM, nodes=3, clients=4, think_us=(500, 2_000)))
    simulation.start()
    server = simulation.world.servers[0]
    drain, drained_when_full = server.member.drain, []

    def fill_disk_between_write_and_apply():
        disk = server.persistence.disk
        drained_when_full.append(disk.is_full)
        effects = drain()
        is_write_next = effects.persist and effects.persist.entries and not server.persistence._is_writing
        disk.is_full = bool(is_write_next and effects.is_unfinished)
        return effects

    server.member.drain = fill_disk_between_write_and_apply
    while server.member is not None and simulation.scheduler.now_us < 10_000_000:
        simulation.scheduler.run_until(simulation.scheduler.now_us + 10_000)
    simulation.end()
    assert any("is killed (log: " in line for line in simulation.trace.lines)
    assert not any(drained_when_full)


@pytest.mark.slow
def test_logins_resume_when_the_leaders_heartbeats_are_lost():
    simulation = Simulation(1, replace(CALM, nodes=3, users=USERS))
    simulation.start()
    simulation.scheduler.run_until(100_000)  # enabling authentication continues while the run settles
    simulation.settle()
    assert all(server.member.authorization.enabled for server in simulation.members)
    (leader,) = (server for server in simulation.members if server.leads)

    def keep_followers_from_campaigning():
        if leader.leads:
            leader.process.handle(partial(leader.member.raft.propose, [b""]))
            simulation.scheduler.after(100_000, keep_followers_from_campaigning)

    keep_followers_from_campaigning()
    simulation.clients._tokens.clear()
    half_broken = HalfBroken(simulation)
    choices = iter(["control", ConnectionFault(), "from"])
    half_broken._random = SimpleNamespace(random=lambda: 0, choice=lambda _: next(choices))  # of the leader
    half_broken._lease_id = 0  # granting one would log in before the fault
    half_broken._grant = partial(simulation.clients.pause, 0, 0)
    half_broken.run()  # raises Violation unless writes resume
    simulation.end()
    assert any("each control connection from" in line for line in simulation.trace.lines)


@pytest.mark.slow
def test_an_auto_compaction_is_not_taken_for_a_refused_request(monkeypatch):
    monkeypatch.setattr(own_proposals, "auto_compaction", lambda *_: auto_compaction(200, 0))
    simulation = Simulation(1, replace(CALM, nodes=1, compaction_share=0, safety_ms=1_000))
    simulation.run()
    request = CompactionRequest(revision=simulation.model.compactions[0])
    answers = simulation.answers
    answers.answered(answers.invoked(request, simulation.world.servers[0]), None, TooManyRequests(), 0)
    answers.check_end()


@pytest.mark.slow
def test_a_member_replaces_its_store_after_a_peers_request_reveals_damage():
    calm = {name: 0.0 for name in Options.__slots__ if name.endswith("_rate")}
    simulation = Simulation(1, Options(**calm))
    simulation.start()
    simulation.scheduler.run_until(5_000_000)
    damaged = simulation.world.servers[0]
    store = damaged.persistence.store
    store.damage_value(simulation.clients.random, [Bucket.MEMBERS])  # which no pending write replaces
    with pytest.raises(StoreDamaged):
        store.check()  # as for a copy that another member asks for
    damaged.process.run(damaged.persistence._commit_store)  # the member's first access after the check
    simulation.scheduler.run_until(10_000_000)
    assert damaged.incarnation > 1
    assert not damaged.persistence.store.holds_damage
    simulation.settle()
    simulation.end()


@pytest.mark.parametrize("is_flipped", [False, True])
@pytest.mark.parametrize("fault", ["damaged value", "rollback that loses the keyspace"])
def test_no_member_has_to_copy_a_keyspace_while_one_has_a_flipped_value(monkeypatch, fault, is_flipped):
    monkeypatch.setattr("miniraft.sim.faults.mix_ups._LOST_KEYSPACE_SHARE", 1)
    simulation = Simulation(1, replace(CALM, nodes=5, operators=0, snapshot_count=1000))
    simulation.start()
    simulation.scheduler.run_until(3_000_000)
    victim, flipped, *_ = simulation.world.servers
    for server in (victim, flipped):
        server.crash(power_loss=False, reason="fault")
    flipped.persistence.store.put(Bucket.KEY, bytes(17), b"value")
    if is_flipped:
        monkeypatch.setattr(
            flipped.persistence.disk, "flip_bit", lambda: "not the log, which must stay readable"
        )
        assert any(flipped.persistence.flip_bit().startswith("the store") for _ in range(30))
    if fault == "damaged value":
        simulation.faults._random.choice = lambda choices: choices[0]
        simulation.faults._damage_value()
    else:
        simulation.faults.mix_ups.back_up(victim)
        simulation.faults.mix_ups.roll_back(victim)
    simulation.end()
    assert victim.persistence.store.holds_damage != is_flipped


def test_a_member_without_values_has_none_damaged():
    simulation = Simulation(1, replace(CALM, nodes=3))
    simulation.start()
    simulation.scheduler.run_until(3_000_000)
    empty = simulation.world.servers[0]
    assert empty.persistence.identity.is_established
    empty.persistence.store = MemoryStore()  # as before its first snapshot
    simulation.faults._random.choice = lambda servers: servers[0]
    simulation.faults._damage_value()
    simulation.end()
    assert not any(server.persistence.store.holds_damage for server in simulation.world.servers)


@pytest.mark.real_time
def test_same_seed_gives_the_same_run_in_another_process():
    """Another process has other hash seeds and addresses: nothing may depend on them."""
    command = [sys.executable, "-m", "miniraft.sim", "--seed", "3", "--trace"]
    again = subprocess.run(command, capture_output=True, text=True, check=True, cwd=ROOT)
    simulation = Simulation(3)
    simulation.run()
    assert again.stdout.splitlines()[:-1] == simulation.trace.lines
    assert len(simulation.trace.lines) > 20


@pytest.mark.medium
def test_other_seeds_give_other_runs():
    first, second = Simulation(3), Simulation(4)
    first.run()
    second.run()
    assert first.trace.lines != second.trace.lines


def test_command_prints_the_trace_and_the_result(capsys):
    assert main(["--seed", "5", "--nodes", "3", "--seconds", "3", "--trace"]) == 0
    output = capsys.readouterr().out
    assert "standing for election in term 2" in output
    assert "elected leader of term 2" in output
    assert output.splitlines()[-1].startswith("seed 5: 3 servers, ")
    assert output.splitlines()[-1].endswith("no violations")


def test_command_ends_with_the_seeds_that_failed(capsys, monkeypatch):
    monkeypatch.setattr("miniraft.sim.__main__.run_one", lambda seed, *_: (seed % 2 == 1, f"seed {seed}"))
    assert main(["--runs", "5", "--processes", "1"]) == 1
    assert capsys.readouterr().out.endswith("seed 5\n2 of 5 runs FAILED; seeds: 2, 4\n")


def test_command_goes_on_after_a_run_that_raises(capsys, monkeypatch):
    monkeypatch.setattr(Simulation, "run", lambda self: 1 / (self.seed - 1))
    assert main(["--runs", "2", "--processes", "1"]) == 1
    output = capsys.readouterr().out
    assert "ZeroDivisionError: division by zero\nto replay: python -m miniraft.sim --seed 1" in output
    assert output.endswith("1 of 2 runs FAILED; seeds: 1\n")


@pytest.mark.slow
def test_command_runs_several_seeds_in_parallel_and_prints_them_in_order(capsys):
    runs = ["--seed", "5", "--runs", "4", "--nodes", "1", "--seconds", "1"]
    command = [sys.executable, "-m", "miniraft.sim", *runs, "--processes", "2"]
    output = subprocess.run(command, capture_output=True, text=True, check=True, cwd=ROOT).stdout
    assert [line.partition(":")[0] for line in output.splitlines()] == [
        "seed 5",
        "seed 6",
        "seed 7",
        "seed 8",
    ]
    assert main([*runs, "--processes", "1"]) == 0
    assert capsys.readouterr().out == output


@pytest.mark.parametrize(
    ("flags", "output"),
    [
        ("--nodes 10", "10 nodes: 1 to 9"),
        ("--operators -1", "-1 operators: 0 to 9"),
        ("--processes 0", "0 processes: at least 1"),
        ("--watches 101", "101 watch clients: 0 to 100"),
    ],
)
def test_command_rejects_options_out_of_range(flags, output, capsys):
    with pytest.raises(SystemExit):
        main(flags.split())
    assert output in capsys.readouterr().err


def test_command_says_how_to_replay_a_failure(capsys, monkeypatch):
    monkeypatch.setattr("miniraft.sim.settling._LIMIT_US", 0)
    flags = "--seed 5 --nodes 3 --seconds 2 --operators 0 --watches 2"
    assert main(flags.split()) == 1
    output = capsys.readouterr().out
    assert "VIOLATION" in output
    assert f"python -m miniraft.sim {flags} --trace" in output
