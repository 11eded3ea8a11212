"""A search of all executions of the real `Raft` in small clusters, within the bounds of `scenarios.py`.

member.py      one member: Raft, its disk, its retries of writes and its detection of stale data directories
numbering.py   numbers the states of a member, so that the real code runs once for each state and event
history.py     what was ever true, and the guarantees that follow from it
steps.py       a cluster's state, and the steps that lead on from it
progress.py    the majorities that must elect a leader
explore.py     breadth first, and random walks
conditions.py  the conditions of our own rules, to be taken out

`scenarios.py` has the bounds: the members, a few first steps that lead to a fragile moment, and the actions
that may follow. A table there combines each kind of membership change, between one and four voters, with a
rollback of the leader or a follower and a disk that has stopped syncing. The core takes the first step
or two of each scenario, and `make test-all` takes random steps beyond them.

A step is one action, such as a timeout, a write, a crash or a rollback, and then any number of waves of
messages within any group of members. The other messages are lost, or are overtaken and arrive late and
repeatedly. In each state from which a step is taken, every majority that docs/reference/reliability.md names
must elect a leader by itself.

`python -m tests.search --conditions` removes each condition of our own rules from the code in turn
(`conditions.py`). The search notices most of them. For the others only a unit test fails, which shows that
they work, but not that they are needed.
"""
