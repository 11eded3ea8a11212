"""Majorities: the quorum size, the index that a majority has reached, and the count of votes.

Any two majorities share a voter, so each election meets every earlier commit (sections 5.2 and 5.4). If five
voters have stored their logs up to 9, 7, 7, 4 and 2, a majority has reached index 7.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Collection, Container, Mapping, Sequence


def majority(voter_count: int) -> int:
    """Returns how many of `voter_count` voters form a quorum."""
    return voter_count // 2 + 1


def majority_index(values: list[int]) -> int:
    """Returns the largest value that a majority of `values` has reached, or 0 if `values` is empty.

    For match indexes this is the highest index stored on a majority (figure 2, "Leaders", last rule).
    """
    return sorted(values)[len(values) - majority(len(values))] if values else 0


def is_quorum(
    agreeing: Collection[int], voters: Sequence[int], recovering: Container[int], *, is_settled: bool
) -> bool:
    """Returns whether `agreeing` is a quorum: a majority without the `recovering` voters, or all voters.

    `is_settled`: no membership change is pending, so `voters` are really all.
    """
    if sum(voter not in recovering for voter in agreeing) >= majority(len(voters)):
        return True
    return is_settled and len(agreeing) == len(voters)


class Tally(NamedTuple):
    """The votes counted so far. Voters that have not replied count for neither side."""

    granted: int
    rejected: int
    quorum: int
    voters: int

    @property
    def won(self) -> bool:
        """Whether a majority granted its vote."""
        return self.granted >= self.quorum

    @property
    def lost(self) -> bool:
        """Whether so many voters refused that a majority is impossible."""
        return self.voters - self.rejected < self.quorum


def tally(votes: Mapping[int, bool], voters: Sequence[int]) -> Tally:
    """Counts the replies of `voters` in `votes`, which maps a member id to whether it granted its vote."""
    replies = [votes[voter] for voter in voters if voter in votes]
    granted = sum(replies)
    return Tally(granted, len(replies) - granted, majority(len(voters)), len(voters))
