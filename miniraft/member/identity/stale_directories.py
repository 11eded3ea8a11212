"""Detects a stale data directory, and a split brain that began with one, by comparing two introductions.

The subject is the member being checked; the witness is the peer whose member list is the evidence.

A stale copy is recognised only by:

- A peer that knows a later position of the member. Each member publishes the index that it has stored, after
  each start and once a minute while clients write. So a copy from after the last such report is not
  recognised this way. A peer that is stale itself may have forgotten the report.
- The leader, if the member has acknowledged later entries to it during its current term.
- Any member that was added after the copy, if the copy is from a time when its member was the only voter. For
  this reason, a sole voter waits 0.4 s at each restart for a peer to connect.

A member that has lost its keyspace is judged by its log alone. If it stopped in the moment between publishing
its index and storing that entry, it may be taken for stale, and votes only once it has caught up.

A directory is stale if its commit index is below the index that its member published. The length of its log
proves nothing, because a later leader may have replaced the last entries.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.member.identity.log_summary import are_out_of_order

if TYPE_CHECKING:
    from miniraft.member.identity.introduction import Introduction


def is_stale(subject: Introduction, witness: Introduction) -> bool:
    """Returns whether the witness's records show that the subject has lost entries which it once had."""
    record = witness.record_of(subject.member_id)
    if record is None:
        return False
    # Not by the end of its log: entries that were never committed can make that longer than it is today.
    held_index = subject.last_index if subject.held_index is None else subject.held_index
    return record.held_index > held_index or _was_added_unseen(subject, witness)


def _was_added_unseen(subject: Introduction, witness: Introduction) -> bool:
    """Returns whether the subject takes itself for the only voter, and has forgotten adding the witness.

    The witness has recorded the subject's directory, so the subject must have committed that addition.
    """
    if not subject.log.is_alone or subject.is_receiver_removed:
        return False
    record = witness.record_of(subject.member_id)
    if record is None or not record.directory_id:
        return False
    return subject.record_of(witness.member_id) is None


def has_forked(subject: Introduction, witness: Introduction) -> bool:
    """Returns whether the two members have committed different entries at the same index."""
    if witness.has_other_entries or are_out_of_order(subject.log, witness.log):
        return True
    # The subject has committed past the entry that added the witness, and has another one there.
    has_passed = witness.record_of(witness.member_id) is not None and witness.log.commit_index > 0
    has_passed &= subject.log.commit_index >= witness.log.commit_index
    return has_passed and _was_added_unseen(subject, witness)
