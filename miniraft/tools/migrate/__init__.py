"""Makes data directories from etcd's data: a restore, the takeover of a directory, and `etcdutl-py`."""
