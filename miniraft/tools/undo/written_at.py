"""The value of `revert --written-at`, by which an undo touches only the keys that a revert has written."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from miniraft.cli.failure import bad_arguments
from miniraft.client.undo.written import spans_of

if TYPE_CHECKING:
    from collections.abc import Iterable


def format_revisions(revisions: Iterable[int]) -> str:
    """Returns a list such as "58,60-63"."""
    return ",".join(f"{span[0]}-{span[-1]}" if span[1:] else str(span[0]) for span in spans_of(revisions))


def parse_revisions(text: str, to_revision: int) -> list[range]:
    """Reads what `format_revisions` writes. Raises CommandError unless all are after `to_revision`."""
    spans = []
    for item in text.split(","):
        match = re.fullmatch(r"([0-9]{1,19})(?:-([0-9]{1,19}))?", item)
        span = range(int(match[1]), int(match[2] or match[1]) + 1) if match else range(0)
        if not span or span.start <= to_revision:
            raise bad_arguments("--written-at needs revisions after --to-rev, in the form 58,60-63")
        spans.append(span)
    return spans
