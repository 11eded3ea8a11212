"""Work on the whole keyspace of a running member: defragmentation, hashes and snapshots."""
