"""Makes data directories from etcd's data: a restore, an in-place migration, and `etcdutl-py`."""
