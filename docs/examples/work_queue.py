"""A worker that prints each job below queue/jobs/, and then deletes it.

    python work_queue.py

It uses the cluster that the ETCDCTL_* variables name, and runs until Ctrl-C. Add a job with
`etcdctl-py put queue/jobs/4711 TEXT`.

When a worker dies, its claim is deleted with its lease, and another worker takes the job. If a worker's lease
expires during `handle`, a second worker can run the same job at the same time, so make `handle` safe to run
twice. If it writes to the cluster, change `do` to pass it the conditions in `mine`, and put them into the
`if_` of its transactions. A worker that has lost its claim then changes nothing.

A put on a waiting job replaces it; on a running job, it queues the new value. An exception in `handle` ends
the worker and leaves the job to the next one, so catch those that a bad job can cause.
"""

import contextlib
import time
from collections.abc import Callable

from miniraft.client import (
    Client,
    KeyValue,
    Lease,
    LeaseExpiredError,
    UnavailableError,
    delete,
    key,
    prefix,
    put,
)


def work(client: Client, handle: Callable[[KeyValue], None], ttl: int = 10) -> None:
    """Processes the jobs in `queue/jobs/`, oldest first, and waits for more."""
    while True:
        try:
            with client.lease(ttl) as lease, client.mirror(prefix("queue/")) as queue:
                while True:
                    seen = queue.revision
                    for job in sorted(queue.values(), key=lambda job: job.create_revision):
                        if job.key.startswith(b"queue/jobs/"):
                            do(client, job, handle, lease)
                    queue.wait_for(seen + 1)
        except (LeaseExpiredError, UnavailableError):
            time.sleep(1)


def do(client: Client, job: KeyValue, handle: Callable[[KeyValue], None], lease: Lease) -> None:
    """Processes a job that no other worker has claimed, and deletes it."""
    claim = job.key.replace(b"jobs", b"claims", 1)
    free = [key(job.key).exists, key(claim).missing]
    client.idempotent().transaction(if_=free, then=[put(claim, "", lease=lease)])
    if (held := client.get(claim)) and held.lease == lease.id:
        # With the revision, a late attempt cannot delete this worker's next claim.
        mine = [key(claim).lease == lease, key(claim).mod_revision == held.mod_revision]
        if current := client.get(job.key):
            handle(current)
            unchanged = key(job.key).mod_revision == current.mod_revision
            client.idempotent().transaction(if_=[*mine, unchanged], then=[delete(job.key)])
        client.idempotent().transaction(if_=mine, then=[delete(claim)])


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt), Client.from_env() as client:
        work(client, lambda job: print(job.text, flush=True))
