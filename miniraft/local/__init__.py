"""Runs processes and a local cluster. Nothing here shows anything: `view/` does.

`state`, `membership` and `partitions` do no I/O, so the playground uses them in a browser too.
"""
