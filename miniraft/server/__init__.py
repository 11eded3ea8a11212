"""Runs a member as a process, on asyncio, with a real clock and real sockets. Its files are in `datadir/`.

`server.py` has the life of the process. `node.py` passes events to the member and carries out its effects. A
package imports only those below it in this list:

    start/      how a member comes to belong to a cluster, and when it is ready
    keyspace/   work on the whole keyspace: defragmentation, hashes and snapshots
    discovery/  finds the first members through DNS or a discovery service
    peers/      the connections between members
    config/     flags, environment variables and the YAML file, and the settings of each part
    network/    listeners, connections and the garbage that they leave, name lookups
    tls/        certificates and handshakes
    reporting/  the log of the process

After a burst, a member on glibc returns the freed memory to the system within seconds.
`miniraft.testing.Etcd` runs in a user's process, and leaves its heap, garbage collector, signals and limits
alone.
"""
