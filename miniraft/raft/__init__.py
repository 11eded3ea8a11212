"""The Raft consensus algorithm as a deterministic state machine, without I/O or a clock.

Time arrives as `tick`, messages as `step` and completed disk writes as `persisted`. `ready` returns the
messages to send, the state to write and the committed entries to apply. The only source of randomness is
the generator passed in. Start reading with `message.py` and `raft.py`:

    raft.py         the state of one member, its events, and the message handlers for each role
    ready.py        what to write, send and apply, and in which order
    election.py     campaigning, voting and following a leader
    succession.py   who campaigns first when the leader's process has ended
    timer.py        the election timer
    leadership.py   check-quorum, leadership transfer and membership changes
    liveness.py     whether a peer is alive and makes progress, and when a leader gives way
    replication.py  log replication on the leader, with progress.py for each follower
    following.py    log replication on a follower
    proposals.py    appending proposals, and forwarding them to the leader
    read_index.py   linearizable reads without a log entry
    recovery.py     a member that restarts on a stale data directory
    log.py          the log in memory, and how much of it is durable
    narration.py    log messages for the events in observation.py

The paper is Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm" (2014). The thesis
is Ongaro's; it describes pre-vote (9.6), leadership transfer (3.10), membership changes (4) and read index
(6.4). Rules of the paper's figure 2 are quoted where they are implemented. A rule that is in neither the
paper nor the thesis is marked "Our addition"; docs/internals/beyond-the-paper.md lists them.
"""
