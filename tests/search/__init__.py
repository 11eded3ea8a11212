"""A search of all executions of the real `Raft` in small clusters, within the bounds of `scenarios.py`.

member.py      one member: Raft, its disk, its retries of writes and its detection of stale data directories
numbering.py   numbers the states of a member, so that the real code runs once for each state and event
history.py     what was ever true, and the guarantees that follow from it
steps.py       a cluster's state, and the steps that lead on from it
progress.py    the majorities that must elect a leader
explore.py     breadth first, and random walks
conditions.py  the conditions of our own rules, to be taken out
"""
