"""Replays a member's log, etcd's or miniraft's, for `miniraft open` and `miniraft rescue`.

`log` finds the committed entries, `replay` applies them to a copy of the keyspace, and `etcd_rules` corrects
that where etcd differs. `writes` says what an entry asks for. `command_line` has what both commands share.
"""

from miniraft.common.advice import Words

# The only data directory that these commands make is their scratch copy.
WORDS = Words({"--data-dir": "--scratch-dir", "--listen-client-urls": "--listen-client-urls"})
