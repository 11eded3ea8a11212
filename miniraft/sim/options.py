"""The parameters of a run, and how they are generated from its seed.

With all faults in every run, the cluster would mostly be down, and one fault would hide what another is about
to reveal. So each seed has one of a few themes, with much of some faults, and a random few of the others
(swarm testing). The sizes and the kinds of clients are chosen independently, unless the theme needs some.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from random import Random
from typing import Any, NamedTuple


@dataclass(frozen=True, slots=True)
class Options:
    """The parameters of one run: its size, clients and faults.

    Times are virtual. A rate is the mean number of events per second of the safety phase.
    """

    nodes: int = 3
    safety_ms: int = 12_000  # duration of the safety phase, in which faults are injected
    # Network
    delay_us: tuple[int, int] = (200, 3_000)  # minimum and maximum delay of a message
    slow_share: float = 0.02  # messages that take ten times as long, and so are reordered
    late_share: float = 0.001  # messages that arrive up to several seconds late
    link_bytes_per_second: int = 0  # of each connection between two members; 0: unlimited
    drop_share: float = 0.01
    duplicate_share: float = 0.01
    probe_interval_us: tuple[int, int] = (200_000, 500_000)  # between two checks of which peers are reachable
    # Disk
    sync_us: tuple[int, int] = (100, 5_000)
    commit_us: tuple[int, int] = (1_000, 50_000)  # of the store
    segment_bytes: int = 4_096
    # Time
    clock_drift: float = 0.05  # maximum relative error in the length of a tick
    apply_step_us: int = 0  # at most, for each step of a long write
    turn_us: int = 0  # between two steps of a long read or response
    # Members
    snapshot_count: int = 200
    catchup_entries: int = 50
    pre_vote: bool = True
    check_quorum: bool = True
    max_append_bytes: int = 4_096
    max_inflight_appends: int = 8
    max_probe_bytes: int = 8_192
    max_unstored_bytes: int = 0  # of `member/backpressure.py`; 0: its default, which is never reached
    quota_bytes: int = 0  # 0: etcd's default, and no alarm is ever raised
    lineage: int = 0  # not 0: the cluster was restored from a snapshot
    varies_members: bool = False  # see `cluster/variation.py`
    quick_start: bool = False  # as in `server/`, a start does not wait for ticks and timeouts
    # Clients
    clients: int = 6
    keys: int = 5
    think_us: tuple[int, int] = (1_000, 30_000)  # between two requests of one client
    compaction_share: float = 0.02  # of requests; a compaction hides what a slow watch has missed
    timeout_us: int = 1_500_000  # the mean for one request
    patient_share: float = 0.1  # requests whose client waits long enough for any answer
    lease_clients: int = 3
    lease_holders: int = 0  # keep one lease each at the same member, while long writes are applied
    watch_clients: int = 0
    watch_pause_us: int = 0  # not 0: even a single watcher pauses, this long for each message
    lock_clients: int = 0
    users: tuple[str, ...] = ()  # the users that clients act as; empty: authentication stays disabled
    certified: tuple[str, ...] = ()  # those of them with a certificate; the others log in for a token
    # Membership
    operators: int = 0  # clients that change the membership
    operator_think_us: tuple[int, int] = (20_000, 1_500_000)  # between two requests of one operator
    learner_share: float = 0.5  # of added members
    strict_share: float = 0.5  # members that run with --strict-reconfig-check
    accept_removed_peers: bool = False  # messages from removed members reach Raft
    self_heal: bool = False  # the servers are `nodes` pods: see `faults/statefulset.py`
    statefulset: bool = False  # and read their number, which changes
    outdated_flags: bool = False  # without `statefulset`: once all pods vote, their flags lack the later ones
    auto_defragment: bool = False  # see `cluster/defragmentation.py`; needs a membership that does not change
    # Faults
    lost_volume_rate: float = 0.0  # these eight need `self_heal`
    found_volume_rate: float = 0.0  # a lost volume is mounted again
    restored_volume_rate: float = 0.0  # one pod's directory is restored from a backup
    addition_rate: float = 0.0  # `member add`, by hand
    force_rate: float = 0.0  # --force-new-cluster
    pod_restart_rate: float = 0.0
    scale_rate: float = 0.0
    api_outage_rate: float = 0.0
    slow_look_share: float = 0.03  # a healer's probes and their answers that take up to a second
    crash_rate: float = 0.15
    all_crash_rate: float = 0.02
    stop_rate: float = 0.05
    pause_rate: float = 0.1
    partition_rate: float = 0.2
    isolated_leader_rate: float = 0.05  # a leader is isolated, usually for longer than the election timeout
    disk_full_rate: float = 0.03
    disk_hang_rate: float = 0.03  # no sync of the WAL returns
    keyspace_hang_rate: float = 0.0  # no commit of the keyspace returns
    connection_fault_rate: float = 0.0  # see `cluster/connection_faults.py`
    half_broken_rounds: int = 0  # of `faults/half_broken.py`, after the safety phase
    disk_failure_rate: float = 0.03  # a sync fails
    bit_flip_rate: float = 0.0
    value_damage_rate: float = 0.0  # a disk damages a value of the store
    wrong_data: bool = False  # see `faults/wrong_data.py`; excludes other damage to a directory
    clock_jump_rate: float = 0.1  # the wall clock jumps
    transfer_rate: float = 0.1
    disconnect_rate: float = 0.1
    mix_up_rate: float = 0.0  # a member is started on a wiped, restored or copied directory
    rollback_rate: float = 0.0  # a directory is copied, and soon replaced with that copy
    crash_in_install_share: float = 0.3  # snapshot installations that crash between log and store
    fault_ms: tuple[int, int] = (50, 4_000)  # duration of a fault
    # Faults aimed at an event: see `faults/aimed_faults.py`
    after_vote_share: float = 0.0
    after_election_share: float = 0.0
    after_change_share: float = 0.0
    after_rollback_share: float = 0.0
    before_change_share: float = 0.0
    echo_share: float = 0.0  # new leaders that receive duplicates of old messages
    after_append_rate: float = 0.0
    after_forwarding_rate: float = 0.0

    def __post_init__(self) -> None:
        if not 1 <= self.nodes <= 9:
            raise ValueError(f"{self.nodes} nodes: 1 to 9 can be simulated")
        if not 0 <= self.operators <= 9:
            raise ValueError(f"{self.operators} operators: 0 to 9 can be simulated")
        if not 0 <= self.watch_clients <= 100:
            raise ValueError(f"{self.watch_clients} watch clients: 0 to 100 can be simulated")


# No faults and no simulated clients. The clock drift is realistic, because leases depend on it.
CALM = Options(
    clients=0,
    lease_clients=0,
    clock_drift=0.001,
    **{name: 0.0 for name in Options.__slots__ if name.endswith(("_rate", "_share"))},  # type: ignore[arg-type]
)


class Overrides(NamedTuple):
    """Options that are given explicitly instead of being generated from the seed."""

    nodes: int | None = None
    safety_ms: int | None = None
    operators: int | None = None
    watch_clients: int | None = None
    self_heal: bool | None = None
    auto_defragment: bool | None = None
    wrong_data: bool | None = None


USERS = ("", "root", "alice", "bob")  # the first is anonymous
_USUAL = {  # how frequent each fault is, on average, in a run that has it
    "crash_rate": 0.3,
    "all_crash_rate": 0.05,
    "stop_rate": 0.1,
    "pause_rate": 0.2,
    "partition_rate": 0.4,
    "isolated_leader_rate": 0.15,
    "disk_full_rate": 0.06,
    "disk_hang_rate": 0.1,
    "disk_failure_rate": 0.1,
    "bit_flip_rate": 0.1,
    "value_damage_rate": 0.3,
    "clock_jump_rate": 0.2,
    "transfer_rate": 0.3,
    "disconnect_rate": 0.5,
    "mix_up_rate": 0.4,
    "rollback_rate": 0.8,
    "after_vote_share": 0.2,
    "after_election_share": 0.15,
    "after_change_share": 0.1,
    "before_change_share": 0.2,
    "after_rollback_share": 0.5,
    "echo_share": 0.5,
    "after_append_rate": 0.2,
    "after_forwarding_rate": 0.2,
}
_OTHER_FAULTS_SHARE = 0.15  # the chance of each fault that a theme does not name
_MANY_LEASES_SHARE = 0.02
_SEVERAL = (3, 3, 3, 5)
_FAST_NETWORK = ((100, 1_000), (100, 5_000))
_BUSY_OPERATORS = {
    "operators": (2,),
    "operator_think_us": ((20_000, 200_000),),
    "mix_up_rate": (0.0,),
    "clients": (1, 2),
    "think_us": ((20_000, 200_000),),
    "lock_clients": (0,),
    "delay_us": _FAST_NETWORK,
    "drop_share": (0.0, 0.01),
    "safety_ms": (10_000,),
}
# For each theme, the values that some options are chosen from. Consecutive seeds take the themes in turn.
_THEMES: dict[str, dict[str, tuple[Any, ...]]] = {
    "a bit of everything": {name: (0.0, usual / 2, usual) for name, usual in _USUAL.items()}
    | {"safety_ms": (8_000, 14_000)},
    "deposed leaders": {
        "nodes": (3, 5, 5),
        "safety_ms": (6_000,),
        "after_append_rate": (2.0,),
        "delay_us": _FAST_NETWORK,
        "drop_share": (0.0, 0.01),
        "think_us": ((500, 200_000),),
        "check_quorum": (True, False),
        "lease_clients": (10,),
        "operators": (0,),
    },
    "changing membership": _BUSY_OPERATORS
    | {
        "strict_share": (0.0, 0.0, 0.3),
        "transfer_rate": (0.3, 1.5),
        "after_change_share": (0.0, 0.2),
        "before_change_share": (0.0, 0.3),
    },
    "changing leaders, late messages": {
        "nodes": (3,),
        "transfer_rate": (1.5, 4.0),
        "echo_share": (1.0,),
        "late_share": (0.02, 0.1),
        "duplicate_share": (0.05,),
        "delay_us": _FAST_NETWORK,
        "lease_clients": (10,),
        "operators": (0,),
    },
    "brief crashes, small batches": {
        "nodes": _SEVERAL,
        "safety_ms": (5_000,),
        "crash_rate": (0.5,),
        "sync_us": ((100, 40_000),),
        "slow_share": (0.1,),
        "all_crash_rate": (0.0, 0.2),
        "disk_hang_rate": (2.0,),  # so that followers have batches which they have not acknowledged
        "drop_share": (0.05,),
        "delay_us": _FAST_NETWORK,
        "clients": (6,),
        "keys": (3, 10),
        "watch_clients": (4,),
        "watch_pause_us": (50_000,),
        "compaction_share": (0.0,),
        "think_us": ((500, 40_000),),
        "max_inflight_appends": (256,),
        "after_vote_share": (0.0, 0.3),
        "fault_ms": ((10, 300),),
        "max_append_bytes": (128, 256),
        "pre_vote": (True, False),
    },
    "membership with a fragile quorum": _BUSY_OPERATORS
    | {
        "nodes": (3,),
        "safety_ms": (12_000,),  # a connection counts as healthy after five seconds
        "strict_share": (0.7, 1.0),
        "operators": (1,),  # another would make the change before the isolation is noticed
        "before_change_share": (0.7,),
        "lease_clients": (0,),
    },
    "lagging followers": {
        "nodes": (3,),
        "after_forwarding_rate": (2.0,),
        "transfer_rate": (1.0,),
        "snapshot_count": (5,),
        "catchup_entries": (1,),
        "crash_in_install_share": (0.0, 0.1),
        "delay_us": _FAST_NETWORK,
        "watch_clients": (6,),
        "watch_pause_us": (0, 50_000, 50_000),
        "keys": (3, 10),
        "think_us": ((500, 60_000),),
        "pre_vote": (True,),
        "operators": (0,),
    },
    "removed members that linger": _BUSY_OPERATORS
    | {
        "nodes": (3, 5),
        "safety_ms": (6_000,),
        "users": ((), USERS),
        "strict_share": (0.0,),
        "operators": (1,),
        "before_change_share": (0.8,),
        "accept_removed_peers": (True,),
        "pre_vote": (True,),
    },
    "wrong directories, bad disks": {
        "nodes": _SEVERAL,
        "delay_us": _FAST_NETWORK,
        "safety_ms": (12_000,),
        "mix_up_rate": (1.0, 2.0),
        "after_rollback_share": (1.0,),
        "fault_ms": ((500, 1_500),),
        "bit_flip_rate": (0.0, 0.0, 0.1),
        "value_damage_rate": (0.0, 0.2),
        "clients": (1, 2),
        "think_us": ((20_000, 200_000),),
        "operators": (0,),
    },
    "stale data directories": {
        "nodes": (2, 3, 3, 3, 5),
        "delay_us": _FAST_NETWORK,
        "drop_share": (0.0, 0.01),
        "rollback_rate": (1.5,),
        "after_rollback_share": (1.0,),
        "mix_up_rate": (0.0,),
        "clients": (2,),
        "think_us": ((20_000, 200_000),),
        "timeout_us": (300_000,),
        "operators": (0, 1),
        "safety_ms": (9_000,),
    },
    "a lone member grows by learners": _BUSY_OPERATORS
    | {
        "nodes": (1,),
        "safety_ms": (5_000,),
        "operators": (1,),
        "learner_share": (1.0,),
        "strict_share": (1.0,),
        "before_change_share": (1.0,),
        "clients": (0,),  # so that an isolated learner stays in sync
        "lease_clients": (0,),
        "users": ((),),
    },
}
# Laid over the theme. A stand-in (`mix_up_rate`) has no healer, so pods get wrong directories in other ways.
_SELF_HEAL: dict[str, tuple[Any, ...]] = {
    "statefulset": (True, True, False),
    "nodes": (2, 3, 3, 3, 5, 5),
    "safety_ms": (12_000, 20_000),
    "lost_volume_rate": (0.1, 0.3, 1.0),
    "pod_restart_rate": (0.0, 0.2, 0.6),
    "scale_rate": (0.1, 0.2, 0.5),
    "api_outage_rate": (0.0, 0.1),
    "slow_look_share": (0.03, 0.03, 0.5),
    "probe_interval_us": ((200_000, 500_000), (500_000, 2_000_000)),
    "commit_us": (*[(500, 5_000), (500, 50_000)] * 2, (500, 1_500_000)),  # some learners are slow
    "clients": (1, 2),
    "think_us": ((50_000, 600_000),),
    "lease_clients": (0, 0, 1),
    "watch_clients": (0, 0, 1),
    "lock_clients": (0,),
    "accept_removed_peers": (False,),
    "operators": (0,),
    "mix_up_rate": (0.0,),
    "rollback_rate": (0.0, 1.5, 3.0),
    "after_rollback_share": (0.0, 0.5),
    "bit_flip_rate": (0.0, 1.5),
    "found_volume_rate": (0.0, 0.3, 1.5),
    "restored_volume_rate": (0.0, 0.2),
    "addition_rate": (0.0, 0.3),
    "force_rate": (0.0, 0.0, 0.15),
}
# Laid over the theme. Members take turns only while all are healthy, and a turn takes seconds.
_AUTO_DEFRAGMENT: dict[str, Any] = {
    "nodes": 3,
    "safety_ms": 40_000,
    "operators": 0,
    "clients": 1,
    "think_us": (100_000, 1_000_000),
    "lease_clients": 0,
    "lock_clients": 0,
    "watch_clients": 0,
    "drop_share": 0.0,
}
# Laid over the theme. The checks promise nothing once most members have lost their data in other ways.
_WRONG_DATA: dict[str, Any] = dict.fromkeys(
    ("bit_flip_rate", "value_damage_rate", "mix_up_rate", "rollback_rate", "found_volume_rate"), 0.0
)


def generate_options(seed: int, overrides: Overrides = Overrides()) -> Options:  # noqa: B008 (it is immutable)
    """Generates a run's options from its seed, then applies `overrides`. Raises ValueError."""
    random = Random(f"{seed} options")
    theme = [*_THEMES.values()][seed % len(_THEMES)]
    values: dict[str, Any] = {
        name: usual * random.uniform(0.3, 2) if random.random() < _OTHER_FAULTS_SHARE else 0.0
        for name, usual in _USUAL.items()
    }
    values |= {name: random.choice(choices) for name, choices in theme.items()}
    values = _generate_half_broken(Random(f"{seed} half broken")) | values
    if overrides.self_heal:
        if overrides.operators:
            raise ValueError("with --self-heal, the members change the membership: omit --operators")
        healing = Random(f"{seed} self-heal")
        calm = healing.choice((0.1, 0.3, 1.0))  # the other faults must leave time to heal
        values = {name: value * calm if name in _USUAL else value for name, value in values.items()}
        values |= {name: healing.choice(choices) for name, choices in _SELF_HEAL.items()}
    if overrides.auto_defragment:
        if overrides.operators or overrides.self_heal:
            raise ValueError("--auto-defragment needs members that stay: omit --operators and --self-heal")
        values = {name: value / 20 if name.endswith("_rate") else value for name, value in values.items()}
        values |= _AUTO_DEFRAGMENT
    if overrides.wrong_data:
        values |= _WRONG_DATA | {"nodes": values.get("nodes", Random(f"{seed} wrong data").choice(_SEVERAL))}
    values |= {name: value for name, value in overrides._asdict().items() if value is not None}
    options = replace(_generate_sizes_and_clients(random), **values)
    if options.self_heal:
        return replace(
            options, outdated_flags=not options.statefulset and Random(f"{seed} flags").random() < 0.7
        )
    is_chosen = not options.operators and Random(f"{seed} flags").random() < 0.5
    return replace(options, auto_defragment=options.auto_defragment or is_chosen)


def _generate_half_broken(random: Random) -> dict[str, Any]:
    values: dict[str, Any] = {
        "connection_fault_rate": random.choice((0.0, 0.0, 0.0, 0.4)),
        "keyspace_hang_rate": random.choice((0.0, 0.0, 0.0, 0.4)),
        "max_unstored_bytes": random.choice((0, 2_000)),
        "half_broken_rounds": random.choice((0, 1)),
    }
    if random.random() < _MANY_LEASES_SHARE:  # more streams than a connection between members has calls
        values |= {"lease_holders": 100, "apply_step_us": 300_000, "users": USERS}
    return values


def _generate_sizes_and_clients(random: Random) -> Options:
    slow_network = random.random() < 0.2
    lossy = random.random() < 0.4
    return Options(
        nodes=random.choice((1, 3, 3, 3, 3, 5)),
        safety_ms=random.randrange(5_000, 9_000),
        delay_us=(500, 60_000) if slow_network else (100, random.choice((1_000, 5_000))),
        slow_share=random.choice((0.0, 0.02, 0.1)),
        late_share=random.choice((0.0, 0.001, 0.01)),
        drop_share=random.choice((0.01, 0.03, 0.15)) if lossy else 0.0,
        duplicate_share=random.uniform(0.01, 0.1) if lossy else 0.0,
        sync_us=(50, random.choice((500, 5_000, 40_000))),
        commit_us=(500, random.choice((5_000, 50_000, 400_000))),
        segment_bytes=random.choice((1_024, 4_096, 65_536)),
        clock_drift=random.choice((0.0, 0.05, 0.2)),
        snapshot_count=random.choice((5, 40, 200)),
        catchup_entries=random.choice((1, 10, 50, 200)),
        pre_vote=random.random() < 0.8,
        check_quorum=random.random() < 0.8,
        max_append_bytes=random.choice((1, 256, 4_096, 1_048_576)),
        max_inflight_appends=random.choice((1, 4, 256)),
        quota_bytes=random.choice((0, 0, 0, 10**9, 10**9, 10_000)),
        lineage=random.choice((0, 0, 1)),
        clients=random.randrange(2, 7),
        keys=random.choice((1, 3, 3, 10, 10, 200)),
        think_us=(500, random.choice((40_000, 100_000, 200_000))),
        compaction_share=random.choice((0.0, 0.02, 0.02)),
        timeout_us=random.choice((300_000, 1_500_000)),
        patient_share=random.choice((0.02, 0.1)),
        lease_clients=random.choice((0, 0, 3)),
        watch_clients=random.choice((0, 3, 6)),
        watch_pause_us=random.choice((0, 2_000, 50_000)),
        lock_clients=random.choice((0, 0, 0, 2)),
        users=random.choice(((), (), USERS)),
        certified=random.choice(((), ("bob",), ("bob", "root"), ("alice", "bob", "root"))),
        operators=random.choice((0, 0, 1, 2)),
        operator_think_us=(20_000, random.choice((300_000, 1_500_000))),
        strict_share=random.choice((0.0, 0.5, 1.0)),
        accept_removed_peers=random.random() < 0.5,
        fault_ms=(50, random.choice((1_000, 4_000))),
        link_bytes_per_second=random.choice((2_000, 8_000, 30_000)) if random.random() < 0.25 else 0,
        max_probe_bytes=random.choice((0, 8_192, 8_192)),
        varies_members=True,
        apply_step_us=random.choice((0, 2_000, 10_000)),
        turn_us=random.choice((0, 0, 2_000)),
    )
