"""Runs processes and a local cluster. Nothing here shows anything: `view/` does.

`state`, `membership` and `partitions` do no I/O, so the playground uses them in a browser too.

Only this package starts and signals processes, apart from a member's own helper and programs that are simply
waited for. It has the one implementation of each of these:

    process.py      a process with a typed state: stop, wait, then kill; restart with back-off
    fork_server.py  starting a program so that it ends with its parent
    cluster.py      the members of a local cluster, with the program as a parameter
    membership.py   add, remove and replace, over an `Owner` of real or simulated members
    restore.py      restoring a snapshot for all members, or none
    partitions.py   which member is told of which cut, and when
    control.py      requests from another terminal, to `miniraft cluster` or a drill's kubelet
    launchers.py    scripts that start our programs under etcd's names
    logs.py         following a log

`EtcdCluster` tells a member of a cut on the peer port, which needs no user; a view on the client port, the
only one that it knows.
"""
