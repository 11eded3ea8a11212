"""Work on the whole keyspace of a running member: defragmentation, hashes and snapshots.

A member needs more memory during two tasks, because it has to hold the data that clients write while the task
runs. One is a defragmentation. The other is sending a snapshot to another member, for which the leader holds
up to 256 MiB.
"""
