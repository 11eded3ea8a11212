"""The time of leases, which only the leader keeps. `storage/leases.py` has the leases and their keys."""
