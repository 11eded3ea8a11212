"""The keyspace in an LMDB file.

A write waits in `uncommitted.py`, inside `lmdb_store.py`, until `store_committer.py` begins a commit.
`packing.py` compresses large values. `reclaiming.py` frees the space of compacted revisions, and
`rewriting.py` defragments the whole file. `open_file.py` keeps a file open for as long as a
`committed_state.py` is being read.
"""
