"""`miniraft history` and `miniraft revert`. The logic is in `miniraft.client.undo`."""
