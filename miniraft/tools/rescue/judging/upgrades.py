"""Finds what etcd 3.5 tolerates in intact files, but 3.6 does not.

Up to 3.5, etcd reads its members from the .snap file and the log. From 3.6 on, it reads the database's copy.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.tools.rescue.judging.diagnosis import Finding
from miniraft.tools.rescue.judging.roster import label

if TYPE_CHECKING:
    from collections.abc import Iterator

    from miniraft.tools.rescue.evidence import Evidence
    from miniraft.tools.rescue.judging.roster import Roster

_FIX = "Run etcd 3.5.32 or a later 3.5 on every member before you upgrade: it corrects the database."


def upgrade_hazards(evidence: Evidence, roster: Roster) -> Iterator[Finding]:
    """Yields a finding, with its fix, for each thing in the files that would break an upgrade to etcd 3.6."""
    for directory in evidence.members:
        snap_index = max([0, *directory.snap_files.values()])
        if directory.has_v2_keys or (directory.log and directory.log.last_v2_write_index > snap_index):
            yield Finding(
                f"{directory.name} has keys that were written with the v2 API.",
                "etcd 3.6 does not start on them. No snapshot has them, so a restore drops them. On 3.5 with "
                "--enable-v2, copy those that you need, delete them, and check: 'etcdutl check v2store'.",
            )
    current = {member.id: member for member in roster.members}
    for stored in roster.in_databases:
        member = current.get(stored.id)
        if member is None:
            yield Finding(
                f"Only the database lists the former member {label(stored)} at {','.join(stored.peer_urls)}.",
                f"etcd 3.6 lists such a member again, and 3.7 counts it for quorum. {_FIX}",
            )
        elif stored.is_learner and not member.is_learner:
            yield Finding(
                f"The database lists the voter {label(member)} as a learner.",
                f"etcd 3.6 can fail with 'too many learner members'. {_FIX}",
            )
        elif member.name and not stored.name:
            yield Finding(
                f"The database has no name or client URL for {member.name}.",
                f"etcd 3.6 lists such a member as unstarted, although it serves. {_FIX}",
            )
