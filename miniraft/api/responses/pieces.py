"""Large responses as lists of pieces, which are built in steps and never copied into one buffer.

The concatenation of the pieces is the serialized message. Each piece is either an `Opening`, or complete
fields that one step can handle. Fields are in the order of their numbers. The JSON gateway relies on both to
convert one piece at a time.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.common.wire import embedded, repeated, varint
from miniraft.storage.steps import PAUSE, STEP_KEYS, batches

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.storage.steps import Pace, Steps

KEY_BYTES = 128  # of a serialized response, which count as much work as one key


class Opening(bytes):
    """The tag (one byte) and length of an embedded message whose content is in the following pieces."""

    content_pieces: int  # their number

    @property
    def field_number(self) -> int:
        """The number of the field that the message is embedded in."""
        return self[0] >> 3


def joined_if_small(pieces: list[bytes]) -> list[bytes]:
    """Joins the pieces into one if a single step can handle their size; otherwise returns them unchanged."""
    return [b"".join(pieces)] if sum(map(len, pieces)) <= STEP_KEYS * KEY_BYTES else pieces


def is_short(values: Sequence[bytes]) -> bool:
    """Returns whether one step can handle these values as a single piece."""
    return len(values) <= STEP_KEYS and sum(map(len, values)) <= STEP_KEYS * KEY_BYTES


def enclosed(tag: bytes, message: list[bytes]) -> list[bytes]:
    """Wraps the pieces of a message as an embedded field with this tag; returns the field's pieces."""
    if len(message) == 1:
        return [embedded(tag, message[0])]
    opening = Opening(tag + varint(sum(map(len, message))))
    opening.content_pieces = len(message)
    return [opening, *message]


def repeated_in_steps(tag: bytes, values: Sequence[bytes], pace: Pace) -> Steps[list[bytes]]:
    """Encodes any number of values as a repeated field with this tag, in steps; returns its pieces."""
    pieces = []
    for batch in batches(values):
        pieces.append(repeated(tag, batch))
        if pace.ends_step(len(batch), len(pieces[-1])):
            yield PAUSE
    return pieces
