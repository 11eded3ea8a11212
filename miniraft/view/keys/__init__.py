"""The data of the web UI's key browser ("Keys"), read through etcd's API. `web/key_routes.py` serves it.

The tree is read 200 entries at a time, a key's earlier versions with one request each, and its changes for at
most the last 10,000 revisions, or 1,000 if the database is larger than 100 MB. Opening "Keys" also runs
`doctor --hashes=false`. A value is sent only when its key is chosen, and only its first 65,536 characters or
2,000 lines. A key whose name is longer than 8 KiB is listed, but cannot be opened.

As long as no member's database is larger than 10 MB, "Keys" reads more by itself. It shows the sizes,
versions and latest changes of a folder's first 25 keys, and measures a larger folder once. While the page is
visible, it also refreshes within ten seconds of a change.

With a larger database, or if the view's user may not run `endpoint status`, "Keys" reads only the top of the
tree, the number of keys and what `doctor` needs, until the user asks for more.

Under `miniraft cluster`, the lists of keys and of changes also show the first 60 characters of each value,
except for Secrets. With authentication on, they show no values.
"""
