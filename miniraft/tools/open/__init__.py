"""`miniraft open`: serves the past of an etcd or a miniraft from its files, read-only.

`databases` reads a backup, `opening` takes the steps in order, and `serving` puts etcd's API before the
result. The rest does no I/O. `continuity`, `evidence` and `verdict` judge whether the inputs belong together,
and `description` tells the user. Without a beginning, `partial` takes what the log's entries ask to write.

The result is served by a member that has elected itself and is never driven again, so every tool is written
once, against etcd's API. Clients recognise a partial history by that member's name.
"""
