"""`etcdutl-py`: works on snapshots and data directories, without a server."""
