"""Admission control: shares a member fairly between its clients, and leaves time for Raft.

    socket --> input --> start --> wait for an event --> resume --> ... --> response
                 |         |         |                     |
                 CPU       CPU       a step of a long      CPU               the queues in which
                                     read, a write or                        each stage may wait
                                     a password hash

    scheduler.py    the queues, and the time that clients get in each turn of the event loop
    fair_queue.py   the order within one queue
    windows.py      how many writes or password hashes may be in progress
    stalls.py       the request timeout of writes that have waited
    clients.py      what is kept for each connection
    memory.py       the bound on the memory of requests
    monitor.py      metrics and the log line
    limits.py       the numbers

Nothing waits while the member keeps up. CPU time is measured, not estimated, so no request can be more
expensive than the scheduler assumes. A client is a connection. Its urgent calls, such as renewals, count as
a second client, and therefore do not queue behind its other calls.

The same queue orders a flood at a follower, whose window also bounds what it forwards to the leader.

These limits remain. After a stall, a large write that is close to its deadline may be dropped, although it
could have finished. Entries are applied in order, so a long write delays the later ones of every client. A
read-only transaction waits behind the queued writes of its connection. Events for existing watches are not
shared out, but batched. Ending 100,000 calls of a lost connection blocks a member for about a second.

What a client sees of this:

- Connections get equal shares of CPU time and of writes. A program with many connections gets many shares.
- Urgent calls do not queue behind others, even on the same connection: lease renewals and revocations,
  compaction, status, alarms, membership changes, `move-leader`, health checks and `/metrics`.
- A request that is still queued when its deadline passes or its client disconnects is dropped unexecuted.

Long lists of many clients share the CPU, so they can all time out, as in etcd. Such clients have to list in
pages, send fewer at once, or allow more time.
"""
