"""A search for requests on which miniraft spends much more CPU time than etcd.

`python -m benchmarks.cliffs` generates requests, instead of measuring those that we chose, and prints
the ten on which miniraft spends the most CPU time compared with etcd. It takes about five minutes.

- The keyspace has seven folders of 20 to 100,000 keys, with values of 64 to 4,000 bytes. Keys were created in
  another order than that of their names, and a fifth of them have changed since the old revision.
- A shape is a get, a put, a transaction, a call about leases, or a cycle that creates and deletes keys. Its
  seed decides on sorting, limit, revision, filters, `keys_only`, `count_only`, comparisons of keys and
  ranges, nesting, `prev_kv`, leases and sizes, and whether a user sends it, to the leader or to a follower.
  Some transactions also have an operation in the branch that is not taken ("but not …"). Watches are not
  covered.
- The measurement. 16 clients repeat the shape for 0.1 s, or fewer clients if it looks at thousands of keys.
  The time is that of all three members, minus their idle usage, and includes the commit that follows a write.
  Among hundreds of such short runs some are unlucky, so the worst twenty run again, three times for 0.3 s,
  and their medians are printed. That leaves out what only a first request costs, such as finding the keys of
  an old revision.

`--seed 1000` generates other shapes, and `--only 17 42` measures those of a table again.
"""
