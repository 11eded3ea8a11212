"""Reads what can still be read of databases and logs. Nothing here changes a file, or judges."""
