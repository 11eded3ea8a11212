"""Reads flags, environment variables and the configuration file into a `ServerConfig`, and checks it.

The manual lists the main differences from etcd that an operator may notice. These are the smaller ones:

- An unknown `ETCD_*` variable is logged without its value, which may be a password. etcd logs the value too.
- miniraft lowers `--max-request-bytes` to at most 250 MiB, and `--self-signed-cert-validity` to at most 1,000
  years. It drops RC4 and 3DES from `--cipher-suites`. It logs a warning in each case.
- Peer URLs count as equal if their hosts have any address in common; etcd compares only the first address of
  each, and never resolves `localhost`. A member that joins compares only its own entry of `--initial-cluster`
  with the member list.
- After the leader's connections have closed, members run a pre-vote even with `--pre-vote=false`. A longer
  `--election-timeout` does not keep a member from winning then.
- Some settings that etcd accepts are refused, because they cannot work as intended:
  - a certificate without its key, `--client-cert-auth` without a CA, both `--peer-cert-allowed-cn` and
    `--peer-cert-allowed-hostname`, cipher suites of which none can be used, a JWT key on the wrong curve;
  - a rule on who may connect that cannot take effect (`certificates.py`), and a setting that is not read
    although the data or the access to it depends on it (`unread.py`);
  - a URL with a user, a query or an empty port, and a peer URL on loopback or 0.0.0.0 for members on other
    machines;
  - at a member's first start, a peer URL that is the member's own client URL, or another member's peer URL
    that leads to this member's peer port;
  - a negative `--auto-compaction-retention`, `--compaction-batch-limit` or `--corrupt-check-time`, and a
    `--discovery-request-timeout` of 0.
- Setting a `--grpc-keepalive-*` flag to 0 turns that function off. etcd then uses gRPC's default.
- When etcd listens on 0.0.0.0 and would advertise `localhost`, it advertises the address of the default route
  instead. miniraft does so only if the advertised URLs are not set, and only with an IPv4 address.
- An empty `--host-whitelist`, or an empty list of allowed names, restricts nothing. In etcd it allows only an
  empty name.
- Of the flags that etcd has removed, only `--proxy=on` is refused, and v2's `--discovery` at a member's first
  start.
"""
