"""Runs a member as a process, on asyncio, with a real clock and real sockets. Its files are in `datadir/`.

`server.py` starts and stops the member. `node.py` passes events to it and carries out its effects.

    config/     flags, environment variables and the YAML file
    start/      how a member comes to belong to a cluster, and when it is ready
    discovery/  finds the first members through DNS or a discovery service
    network/    listeners, connections and name lookups
    tls/        certificates and handshakes
    peers/      the connections between members
    keyspace/   work on the whole keyspace: defragmentation, hashes, snapshots and repair
    reporting/  the log of the process, and its warnings
"""
