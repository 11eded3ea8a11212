"""What `miniraft du` shows: `reading.py` reads the keyspace, and `totals.py` adds it up.

`du` can read history only by replaying it through a watch, and etcd's writes wait meanwhile. So it replays at
most 10,000 changes, of a database of at most 100 MB. Otherwise it estimates the history, and says so: from
each key's version and present size, and for keys that are already deleted, such as Kubernetes's events, from
a sample of the last revisions. Short-lived keys that were all deleted earlier show as "uncounted history".

`--exact` always replays the whole history; `--exact=false` replays nothing, not even the sample.

`du` keeps totals, not all keys, in memory. Prefixes beyond 100,000 share one row. If more than 100,000 keys
have history, the counts for the most rewritten keys can be too low.

The table counts compressed values at their full size. If it adds up to more than the file, the summary shows
the space in use as one number. With -w json, the field `exceeds_file` is then true, and live data and history
are estimates, in the same proportion as in the table.

Below its table, `du` prints the largest keys, the most rewritten ones, and a breakdown of the member's file.
It prints the commands that free history or free space if that takes at least a quarter of the file.
"""
