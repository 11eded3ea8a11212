"""Migration between etcd and miniraft: etcd's database file, snapshot import and export, `etcdutl-py`."""
