"""The multi-version keyspace, compatible with etcd's. All I/O goes through the `Store` interface.

A compaction first hashes the keyspace in bounded steps, then deletes old revisions. The last ten hashes are
kept, so members that made the same compactions can be compared without computing new ones.

Values stay on disk in etcd's own layout (revision to serialized `KeyValue`), so `HashKV` returns the same
hash as etcd, and responses are assembled without decoding them. An index in memory maps each key to its
revisions.
"""
