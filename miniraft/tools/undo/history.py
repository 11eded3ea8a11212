"""`history`: lists the changes that are not yet compacted, and prints how to undo the last deletion.

If a script has deleted keys one by one, `history` also prints a command that undoes the whole series. Two
deletions belong to the same series only if at most 1,000 revisions lie between them.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple

from miniraft.cli.command import command
from miniraft.cli.command_lines import command_line, note_on_variables
from miniraft.cli.failure import CommandError, bad_arguments
from miniraft.cli.flags import number
from miniraft.cli.keys import kubernetes, values
from miniraft.cli.keys.selection import (
    SELECTING,
    SHOWING,
    Selection,
    counted,
    key_fields,
    progress_if_long,
    select,
    value_fields,
    wants_json,
    with_roots,
    write_json_list,
)
from miniraft.client import CompactedError, EtcdError
from miniraft.client.undo.earlier_revisions import has_partial_history, may_have_failed
from miniraft.tools.undo.source import SOURCE, open_source, source_words, where_to_look

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from miniraft.cli.invocation import Invocation
    from miniraft.client import Client, Event, KeyValue

_MAX_PAUSE_REVISIONS = 1000  # between two deletions of one series
_PARTIAL = (
    "",
    "This history is partial: it has only the writes in a piece of a log, and no key from before that.",
    "Its revisions and versions are not the cluster's.",
)


@command(
    "history [options] <key>",
    *SELECTING,
    number("rev", "only changes at this revision or later"),
    *SHOWING,
    *SOURCE,
)
def history(call: Invocation) -> None:
    """List the changes of a key or prefix that are not yet compacted, deletions too.

    It ends at the current revision. After a deletion, it prints the command that brings the keys back.
      history /app/ --prefix
      history /app/settings --diff
      history --namespace shop --from unix:///tmp/miniraft-$UID/open.sock
    The global flags and ETCDCTL_* variables do not apply to --from.
    With --namespace, <key> is optional: the API server's --etcd-prefix, if the keys do not show it.
    """
    selection, is_json = select(call), wants_json(call)
    if call.flags["rev"] < 0:
        raise bad_arguments("--rev cannot be negative")
    with _client(call, selection) as client, _Waiting(call) as waiting:
        selection = with_roots(call, selection, client)
        findings = _Findings(selection)
        is_partial = has_partial_history(client)
        changes = client.history(
            selection.keys, start=call.flags["rev"], previous=True, where=selection.where, progress=waiting
        )
        try:
            with changes:
                events = waiting.passing(map(findings.add, changes))
                if is_json:
                    head = {"revision": changes.revision, "compact_revision": changes.compact_revision}
                    head |= {"partial": True} if is_partial else {}
                    rows = (_fields(call, event, is_partial=is_partial) for event in events)
                    write_json_list(call, head, "changes", rows)
                    call.console.line("}")
                else:
                    _show(call, events, changes.compact_revision, is_partial=is_partial)
        except CompactedError:
            raise CommandError(
                "the cluster was compacted while its history was read, so the list is not complete",
                notes=("Run the command again.",),
            ) from None
    lines = list(findings.summary(call, changes.compact_revision, changes.revision))
    advice = list(findings.advice(call, changes.compact_revision))
    if any(" revert " in line for line in advice):
        lines += note_on_variables(call.console, call.options)
    lines += advice
    for line in (*_PARTIAL, *lines) if is_partial else lines:
        call.console.exact_error_line(line)


@contextmanager
def _client(call: Invocation, selection: Selection) -> Iterator[Client]:
    """Yields the client to read the history from: that for --from if it is given, or else the cluster's."""
    try:
        with open_source(call, selection.keys) as source, ExitStack() as stack:
            yield source or stack.enter_context(call.cluster.requesting())
    except EtcdError as error:
        raise CommandError(f"--from: {error}") from None


class _Waiting(ExitStack):
    """A progress callback that stops drawing once results are printed to a terminal."""

    def __init__(self, call: Invocation) -> None:
        super().__init__()
        self._console = call.console
        self._progress = self.enter_context(progress_if_long(call, "Reading the history"))
        self._is_shown = True

    def __call__(self, done: int, total: int) -> None:
        if self._is_shown:
            self._progress(done, total)
        else:
            self._console.flush()

    def passing(self, events: Iterable[Event]) -> Iterator[Event]:
        for event in events:
            if self._is_shown and self._console.stdout.isatty():
                self._is_shown = False
                self.close()
            yield event


# Output -------------------------------------------------------------------------------------
def _kind(event: Event) -> str:
    if event.deleted:
        return "deleted"
    return "created" if event.pair.version == 1 else "changed"


def _subject(event: Event) -> KeyValue | None:
    """Returns the pair that an event has put, or the pair that it has deleted if that is still known."""
    return event.previous if event.deleted else event.pair


def _difference(call: Invocation, event: Event) -> list[str]:
    old, new = event.previous and event.previous.value, None if event.deleted else event.value
    return values.difference(event.key, old, new, show_secrets=call.flags["show-secrets"])


def _show(call: Invocation, events: Iterable[Event], compact_revision: int, *, is_partial: bool) -> None:
    line, is_before_cut = call.console.line, False
    # Lines are printed as they arrive. The long revisions after a restore begin at its compact revision.
    width = max(len("REVISION"), len(str(compact_revision)))
    indent = " " * (width + 2)
    for count, event in enumerate(events):
        if not count:
            line(f"{'REVISION':>{width}}  CHANGE   VERSION  KEY")
        if is_before_cut and event.revision >= compact_revision:
            line(f"{indent}(above, only the last put of each key: revision {compact_revision} is compacted)")
        is_before_cut, pair = event.revision < compact_revision, _subject(event)
        details = "(its value is compacted)"
        if pair is not None:
            details = values.summary(event.key, pair.value, show_secrets=call.flags["show-secrets"])
            if event.deleted:
                details = f"was {details}"
            if pair.lease:
                details += f"  lease {pair.lease:016x}"
        if is_partial and may_have_failed(event.revision):
            details += "  (may have failed)"
        version = pair.version if pair else "-"
        line(f"{event.revision:{width}}  {_kind(event):7}  {version:>7}  {values.word(event.key)}  {details}")
        if call.flags["diff"]:
            if _kind(event) == "changed" and event.previous is None:
                line(f"{indent}  (the value before is compacted)")
            for text in _difference(call, event):
                line(f"{indent}{text}")


def _fields(call: Invocation, event: Event, *, is_partial: bool) -> dict[str, Any]:
    """Returns a change as JSON fields. A deletion has the key's last version, lease and value."""
    fields = {"revision": event.revision, "change": _kind(event), **key_fields(event.key)}
    if is_partial:
        fields["may_have_failed"] = may_have_failed(event.revision)
    if pair := _subject(event):
        fields |= {"create_revision": pair.create_revision, "version": pair.version, "lease": pair.lease}
        fields |= value_fields(event.key, pair.value, show_secrets=call.flags["show-secrets"])
    if call.flags["diff"]:
        fields["diff"] = _difference(call, event)
    return fields


# Conclusions --------------------------------------------------------------------------------
@dataclass
class _Accident:
    """A run of deletions with no put between them, which the user may want to undo."""

    first: int = 0  # the revision at which it began
    last: int = 0
    deleted: int = 0
    revisions: set[int] = field(default_factory=set)  # of its deletions
    namespace: bytes = b""  # one that it has taken
    is_going_on: bool = False


class _Missing(NamedTuple):
    """A key that was deleted and has not come back. It had its last value from `written` until `began`."""

    began: int  # the revision at which its deletion began
    deleted: int
    written: int


def _series(missing: list[_Missing]) -> list[_Missing]:
    """Returns the largest set of recently deleted keys that one revert brings back with their last values."""
    recent: list[_Missing] = []
    for loss in sorted(missing, reverse=True):
        if recent and recent[-1].began - loss.deleted > _MAX_PAUSE_REVISIONS:
            break
        recent.append(loss)
    written, began = sorted(loss.written for loss in recent), sorted(loss.began for loss in recent)
    first = max(reversed(began), key=lambda at: bisect_left(written, at) - bisect_left(began, at), default=0)
    return [loss for loss in recent if loss.written < first <= loss.began]


def _revisions(first: int, last: int) -> str:
    return f"revisions {first} to {last}" if last > first else f"revision {last}"


class _Findings:
    """Follows the changes to find the last run of deletions, and advises how to undo it.

    The deletion of a Kubernetes object begins where it becomes Terminating. A later revision would bring back
    an object that Kubernetes deletes again. For a namespace, only the Namespace object counts.
    """

    def __init__(self, selection: Selection) -> None:
        self._selection = selection
        self._count = self._newest = 0
        self._accident = _Accident()
        self._terminating: dict[bytes, int] = {}  # since which revision; 0: since before the first change
        self._leased: Counter[int] = Counter()  # deletions of keys with a lease, by revision
        self._missing: dict[bytes, _Missing] = {}
        self._has_secrets = False

    def add(self, event: Event) -> Event:
        self._count, self._newest = self._count + 1, max(self._newest, event.revision)
        pair = _subject(event)
        self._has_secrets = self._has_secrets or bool(pair and values.is_secret(event.key, pair.value))
        if self._selection.namespace_key not in (None, event.key):
            return event
        self._missing.pop(event.key, None)
        if pair and pair.lease:  # such keys come and go by design, so they begin no accident
            if event.deleted:
                self._leased[event.revision] += 1
            return event
        found = kubernetes.read_object(pair.value) if pair else None
        began = event.revision
        if found and found.is_terminating:
            before = kubernetes.read_object(event.previous.value) if event.previous else None
            began = self._terminating.setdefault(event.key, 0 if before and before.is_terminating else began)
        if event.deleted or not (found and found.is_terminating):
            self._terminating.pop(event.key, None)
        if event.deleted and pair:
            written = pair.create_revision if found and found.is_terminating else pair.mod_revision
            self._missing[event.key] = _Missing(began, event.revision, written)
        accident = self._accident
        if event.deleted or (self._selection.namespace and event.key in self._terminating):
            if not accident.is_going_on:
                accident = self._accident = _Accident(began, is_going_on=True)
            accident.first, accident.last = min(accident.first, began), event.revision
            accident.deleted += 1
            accident.revisions.add(event.revision)
            accident.namespace = found.name if found and found.kind == b"Namespace" else accident.namespace
        elif event.revision > accident.last and event.key not in self._terminating:
            accident.is_going_on = False
        return event

    def summary(self, call: Invocation, compact_revision: int, revision: int) -> Iterator[str]:
        selection = self._selection
        if self._count:
            yield ""
        yield f"{counted(self._count, 'change')} of {selection}, up to revision {revision}."
        if not self._count and not selection.is_prefix:
            yield "For all keys that begin with it, add --prefix."
        if self._has_secrets and call.flags["diff"] and not call.flags["show-secrets"]:
            yield "The values of Secrets are hidden; --show-secrets shows them."
        if compact_revision:
            yield (
                f"The history is compacted at revision {compact_revision}: "
                "older values are gone, and a deletion up to then may have left no trace."
            )
            if self._accident.first > compact_revision:  # otherwise the advice says where to look
                yield 'If you need those, follow "I deleted something" (docs/operating/undo.md) at once.'

    def advice(self, call: Invocation, compact_revision: int) -> Iterator[str]:
        selection = self._selection
        if self._accident.first > compact_revision:
            if not selection.namespace:
                yield from self._earlier_deletions(call, compact_revision)
            yield from self._way_back(call)
            return
        if compact_revision:
            yield from where_to_look(call)
        elif self._accident.deleted:
            yield f"The last deletion began before revision {call.flags['rev']}: leave out --rev."
        if self._newest > compact_revision and not self._accident.deleted:
            words = selection.words("revert", "--to-rev", "REVISION", *source_words(call))
            yield f"To see the plan that goes back to a revision from {max(compact_revision, 1)} on:"
            yield f"  {command_line(call.console, call.options, words)}"
        if (last := max(self._leased, default=0)) > compact_revision:
            words = selection.words(
                "revert", "--to-rev", str(last - 1), *source_words(call), "--only-deleted"
            )
            yield f"Keys with a lease were last deleted at revision {last}. If that was a mistake:"
            yield f"  {command_line(call.console, call.options, words)}"

    def _earlier_deletions(self, call: Invocation, compact_revision: int) -> Iterator[str]:
        """Yields advice on undoing the deletions before the last one, which may belong to the same accident.

        A script deletes keys one by one while others write, so the last deletion may be only its end.
        """
        missing = [loss for loss in self._missing.values() if loss.began > compact_revision]
        series = _series(missing)
        first = min((loss.began for loss in series), default=self._accident.first)
        covered = set(series)
        if left := [
            loss.deleted for loss in missing if loss.began < self._accident.first and loss not in covered
        ]:
            yield (
                f"Other deletions took {counted(len(left), 'key')}, at {_revisions(min(left), max(left))}."
                " To undo one of those, give --to-rev the revision before it."
            )
        if first < self._accident.first:
            last = max(loss.deleted for loss in series)
            words = ("revert", "--to-rev", str(first - 1), *source_words(call), "--only-deleted")
            yield (
                f"A series of deletions amid other writes took {counted(len(series), 'key')}, at"
                f" {_revisions(first, last)}. To see the plan that undoes it:"
            )
            yield f"  {command_line(call.console, call.options, self._selection.words(*words))}"

    def _way_back(self, call: Invocation) -> Iterator[str]:
        selection = self._selection
        first = self._accident.first
        last = self._accident.last
        flags = ["--to-rev", str(first - 1), *source_words(call)]
        if selection.namespace:
            yield f"Its deletion began at revision {first}. To see the plan that brings it back:"
        else:
            flags.append("--only-deleted")
            leased = sum(self._leased[revision] for revision in self._accident.revisions)
            keys = counted(self._accident.deleted + leased, "key")
            when = _revisions(first, last)
            yield f"The last deletion took {keys}, at {when}. To see the plan that undoes it:"
        yield f"  {command_line(call.console, call.options, selection.words('revert', *flags))}"
        if self._accident.namespace and not selection.namespace:
            name = values.word(self._accident.namespace)
            yield f"For all that was in that namespace, run 'history' with --namespace {name} and no key."
