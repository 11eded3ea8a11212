"""Reads the changes that a cluster still has, and reverts them: `miniraft history` and `revert`."""
