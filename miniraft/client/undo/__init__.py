"""Reads the changes that a cluster still has, and reverts them: `miniraft history` and `revert`.

Both speak only etcd's API, so a live cluster and what `miniraft open` serves are the same to them.
`changes.py` is a watch that ends when the member says that it has sent everything. `revert.py` plans with
keys and digests, and writes in transactions that compare each key's revision.
"""
