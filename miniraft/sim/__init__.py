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
"""
