"""etcd's write-ahead log, its entries, and the members that they record. Nothing here opens a file."""
