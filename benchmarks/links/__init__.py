"""Compares miniraft with etcd on slow links between the members.

`python -m benchmarks.links` puts each member into a network namespace, and forwards the packets between them
at 5, 20 and 100 Mbit/s with round trips of 2, 30 and 150 ms. Each direction has a queue of 100 ms; the MTU is
4,000 bytes, and clients' links are not limited. Both systems have their default flags.

One, four or eight clients put values of 1.4 MB, while one reads a small key at the leader and one at a
follower. The latencies are means. Then a follower is killed, misses as much as the link carries in 2 s, and
is timed from its start to its first linearizable read. The command fails if miniraft has an election, more
failed requests than etcd, 1.25 times one of its times, or 100 MB more memory during a snapshot. A default run
has few reads on each link: repeat a doubtful row with, for example, `--mbit 20 --ms 30 --seconds 20
--snapshot 0`.
"""
