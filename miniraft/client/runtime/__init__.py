"""How one implementation serves threads and asyncio: waiting, timeouts and background work.

A program can reach its limit on threads, such as a container's `pids.max`, or on open files (`ulimit -n`).
The client treats that like an outage of the cluster. Watches, mirrors, leases, locks and elections that are
already open keep trying, and go on once the shortage is over. As in any outage, a lease is lost if it cannot
be renewed within its TTL.

A `Client` needs a thread to open a mirror, and may need one to open a lease or a lock. If it cannot start
that thread, it raises `UnavailableError` at once, and the program can try again. The first use of a feature
also imports its module, which raises `OSError` or `ImportError` while no descriptor is free.
"""
