"""A member's data on disk: the directory (`directory.py` owns it), the log's files, the keyspace in LMDB."""
