"""The three answers to a question such as "is this complete?", "is it healthy?" or "is it solved?".

A tool says yes or no only if it has seen proof. If it has found no fault, but could not look at everything
that a yes would claim, it cannot tell. A step that cannot be undone needs a yes.
"""

from __future__ import annotations

from enum import Enum


class Judgement(Enum):
    """An answer. Its value is the exit code of `doctor`, `rescue` and `drill check`."""

    YES = 0
    NO = 1
    CANNOT_TELL = 3  # 2 is for a wrong command line

    @classmethod
    def of(cls, *, is_refuted: bool, is_proven: bool) -> Judgement:
        """Returns the answer for the evidence. A refutation counts for more than a proof."""
        if is_refuted:
            return cls.NO
        return cls.YES if is_proven else cls.CANNOT_TELL
