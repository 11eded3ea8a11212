"""Leases, and what is built on them: locks, elections and keys that expire."""
