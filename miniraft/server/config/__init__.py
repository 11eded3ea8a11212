"""Reads flags, environment variables and the configuration file into a `ServerConfig`, and checks it.

The manual lists the differences from etcd that an operator may notice. These are the smaller ones:

- An unknown `ETCD_*` variable is logged without its value, which may be a password. etcd logs the value too.
- miniraft lowers `--max-request-bytes` to at most 250 MiB, and `--self-signed-cert-validity` to at most 1,000
  years. It drops RC4 and 3DES from `--cipher-suites`. It logs a warning in each case.
- Peer URLs count as equal if their hosts have any address in common; etcd compares only the first address of
  each, and never resolves `localhost`. A member that joins compares only its own entry of `--initial-cluster`
  with the member list.
"""
