"""`du`: what takes up the space in the database."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from miniraft.cli.command import command
from miniraft.cli.command_lines import LONG_TIMEOUT, command_line, note_on_variables
from miniraft.cli.console import to_bytes, to_text
from miniraft.cli.failure import CommandError, bad_arguments
from miniraft.cli.flags import number, switch
from miniraft.cli.keys import values
from miniraft.cli.keys.selection import counted, key_fields, progress_if_long, to_json, wants_json
from miniraft.client import CompactedError
from miniraft.common.gotext import humanize_bytes
from miniraft.tools.du.reading import survey
from miniraft.tools.du.totals import DIRECT, FURTHER, MAX_GROUPS, File, Group, Usage, sum_of

if TYPE_CHECKING:
    from collections.abc import Iterator

    from miniraft.cli.invocation import Invocation

_BAR_CHARACTERS = 20
_MAX_DEPTH = 100
_SHOWN_KEYS = 5
_DEFRAG_COST = "\nA member of etcd answers nobody while it defragments. A member of miniraft keeps serving."
_WORTH_RECLAIMING_BYTES = 1_000_000


@command(
    "du [options] [prefix]",
    number("depth", "levels of / below the prefix by which keys are grouped", 1),
    number("limit", "number of groups to list (0: all)", 20),
    switch("exact", "replay the history, however long; =false always estimates it"),
)
def du(call: Invocation) -> None:
    """Show what fills the database: live data and history by prefix, largest first.

    Bytes are those of keys and values. History is earlier values and deletions that are not yet compacted.
    Keys of Kubernetes are grouped by resource. No value is shown, and nothing is written.
      du
      du /registry/pods/ --depth 2

    Replaying a long history delays etcd's writes, so beyond 10,000 changes or 100 MB it is estimated from
    the keys' versions and a sample of the last changes. To count it without a burden on the cluster, use
    --exact on a backup: miniraft open.
    """
    if len(call.arguments) > 1:
        raise bad_arguments("du takes at most one prefix")
    if not 1 <= call.flags["depth"] <= _MAX_DEPTH or call.flags["limit"] < 0:
        raise bad_arguments(f"--depth must be from 1 to {_MAX_DEPTH}, and --limit not negative")
    base, is_json = to_bytes("".join(call.arguments)), wants_json(call)
    with call.cluster.requesting() as client, progress_if_long(call, "Reading") as progress:
        try:
            usage = survey(
                client, base, call.flags["depth"], exact=call.given.get("exact"), progress=progress
            )
        except CompactedError:
            advice = "Run the command again, or on a backup that 'miniraft open' serves."
            raise CommandError("the cluster was compacted while it was read", notes=(advice,)) from None
    limit = call.flags["limit"] or len(usage.groups)
    for line in [to_json(_fields(usage, limit))] if is_json else _lines(call, usage, limit):
        call.console.line(line)


def _fields(usage: Usage, limit: int) -> dict[str, Any]:
    groups = usage.by_size()
    return {
        "revision": usage.revision,
        "compact_revision": usage.compact_revision,
        "exact": usage.is_exact,
        "sampled_revisions": usage.sampled_revisions,
        "exceeds_file": usage.exceeds_file,
        "total": asdict(usage.total()),
        "groups": [key_fields(name) | asdict(group) for name, group in groups[:limit]],
        "other_groups": asdict(sum_of([group for _, group in groups[limit:]])),
        "largest": [key_fields(key) | {"bytes": size_bytes} for size_bytes, key in usage.largest()],
        "most_rewritten": [
            key_fields(rewritten.key)
            | {"history_revisions": rewritten.revisions, "history_bytes": rewritten.size_bytes}
            for rewritten in usage.most_rewritten()
        ],
        "file_bytes": usage.file_parts(),
    }


def _lines(call: Invocation, usage: Usage, limit: int) -> Iterator[str]:
    if usage.groups:
        yield from _table(usage, limit)
    else:
        yield f"No key begins with {values.word(usage.base)}." if usage.base else "There are no keys."
    if largest := usage.largest()[:_SHOWN_KEYS]:
        yield "\nLargest keys:"
        yield from (f"{humanize_bytes(size_bytes):>9}  {values.word(key)}" for size_bytes, key in largest)
    if rewritten := usage.most_rewritten()[:_SHOWN_KEYS]:
        yield "\nMost rewritten keys, and their history:"
        for revisions, size_bytes, key in rewritten:
            yield f"{humanize_bytes(size_bytes):>9}  {values.word(key)}  ({counted(revisions, 'revision')})"
    since = f"since revision {usage.compact_revision}" if usage.compact_revision else "never compacted"
    yield f"\nAt revision {usage.revision}; history: {since}."
    if usage.sampled_revisions:
        sample = counted(usage.sampled_revisions, "revision")
        yield f"History is estimated, for short-lived keys from the last {sample}; --exact counts it."
    elif not usage.is_exact:
        yield "History is estimated, without keys that were created and deleted since; --exact counts it."
    if usage.file is not None:
        yield from _file_lines(usage, usage.file)
    if steps := list(_next_steps(call, usage)):
        yield from (f"\n{note}" for note in note_on_variables(call.console, call.options))
        yield from steps


def _table(usage: Usage, limit: int) -> Iterator[str]:
    groups = usage.by_size()
    rows = [(_name(name), group) for name, group in groups[:limit]]
    if rest := [group for _, group in groups[limit:]]:
        rows.append((f"({len(rest)} more; --limit 0 lists all)", sum_of(rest)))
    scale = _BAR_CHARACTERS / max(group.total_bytes for _, group in rows)
    yield f"{'KEYS':>9} {'LIVE':>8} {'HISTORY':>8} {'REVISIONS':>10}  {'█ live ░ history':20}  PREFIX"
    for name, group in rows:
        live = round(group.live_bytes * scale)
        yield _row(group, ("█" * live).ljust(round(group.total_bytes * scale), "░"), name)
    if len(rows) > 1:
        yield _row(usage.total(), "", "(all)")


def _name(name: bytes) -> str:
    if name == FURTHER:
        return f"(all after the first {MAX_GROUPS:,} prefixes)"
    return "(keys without a /)" if name == DIRECT else values.word(name)


def _row(group: Group, bar: str, name: str) -> str:
    live, history = humanize_bytes(group.live_bytes), humanize_bytes(group.history_bytes)
    revisions = group.keys + group.history_revisions
    return f"{group.keys:9,} {live:>8} {history:>8} {revisions:10,}  {bar:{_BAR_CHARACTERS}}  {name}"


def _file_lines(usage: Usage, file: File) -> Iterator[str]:
    parts = usage.file_parts()
    uncounted = ["other keys"] if usage.base else []
    if not usage.is_exact:
        uncounted.append("uncounted history")
    other = ", ".join([*uncounted, "the database's own structures"])
    rows = {"live data": parts["live"], "history": parts["history"], other: parts["other"]}
    if usage.exceeds_file:
        rows = {", ".join(rows): file.in_use_bytes}
    elif not rows[other]:  # the estimate has taken all of it
        del rows[other]
    yield f"\nThe member's file has {humanize_bytes(file.size_bytes)}:"
    for name, part_bytes in (rows | {"free space": parts["free"]}).items():
        share = part_bytes / max(file.size_bytes, 1)
        bar = "█" * round(share * _BAR_CHARACTERS)
        yield f"{humanize_bytes(part_bytes):>9} {share:4.0%}  {bar:{_BAR_CHARACTERS}}  {name}"
    if usage.exceeds_file:
        yield (
            f"Live data and history take less than the table's {humanize_bytes(usage.total().total_bytes)}: "
            "large values are compressed, or the last writes are so far only in the log."
        )


def _next_steps(call: Invocation, usage: Usage) -> Iterator[str]:
    def line(*words: str) -> str:
        return f"  {command_line(call.console, call.options, words)}"

    if usage.file is None:
        return
    parts, alarms = usage.file_parts(), usage.file.alarms
    worth_bytes = max(usage.file.size_bytes / 4, _WORTH_RECLAIMING_BYTES)
    for name, group in usage.by_size()[:1]:
        is_folder = name.endswith(b"/") and name != usage.base and b"\0" not in name
        if is_folder and group.total_bytes > worth_bytes:
            yield "\nTo look into the largest prefix:"
            yield line("du", "--", to_text(name)) if name.startswith(b"-") else line("du", to_text(name))
    # With less time, it would begin with the next member while the last still answers nobody.
    steps = [line("defrag", "--cluster", LONG_TIMEOUT)]
    total = usage.total()
    has_unexplained = usage.revision - max(usage.compact_revision, 1) > total.keys + total.history_revisions
    may_be_history = parts["other"] if has_unexplained and not usage.is_exact and not usage.base else 0
    if parts["history"] + may_be_history > worth_bytes and usage.revision > usage.compact_revision:
        if may_be_history > max(worth_bytes, parts["history"]):
            yield "\nMuch is not counted. To see what it is, first run 'du --exact' on a backup that"
            yield "'miniraft open' serves."
        yield _DEFRAG_COST
        yield "To make it smaller, at the cost of all history:"
        steps.insert(0, line("compaction", str(usage.revision), "--physical", "--cluster", LONG_TIMEOUT))
    elif parts["free"] > worth_bytes:
        yield _DEFRAG_COST
        yield "To return the free space:"
    else:
        if alarms:
            yield "\nAn alarm is raised, so writes are refused. To see what ends it:"
            yield line("doctor")
        return
    yield from steps
    if alarms:  # `alarm disarm` clears all alarms, and a damaged member must not serve again
        yield line("doctor") if "CORRUPT" in alarms else line("alarm", "disarm")
