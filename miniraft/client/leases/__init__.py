"""Leases, and what is built on them: locks, elections and keys that expire.

| object | one for each | the state that it owns |
|---|---|---|
| `Place` | `Lock` or `Leadership` | its current ticket, the fencing token, why it has to rejoin the queue |
| `Lease` | lease | the id, and the period of the last renewal |
| `LeaseStates` | lease | whether it is waiting, held, lost or released, and why |
| `Ticket`, a `Lease` | key in a queue | the key, when it was last known to exist, and a waiter's watch |
| `Renewer` | client | the keep-alive streams, the renewals that are due or unanswered, and why they fail |
| `KeyChecker` | client | when the keys are next read and watched, why reads fail, and its `KeyWatcher` |
| `KeyWatcher` | watch stream | the ticket of each watch id, and the probe in progress |

The last three work in the background, and assign to no field of a lease. They report what the cluster said
through `Lease._renewed`, `Ticket.seen` and `Lease._end`, which also takes the lease off their lists. A lease
does not depend on them to expire: `Lease._state` compares its period with the clock whenever it is read.

Within this package, a leading underscore on a lease's attribute only hides it from users.
"""
