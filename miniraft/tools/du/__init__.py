"""What `miniraft du` shows: `reading.py` reads the keyspace, and `totals.py` adds it up."""
