"""`miniraft open`: serves the past of an etcd or a miniraft from its files, read-only.

`databases` reads a backup, `opening` takes the steps in order, and `serving` puts etcd's API before the
result. The rest does no I/O. `continuity`, `evidence` and `verdict` judge whether the inputs belong together,
and `description` tells the user. Without a beginning, `partial` takes what the log's entries ask to write.
"""
