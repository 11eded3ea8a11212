"""Import and export of snapshots in etcd's format: a bbolt file followed by its SHA-256 hash."""
