"""Reads the changes that a cluster still has, and reverts them: `etcdctl-py history` and `revert`."""
