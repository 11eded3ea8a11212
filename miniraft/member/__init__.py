"""One cluster member as a synchronous object: events in, effects out, with no I/O and no clock.

The files at the top are the path of a request. It enters by `service.py`, is checked (`validation.py`),
waits (`requests.py`, `writes.py`, `reads.py`) and becomes a log entry (`proposals.py`, `commands.py`).
Once committed, it is applied (`committed.py`, `apply.py`). `member.py` holds these parts together, and
`driver.py` carries out its effects.

    auth/         users, roles and tokens
    leases/       the leader renews leases and lets them expire
    membership/   the member list and its changes
    start/        the first state of a member, its restart, and when it may serve
    identity/     recognises peers, and data directories that are wiped, foreign or stale
    healing/      --self-heal: replaces lost members, grows and shrinks the cluster
    maintenance/  compaction, defragmentation, alarms and corruption checks
    monitoring/   what a member records for metrics and viewers

Every stage of a write works in batches:

1. All requests of one iteration of the event loop become one list of entries, one record for the disk and one
   message for each follower. A follower forwards its proposals as one batch too.
2. The leader syncs its write-ahead log while the followers sync theirs. Batches that arrive during a sync
   share the next one (group commit). The event loop writes to the page cache, and a thread syncs it.
3. Each member sends new entries to its disk before it applies the committed ones. All responses of one
   iteration leave in one write per connection.

A single put wakes each of three processes several times, often with cold CPU caches. A batch shares that
cost, which is why miniraft does best with many clients.
"""
