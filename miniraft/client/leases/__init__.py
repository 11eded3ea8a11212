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

A lock survives slow or failed members if one endpoint responds within a quarter of its TTL. If the endpoint
is a load balancer, that time applies to a healthy member behind it. The limit falls to a twelfth of the TTL,
such as 1 s for a TTL of 12 s, in three cases:

- The client has to log in again, because its authentication token has expired.
- The client connects through a load balancer, and one of three members fails.
- The client has `transport="grpcio"`. Its locks also need responses from most endpoints, not only from one.

Many leases need spare CPU time: 330 leases with a TTL of 10 seconds need 100 renewals a second. etcd answers
one client's renewals one at a time, and a follower asks the leader about each of them. So on an overloaded
machine, such a client can lose any of its leases, while a client with a single lease keeps its lease.

Three rare cases can also lose a lock:

- An etcd member is stopped with SIGTERM, and the client can reach no other member. For 7 seconds, etcd then
  serves only the streams that are already open. For a lock, that counts as an outage, except on a
  single-member cluster of etcd 3.4.31, 3.5.13 or later. Use a TTL of 15 seconds or more.
- An etcd leader resumes after a pause that was longer than the TTL. It may then revoke the leases of all
  clients. Some of these revocations come only after etcd's request timeout, which is 7 seconds by default.
- The client's user loses the permission for hundreds of its locks at once. On a slow link, the client can
  then lose its other locks too.
"""
