"""Marks the previous backup as one to keep, unless the cluster proves to have its history.

Each run compares while that backup is the newest, because the evidence fades as keys change and history is
compacted. The mark is a small file beside the backup.
"""

from __future__ import annotations

import json
import subprocess
from typing import TYPE_CHECKING

from miniraft import errors
from miniraft.cli.failure import CommandError
from miniraft.cli.snapshots import saving
from miniraft.client import messages as pb
from miniraft.client import rpcs
from miniraft.common.child_python import module_command
from miniraft.common.judgement import Judgement
from miniraft.common.whole_file import partial_path, synced_file
from miniraft.tools.backup.continuity import Witness, continues_by_history, continues_by_present

if TYPE_CHECKING:
    from miniraft.cli.cluster import Cluster
    from miniraft.tools.backup.retention import Backup
    from miniraft.tools.backup.targets import Target

_REASONS = {
    Judgement.NO: "the cluster has another history, as it does after it has started empty",
    Judgement.CANNOT_TELL: (
        "none of the keys that were compared shows that the cluster still has its history. If that happens "
        "at every backup, put one key that never changes"
    ),
}


def mark_unless_continued(member: Cluster, target: Target, previous: Backup) -> str:
    """Returns why it has marked the backup, or "" if it has not. Raises CommandError if it cannot mark it."""
    try:
        reason = _REASONS.get(_continues(member, _witnesses(target, previous), previous.revision), "")
    except CommandError as error:
        reason = f"it could not be compared with the cluster ({error.summary})"
    if not reason or previous.name not in target.names():  # another run may just have deleted it
        return ""
    with partial_path(target.scratch, ".etcdctl-py-backup-") as partial:
        with saving(synced_file(partial), str(partial)) as file:
            file.write(f"--keep does not delete {previous.name}, because {reason}.\n".encode())
        target.store(partial, previous.mark_name)
    return reason


def _witnesses(target: Target, backup: Backup) -> list[Witness]:
    with target.fetched(backup.name) as file:
        words = module_command("miniraft.etcd_files.snapshot.witnesses", str(file))
        done = subprocess.run(words, capture_output=True, check=False)
    if done.returncode:
        raise CommandError("its keys cannot be read")
    return [Witness(*fields) for fields in json.loads(done.stdout)]


def _continues(member: Cluster, witnesses: list[Witness], revision: int) -> Judgement:
    def look_up(witness: Witness, at_revision: int) -> Witness | None:
        request = pb.RangeRequest(key=bytes.fromhex(witness.key_hex), revision=at_revision)
        return next(map(Witness.of, member.send(rpcs.RANGE, request).kvs), None)

    try:
        return continues_by_history({witness: look_up(witness, revision) for witness in witnesses})
    except CommandError as error:
        if error.message != errors.Compacted.message:
            raise
    return continues_by_present({witness: look_up(witness, 0) for witness in witnesses}, revision)
