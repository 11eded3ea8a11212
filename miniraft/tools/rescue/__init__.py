"""`miniraft rescue`: saves what is left in damaged data directories of etcd or miniraft.

    files ─► reading/ ─► evidence ─► judging/ ─► plans ─► building ─► report, advice, a snapshot

`reading/` finds the states of each database and the entries of each log, however damaged. `judging/` does no
I/O: it says what is wrong, keeps divergent histories apart, and chooses a base state. `building` fills that
state's gaps from the other states, and replays the log on it. Whatever cannot be proven becomes a `Caveat`.
`evidence` defines the terms.

A result is complete only if there is no doubt. If a plan ends with one, the next is tried.
Intact files can still be stale: `judging/roster` says whether their member was a voter, and
`judging/replacing` stops a restore over a directory that has newer data. `tests/tools/rescue/generator.py`
checks that the doubts cover every difference from the true keyspace.
"""


class RescueError(Exception):
    """Nothing can be saved. The message says why, and what to do."""
