"""`revert --written-at`, by which the undo of a revert touches only the keys that the revert has written.

A list of those keys could be too long for a command line. So they are named by the revisions of the revert's
transactions, and the cluster's history tells which keys these have written.
"""

from __future__ import annotations

import re
from itertools import groupby
from typing import TYPE_CHECKING, NamedTuple

from miniraft.cli.failure import bad_arguments

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from miniraft.cli.keys.selection import Selection
    from miniraft.client import Client, Sync
    from miniraft.client.undo.revert import RevertPlan


def format_revisions(revisions: Iterable[int]) -> str:
    """Returns a list such as "58,60-63"."""
    spans: list[list[int]] = []
    for revision in sorted(revisions):
        if spans and spans[-1][1] == revision - 1:
            spans[-1][1] = revision
        else:
            spans.append([revision, revision])
    return ",".join(str(first) if first == last else f"{first}-{last}" for first, last in spans)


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


class Written(NamedTuple):
    """The keys that certain revisions have written."""

    mod_revisions: dict[bytes, int]  # of those that nobody has changed since; 0 for a deleted one
    changed_since: set[bytes]


def find_written(client: Client, selection: Selection, spans: list[range]) -> Written:
    """Returns the chosen keys that were written at these revisions. Raises EtcdError."""
    written = Written({}, set())
    start = min(span.start for span in spans)
    with client.history(selection.keys, start=start, where=selection.where) as changes:
        for revision, events in groupby(changes, lambda event: event.revision):
            is_chosen = any(revision in span for span in spans)
            for event in events:
                if is_chosen and event.key not in written.changed_since:
                    written.mod_revisions[event.key] = 0 if event.deleted else revision
                elif event.key in written.mod_revisions:
                    del written.mod_revisions[event.key]
                    written.changed_since.add(event.key)
    return written


def keep_unchanged(plan: RevertPlan[Sync], written: Written) -> None:
    """Takes the keys out of a plan that were changed after `find_written` had read the history."""
    late = {step.key for step in plan.steps if step.mod_revision != written.mod_revisions[step.key]}
    written.changed_since.update(late)
    plan.steps = tuple(step for step in plan.steps if step.key not in late)


def revisions_in_history(client: Client, selection: Selection, plan: RevertPlan[Sync]) -> Iterator[int]:
    """Yields the revisions that did nothing but carry out steps of the plan. Raises EtcdError.

    This finds the transactions whose responses were lost.
    """
    steps = {step.key: step for step in plan.steps}
    with client.history(selection.keys, start=plan.revision + 1) as changes:
        for revision, events in groupby(changes, lambda event: event.revision):
            # Only a key's first change can be the plan's, because each step requires an unchanged key.
            pairs = [(steps.pop(event.key, None), event) for event in events]
            if all(step and step._is_done_by(event) for step, event in pairs):
                yield revision
