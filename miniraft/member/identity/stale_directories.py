"""Recognises an old copy of a data directory, and a cluster that went on from one, by two introductions."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.member.identity.log_summary import are_out_of_order

if TYPE_CHECKING:
    from miniraft.member.identity.introduction import Introduction


def is_stale(subject: Introduction, witness: Introduction) -> bool:
    """Returns whether the witness knows that the subject has had entries that it lacks."""
    record = witness.record_of(subject.member_id)
    if record is None:
        return False
    # Not by the end of its log: entries that were never committed can make that longer than it is today.
    held_index = subject.last_index if subject.held_index is None else subject.held_index
    return record.held_index > held_index or _was_added_unseen(subject, witness)


def _was_added_unseen(subject: Introduction, witness: Introduction) -> bool:
    """Only a sole voter can add a member. If it does not know the witness, it has forgotten doing so."""
    if not subject.log.is_alone or subject.is_receiver_removed:
        return False
    record = witness.record_of(subject.member_id)
    if record is None or not record.directory_id:
        return False
    return subject.record_of(witness.member_id) is None


def has_forked(subject: Introduction, witness: Introduction) -> bool:
    """Returns whether the two have committed different entries."""
    if witness.has_other_entries or are_out_of_order(subject.log, witness.log):
        return True
    # The subject has committed past the entry that added the witness, and has another one there.
    has_passed = witness.record_of(witness.member_id) is not None and witness.log.commit_index > 0
    has_passed &= subject.log.commit_index >= witness.log.commit_index
    return has_passed and _was_added_unseen(subject, witness)
