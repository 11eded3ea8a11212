"""The parameters of a run. They are drawn from the seed, so different seeds test different fault mixes."""

from __future__ import annotations

from dataclasses import dataclass, replace
from random import Random
from typing import NamedTuple


@dataclass(frozen=True, slots=True)
class Options:
    """Times are virtual. A rate is the mean number of events per second of the safety phase."""

    nodes: int = 3
    safety_ms: int = 12_000  # duration of the safety phase, in which faults are injected
    # Network
    delay_us: tuple[int, int] = (200, 3_000)  # minimum and maximum delay of a message
    slow_share: float = 0.02  # messages that take ten times as long, and so are reordered
    late_share: float = 0.001  # messages that arrive up to several seconds late
    drop_share: float = 0.01
    duplicate_share: float = 0.01
    probe_interval_us: tuple[int, int] = (200_000, 500_000)  # between two checks of which peers are reachable
    # Disk
    sync_us: tuple[int, int] = (100, 5_000)
    commit_us: tuple[int, int] = (1_000, 50_000)  # of the store
    segment_bytes: int = 4_096
    # Time
    clock_drift: float = 0.05  # maximum relative error in the length of a tick
    turn_us: int = 0  # between two steps of a long read or response
    # Members
    snapshot_count: int = 200
    catchup_entries: int = 50
    pre_vote: bool = True
    check_quorum: bool = True
    max_append_bytes: int = 4_096
    max_inflight_appends: int = 8
    quota_bytes: int = 0  # 0: etcd's default, which no run comes near
    lineage: int = 0  # not 0: the cluster was restored from a snapshot
    ids_name_origin: bool = False  # request ids begin with 16 bits of the member id, as in `server/`
    # Clients
    clients: int = 6
    keys: int = 5
    think_us: tuple[int, int] = (1_000, 30_000)  # between two requests of one client
    lease_clients: int = 3
    watch_clients: int = 0
    watch_pause_us: int = 0  # not 0: even a single watcher pauses, this long for each message
    lock_clients: int = 0
    users: tuple[str, ...] = ()  # the users that clients act as; empty: authentication stays disabled
    # Membership
    operators: int = 0  # clients that change the membership
    operator_think_us: tuple[int, int] = (20_000, 1_500_000)  # between two requests of one operator
    strict_share: float = 0.5  # members that run with --strict-reconfig-check
    accept_removed_peers: bool = False  # messages from removed members reach Raft
    # Faults
    crash_rate: float = 0.15
    all_crash_rate: float = 0.02
    stop_rate: float = 0.05
    pause_rate: float = 0.1
    partition_rate: float = 0.2
    isolated_leader_rate: float = 0.05  # a leader is isolated, usually for longer than the election timeout
    disk_full_rate: float = 0.03
    disk_hang_rate: float = 0.03  # no sync returns
    disk_failure_rate: float = 0.03  # a sync fails
    bit_flip_rate: float = 0.0
    value_damage_rate: float = 0.0  # a disk damages a value of the store
    clock_jump_rate: float = 0.1  # the wall clock jumps
    transfer_rate: float = 0.1
    disconnect_rate: float = 0.1
    mix_up_rate: float = 0.0  # a member is started on a wiped, restored or copied directory
    crash_in_install_share: float = 0.3  # snapshot installations that crash between log and store
    fault_ms: tuple[int, int] = (50, 4_000)  # duration of a fault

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
    """Options that are given explicitly instead of being drawn."""

    nodes: int | None = None
    safety_ms: int | None = None
    operators: int | None = None
    watch_clients: int | None = None


def draw_options(seed: int, overrides: Overrides = Overrides()) -> Options:  # noqa: B008 (it is immutable)
    """Returns the options for a seed. Half of the runs drop no messages; each kind of fault may be off."""
    random = Random(f"{seed} options")
    slow_network = random.random() < 0.3
    lossy = random.random() < 0.5

    def sometimes(rate: float, chance: float = 0.7) -> float:
        return rate * random.uniform(0.3, 2) if random.random() < chance else 0.0

    drawn = Options(
        nodes=random.choice((1, 3, 3, 3, 5)),
        safety_ms=random.randrange(6_000, 14_000),
        delay_us=(500, 60_000) if slow_network else (100, random.choice((1_000, 5_000))),
        slow_share=random.choice((0.0, 0.02, 0.1)),
        late_share=random.choice((0.0, 0.001, 0.01)),
        drop_share=random.uniform(0.01, 0.15) if lossy else 0.0,
        duplicate_share=random.uniform(0.01, 0.1) if lossy else 0.0,
        sync_us=(50, random.choice((500, 5_000, 40_000))),
        commit_us=(500, random.choice((5_000, 50_000, 400_000))),
        segment_bytes=random.choice((1_024, 4_096, 65_536)),
        clock_drift=random.choice((0.0, 0.05, 0.2)),
        snapshot_count=random.choice((5, 40, 200)),
        catchup_entries=random.choice((1, 10, 50, 200)),
        pre_vote=random.random() < 0.8,
        check_quorum=random.random() < 0.8,
        max_append_bytes=random.choice((256, 4_096, 1_048_576)),
        max_inflight_appends=random.choice((1, 4, 256)),
        quota_bytes=random.choice((0, 0, 0, 0, 10_000)),
        clients=random.randrange(2, 9),
        keys=random.choice((1, 3, 3, 10, 10, 200)),
        think_us=(500, random.choice((20_000, 40_000, 200_000))),
        lease_clients=random.choice((0, 3)),
        watch_clients=random.choice((0, 2, 4)),
        lock_clients=random.choice((0, 0, 2)),
        users=random.choice(((), (), (), ("", "root", "alice", "bob"))),
        operators=random.choice((0, 0, 1, 2)),
        operator_think_us=(20_000, random.choice((300_000, 1_500_000))),
        strict_share=random.choice((0.0, 0.5, 1.0)),
        accept_removed_peers=random.random() < 0.5,
        crash_rate=sometimes(0.3),
        all_crash_rate=sometimes(0.05),
        stop_rate=sometimes(0.1),
        pause_rate=sometimes(0.2),
        partition_rate=sometimes(0.4),
        isolated_leader_rate=sometimes(0.15, 0.5),
        disk_full_rate=sometimes(0.06, 0.3),
        disk_hang_rate=sometimes(0.1, 0.3),
        disk_failure_rate=sometimes(0.1, 0.3),
        bit_flip_rate=sometimes(0.1, 0.3),
        clock_jump_rate=sometimes(0.2, 0.5),
        transfer_rate=sometimes(0.2),
        disconnect_rate=sometimes(0.5),
        value_damage_rate=sometimes(0.3, 0.5),
        mix_up_rate=sometimes(0.6, 0.5),
        lineage=random.choice((0, 0, 1)),
        watch_pause_us=random.choice((0, 2_000, 20_000)),
    )
    given = {name: value for name, value in overrides._asdict().items() if value is not None}
    return replace(drawn, **given)
