"""Deterministic simulation of a whole cluster: one process, virtual time, all randomness from one seed.

The members are the real ones (Raft, keyspace, log), driven by the simulator instead of `server/`. The
network delays and drops messages and is partitioned, disks lose unsynced data, clocks drift, and members
crash, pause, join and leave. Checkers that are independent of the members' code verify the guarantees.
To replay a failed run: `python -m miniraft.sim --seed N --trace`.

`simulation.py` is one run, `options.py` what its seed draws, and `world.py` what its parts share.

    cluster/   servers, disks and the network
    clients/   the load
    faults/    what goes wrong
    checkers/  what must hold all the same
    programs/  users' own programs in a simulated cluster
"""
