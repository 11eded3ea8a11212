"""An etcd inside a Python program: see docs/programming/embed.md.

    members = {"a": "10.0.0.1:2380", "b": "10.0.0.2:2380", "c": "10.0.0.3:2380"}
    with EmbeddedEtcd("data", name="a", members=members, secret=SECRET) as etcd:
        with etcd.client.lock("nightly-report"):
            ...

The program's processes run `etcd.py` and `supervisor.py`, or only `visitor.py`; the member's process runs
`member.py` and `placement.py`. Both use the files in `directory.py`. `members.py` and `trouble.py` do no I/O.

No process is in charge: they coordinate by file locks, which end with their holder. The settings are stored
in the directory, so even a worker of an earlier deployment restarts the member with the newest ones. The
member heals as with --self-heal. The agreed member list is not stored, so the keyspace stays the program's.

A forked child inherits none of the member's locks or ports. Its first request makes it a user of the member.
"""

from miniraft.embed.directory import EmbedError
from miniraft.embed.etcd import EmbeddedEtcd
from miniraft.embed.secret import new_secret
from miniraft.embed.visitor import check_ready, connect

__all__ = ["EmbedError", "EmbeddedEtcd", "check_ready", "connect", "new_secret"]
