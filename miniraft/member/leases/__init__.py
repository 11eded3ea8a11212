"""Lease expiry and renewal, which only the leader tracks. `storage/leases.py` has the leases and keys."""
