"""Deterministic simulation of a whole cluster: one process, virtual time, all randomness from one seed.

The members are the real ones (Raft, keyspace, log), driven by the simulator instead of `server/`. The
network delays and drops messages and is partitioned, disks lose unsynced data, clocks drift, and members
crash, pause, join and leave. Checkers verify the guarantees, with a model of the keyspace that has logic of
its own. To replay a failed run: `python -m miniraft.sim --seed N --trace`.

`simulation.py` is one run, `options.py` generates its options from the seed, `world.py` is its shared state.

    cluster/   servers, disks and the network
    clients/   the load
    faults/    fault injection
    checkers/  the guarantees that must hold despite the faults
    programs/  users' own programs in a simulated cluster

With `--self-heal`, the members are pods that are deleted and scaled. Their volumes are lost, found again,
rolled back and restored from a backup, and their logs are corrupted. A simulated operator adds members by
hand and forces new clusters. Four more things must then hold:

- No second cluster forms, within the limit that the manual states.
- A voter that is desired, and has its data, is never removed.
- No member keeps restarting itself.
- In the end, the voters are exactly the pods. To get there, the operator may only run the commands that the
  members' logs ask for, and force a cluster after quorum loss.

The option `--auto-defragment` gives longer runs, which check that members take turns. With `--wrong-data`, a
member's data changes silently, and the corruption checks have to deal with it: see `faults/wrong_data.py`.

The faults of a run are these:

- Messages are lost, duplicated, reordered and queued on slow links. Machines crash, lose power and pause, and
  wall clocks jump. Disks fill up, hang, fail and corrupt data.
- Operators change the membership, users and permissions, and start members on wiped, restored and stale
  directories. Some stale ones have also lost their keyspace.
- At each start a member gets its own flags and thresholds, so small data takes the code paths of large data.

When the faults end, a bare majority has to elect a leader. In half of the runs, one member then keeps a
broken connection or a hanging disk; writes must still resume, and abandoned leases expire.

The checkers do use the members' code to decode log entries, and the checker of leases asks Raft what a quorum
is.
"""
