"""The largest cluster that Kubernetes supports, as a load: `python -m benchmarks.kubernetes`.

`python -m benchmarks.kubernetes` plays the three API servers of the largest cluster that Kubernetes supports:
5,000 nodes and 150,000 pods. It needs Linux, `etcd`, and at least 12 GB each of memory and disk.

- `python -m benchmarks.kubernetes --json k.json --plot k.svg`: three rounds of five minutes.
- `python -m benchmarks.kubernetes --seconds 40`: full size in about 10 minutes, compacting every 40 s.
- `python -m benchmarks.kubernetes --scale 0.05 --seconds 10`: a twentieth of the objects and rates.
- `python -m benchmarks.kubernetes --from k.json --plot k.svg`: plot again without measuring.

The requests, key names and value sizes were recorded between a real kube-apiserver 1.34 and etcd 3.5.30,
while a node, its Lease, a pod and its events went through their lives. Values have those sizes, and compress
like real ones. Each API server uses one member, with a connection for each resource.

- A node renews its Lease object, 474 bytes (every 10 s: 500/s): an update: put if `mod_revision` is
  unchanged, else get.
- A node reports its status, 4.9 KB (every 5 minutes: 17/s): an update.
- A pod starts, 2.9 to 4.2 KB (20/s): put if absent, three updates, a get with `limit` 1.
- A pod ends (20/s): two gets, two updates, a delete in a transaction.
- Events, 671 bytes (five for each pod): puts with a lease; one event is also read and updated.
- An API server takes a new lease (after 1,000 events): a grant; the lease of an hour ago is revoked with its
  events.
- Watches (56 resources on each API server): `prev_kv` and `progress_notify`; Leases, nodes and pods change.
- Statistics (every minute, on each API server): for each resource a get and a progress request; a count of
  events.
- A namespace's events are listed (every 30 s): pages of 500 at one revision.
- An API server fills its cache of pods (every 5 minutes): pages of 10,000 at one revision.
- Compaction (every 5 minutes): a transaction on `compact_rev_key`, then `Compact` to the previous one's
  revision.

Kubernetes does not prescribe how often pods are replaced, how many events they have, or how often clients
list: these rates are our choice. Twenty a second is kube-controller-manager's default limit on requests.
Events are kept for an hour, so 360,000 exist at any time.

The load differs from a real cluster's in three ways. There is no TLS. Leases are revoked instead of expiring,
so that both systems do the same work. And only the API server that wins the compaction sends its transaction.

1. Both systems are filled, and warmed up until each compaction finds a whole interval of history to delete.
   Then they are restarted, so that the memory for the bulk writes does not count. Both run with kubeadm's
   snapshot count and progress interval.
2. Kubernetes's rate. In each round, both systems get the same compaction interval of the schedule, one after
   the other. A request is sent at its planned time, whether or not others have been answered; it waits only
   for an earlier one on the same key. Its latency counts from the planned time, and so does the delay of its
   watch events.
3. The highest rate. In each round, both get one more interval as fast as they can take it, with 600 requests
   in flight and at most 10,000 events undelivered. The run ends when the last watcher has the last event.
4. All nodes, Lease objects and pods are listed and compared with what was written, and the events are
   counted.

`--seconds` shortens a run and the compaction interval together, and the output says so. The list of pods then
stops after a matching share of its pages, rounded up. A short interval means less history in memory and more
time spent compacting. At the highest rate, a compaction may then outlast its run: the rest counts as CPU
time, but does not lower the rate.

- CPU µs per request: of all three members, until they are idle again. Unlike in the other tables, their idle
  usage is included.
- resident memory: the peak of the largest member during a run. Both systems map their database file, and the
  kernel can take those pages back; "without mapped files" leaves them out.
- database size: the leader's `dbSize` at the end of a run. Both systems have a quota of 8 GiB.
- elections: by how much the Raft term rose during the system's own runs.
- errors: requests that ended with an error. Their latency counts, too.
- wrong results: every response is checked against the acknowledged writes. After each run, the revision must
  match the number of writes, and each watcher must have received exactly their events, in order, with the
  right value and `prev_kv`. Keys whose write ended with an error are exempt. A wrong result makes the exit
  status 1.
"""
