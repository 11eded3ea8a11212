"""`miniraft rescue`: saves what is left in damaged data directories of etcd or miniraft.

    files ─► reading/ ─► evidence ─► judging/ ─► plans ─► building ─► report, advice, a snapshot

`reading/` finds the states of each database and the entries of each log, however damaged. `judging/` does no
I/O: it says what is wrong, keeps histories apart, and chooses a state to begin with. `building` fills that
state's holes from the others, and replays the log on it. Whatever cannot be proven becomes a `Doubt`.

A result is complete only if there is no doubt. If a plan ends with one, the next is tried.
Sound files can still be old: `judging/roster` says whose they are, and `judging/replacing` stops a restore
over a directory that has more. `tests/tools/rescue/generator.py` checks that the doubts cover every
difference from the truth.
"""


class RescueError(Exception):
    """Nothing can be saved. The message says why, and what to do."""
