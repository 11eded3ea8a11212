"""The flags of `snapshot restore`, in etcdctl-py and etcdutl-py.

They have a module of their own, so that etcdutl-py starts without importing the client.
"""

from __future__ import annotations

from miniraft.cli.flags import UNSIGNED, Flag, string, switch, unsigned

RESTORE_FLAGS = (
    string("data-dir", "directory to create (default: <name>.etcd)"),
    string("wal-dir", "directory for the log (default: within --data-dir)"),
    string("name", "name of this member", "default"),
    string("initial-cluster", "all members, as NAME=URL[,NAME=URL...]", "default=http://localhost:2380"),
    string(
        "initial-cluster-token", "makes the ids of the new cluster and its members unique", "etcd-cluster"
    ),
    string(
        "initial-advertise-peer-urls",
        "peer URLs of this member, as in --initial-cluster",
        "http://localhost:2380",
    ),
    switch("skip-hash-check", "accept a file without a hash; a member's own file may lack its last writes"),
    # It has no default, because 0 means the opposite of leaving it out.
    Flag(
        "bump-revision",
        UNSIGNED,
        None,
        "raise the revision by this much, or to the clock's; 0 keeps it, and the history",
    ),
    switch("mark-compacted", "mark the bumped revision as compacted (goes with --bump-revision)"),
    unsigned("initial-memory-map-size", "accepted for compatibility, without effect"),
)
