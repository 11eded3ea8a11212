"""Marks the previous backup as one to keep, unless the cluster proves to have its history.

Each run compares while that backup is the newest, because the evidence fades as keys change and history is
compacted. The mark is a small file beside the backup, and `retention.py` chooses it.
"""

from __future__ import annotations

import json
import subprocess
from typing import TYPE_CHECKING

from miniraft import errors
from miniraft.cli.failure import CommandError
from miniraft.cli.snapshots import saving
from miniraft.client import messages as pb
from miniraft.client.snapshots import CONFIRMING_RANGE
from miniraft.common.child_python import module_command
from miniraft.common.judgement import Judgement
from miniraft.common.whole_file import partial_path, synced_file
from miniraft.tools.backup.continuity import SampledKey, continues_by_history, continues_by_present
from miniraft.tools.backup.retention import mark_for

if TYPE_CHECKING:
    from miniraft.cli.cluster import Cluster
    from miniraft.tools.backup.retention import Backup
    from miniraft.tools.backup.targets import Target

_ANOTHER_HISTORY = "the cluster has another history, as it does after it has started empty"
_KEYS_HAVE_CHANGED = "too few of its keys are unchanged to tell whether the cluster still has its history"


def mark_unless_continued(member: Cluster, target: Target, previous: Backup) -> str:
    """Returns a warning, or "" if the cluster has the backup's history.

    Raises CommandError if it cannot write the mark.
    """
    try:
        continues = _continues(member, _sample_of(target, previous), previous.revision)
        reason = _ANOTHER_HISTORY if continues is Judgement.NO else _KEYS_HAVE_CHANGED
    except CommandError as error:
        continues = Judgement.CANNOT_TELL
        reason = f"it could not be compared with the cluster ({error.summary})"
    if continues is Judgement.YES:
        return ""
    names = target.names()
    if previous.name not in names:  # another run has just deleted it
        return ""
    location = target.locate(previous.name)
    mark_name = mark_for(previous, continues, names)
    if mark_name is None:
        return (
            f"{location} will expire as usual, although {reason}. Only one backup is kept for such a reason."
        )
    with partial_path(target.scratch, ".etcdctl-py-backup-") as partial:
        with saving(synced_file(partial), str(partial)) as file:
            file.write(f"--keep does not delete {previous.name}, because {reason}.\n".encode())
        target.store(partial, mark_name)
    return f"{location} will not expire, because {reason}."


def _sample_of(target: Target, backup: Backup) -> list[SampledKey]:
    with target.fetched(backup.name) as file:
        words = module_command("miniraft.etcd_files.snapshot.sampling", str(file))
        done = subprocess.run(words, capture_output=True, check=False)
    if done.returncode:
        raise CommandError("its keys cannot be read")
    return [SampledKey(*fields) for fields in json.loads(done.stdout)]


def _continues(member: Cluster, sample: list[SampledKey], revision: int) -> Judgement:
    def look_up(saved: SampledKey, at_revision: int) -> SampledKey | None:
        request = pb.RangeRequest(key=bytes.fromhex(saved.key_hex), revision=at_revision)
        return next(map(SampledKey.of, member.send(CONFIRMING_RANGE, request).kvs), None)

    try:
        return continues_by_history({saved: look_up(saved, revision) for saved in sample})
    except CommandError as error:
        if error.message != errors.Compacted.message:
            raise
    return continues_by_present({saved: look_up(saved, 0) for saved in sample}, revision)
