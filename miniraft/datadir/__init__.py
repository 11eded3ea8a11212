"""A member's data on disk. `directory.py` owns the directory, and `layout.py` names its files.

The log is written by `log_writer.py`, through `disk.py` and `syncs.py`. `staging.py`, `upgrade.py` and
`set_aside.py` change the directory as a whole. The keyspace's file is in `keyspace/`.
"""
