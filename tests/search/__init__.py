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
rollback of the leader or a follower and a disk that has stopped syncing. `make test-all` takes the first step
or two of each scenario, and `make test-long` takes random steps beyond them.
"""
