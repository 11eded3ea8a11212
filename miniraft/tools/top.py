"""`top`: the busiest clients and prefixes of a miniraft cluster, and who holds the watches.

- A client is identified by its address, its user and its user agent. The port is that of its busiest
  connection, and `+6` means six more. `ss -tnp` on its host shows the port's process. Behind a proxy, the
  client is the proxy.
- A request is counted when it ends. Each message on a stream counts too, such as a lease renewal.
- A transaction that may write counts as a write, under the first key that it may write. Any other transaction
  counts under a key that it compares or reads. A range and a watch count under their first key.
- IN and OUT are the bytes of the messages that the members receive and send. A watch's events count for its
  client, not for a prefix.
- An unreachable member is named, and the exit code is 1. --endpoints may give another URL for it than the
  advertised one.

A member counts requests only while `top` runs, which can double the CPU time of a small read. It serves at
most four `top` commands at once.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from miniraft.cli.command import command
from miniraft.cli.failure import CommandError, ExitCode, SilentExit, bad_arguments
from miniraft.cli.flags import DURATION, Flag, number, string
from miniraft.cli.keys import values
from miniraft.cli.keys.selection import key_fields, to_json, wants_json
from miniraft.cli.parallel import in_parallel
from miniraft.client import EtcdError
from miniraft.client.rpcs import Rpc
from miniraft.common.gotext import humanize_bytes, quote
from miniraft.errors import Code
from miniraft.pb import observer_pb2 as pb

if TYPE_CHECKING:
    from collections.abc import Iterator

    from miniraft.cli.invocation import Invocation

    Row = dict[str, Any]

_SAMPLE = Rpc(
    "/miniraft.observer.Observer/Sample", lambda: pb.SampleResponse, repeatable=True, needs_leader=False
)
_MIN_SECONDS = 0.1
_MAX_SECONDS = 60
_MAX_DEPTH = 100
_RATES = ("requests", "writes", "errors", "received_bytes", "sent_bytes")
_SORTS = {"requests": "requests", "writes": "writes", "in": "received_bytes", "out": "sent_bytes"}
_TABLES = {"clients": "CLIENT", "prefixes": "PREFIX", "watches": "PREFIX AND CLIENT"}
_SPECIAL_PREFIXES = {b"": "(keys without a /)", b"\0": "(from the first key)"}
_ENTER_SCREEN, _LEAVE_SCREEN = "\x1b[?1049h\x1b[?25l\x1b[?7l", "\x1b[?7h\x1b[?25h\x1b[?1049l"  # no wrapping
_NOT_MINIRAFT = (
    "This is etcd or a proxy: neither counts requests by client or key.",
    "On etcd, 'miniraft du' shows the most rewritten keys, and --log-level=debug logs every request.",
)


@command(
    "top [options]",
    Flag("interval", DURATION, 2.0, "time over which requests are counted"),
    number("depth", "levels of / by which keys are grouped (0: whole keys)", 2),
    number("limit", "rows of each table (0: all)", 10),
    string("sort", "requests, writes, in or out", "requests"),
)
def top(call: Invocation) -> None:
    """Show the busiest clients and prefixes, and who holds the watches (miniraft only).

    Asks all members. Refreshes in a terminal until Ctrl-C; prints once into a pipe, and with -w json.
    A client is an address, a user and a user agent. No value is shown. With authentication, it needs root.
      top
      top --sort out --depth 3
    """
    flags = call.flags
    if call.arguments:
        raise bad_arguments("top takes no arguments")
    if not _MIN_SECONDS <= flags["interval"] <= _MAX_SECONDS:
        raise bad_arguments(f"--interval must be from {_MIN_SECONDS}s to {_MAX_SECONDS}s")
    if not 0 <= flags["depth"] <= _MAX_DEPTH or flags["limit"] < 0:
        raise bad_arguments(f"--depth must be from 0 to {_MAX_DEPTH}, and --limit not negative")
    if flags["sort"] not in _SORTS:
        raise bad_arguments(f"--sort must be one of {', '.join(_SORTS)}")
    is_json, console = wants_json(call), call.console
    members = _Members(call)
    is_terminal = console.uses_process_streams and console.stdout.isatty()
    if is_terminal and not is_json and console.environment.get("TERM") != "dumb":
        _refresh(call, members)
    report = members.sample()
    for line in [to_json(_limited(report, flags["limit"]))] if is_json else _lines(report, flags["limit"]):
        console.line(line)
    if any("error" in member for member in report["members"]):
        raise SilentExit(ExitCode.ERROR)


class _Members:
    """Samples every member: at an endpoint that the user gave, else at the URL that it advertises."""

    def __init__(self, call: Invocation) -> None:
        self._call = call
        urls = call.cluster.urls
        found = in_parallel(lambda url: self._ask(url, 0), urls)
        answers = {
            url: answer for url, answer in zip(urls, found, strict=True) if not isinstance(answer, str)
        }
        if not answers:  # asks again, for the cause and the remedy
            with call.cluster.requesting() as client:
                try:
                    answers[urls[0]] = client.at(urls[0]).call(_SAMPLE, pb.SampleRequest())
                except EtcdError as error:
                    if error.code is Code.UNIMPLEMENTED:
                        raise CommandError("top needs a member of miniraft", notes=_NOT_MINIRAFT) from None
                    raise
        first = next(iter(answers.values()))
        self._cluster_id = first.cluster_id
        self._known = list(first.members)
        if any(answer.cluster_id != first.cluster_id for answer in answers.values()):
            raise CommandError("the endpoints belong to different clusters: give those of one")
        self._given = {answer.member_id: url for url, answer in answers.items()}

    def sample(self) -> dict[str, Any]:
        """Has every member count its traffic for one interval, and returns the report.

        It has each member's totals or error, and the three tables, added up over the members and sorted.
        """
        known, flags = sorted(self._known, key=lambda member: member.name), self._call.flags
        found = in_parallel(self._ask_member, known)
        answers = [answer for answer in found if not isinstance(answer, str)]
        if answers:
            self._known = list(answers[0].members)
        members = [
            {"name": member.name or f"{member.id:x}"}
            | ({"error": answer} if isinstance(answer, str) else _total(answer))
            for member, answer in zip(known, found, strict=True)
        ]
        by = f"{_SORTS[flags['sort']]}_per_second"
        tables = {
            table: sorted(_added_up(answers, table), key=lambda row: (-row[by], -row["watches"]))
            for table in _TABLES
        }
        return {"interval_seconds": flags["interval"], "members": members, **tables}

    def _ask_member(self, member: pb.Member) -> pb.SampleResponse | str:
        problem = "it has not started"
        for url in [self._given[member.id]] if member.id in self._given else member.client_urls:
            found = self._ask(url, self._call.flags["interval"])
            if isinstance(found, str):
                problem = f"{url}: {found}"
            elif (found.cluster_id, found.member_id) != (self._cluster_id, member.id):
                problem = f"another member answers at {url}: give its own address in --endpoints"
            else:
                return found
        return problem

    def _ask(self, url: str, seconds: float) -> pb.SampleResponse | str:
        """Has the member at `url` count its traffic for `seconds`. Returns that, or an error text."""
        call = self._call
        request = pb.SampleRequest(duration_ms=round(seconds * 1000), depth=call.flags["depth"])
        timeout_seconds = seconds + max(call.options["command-timeout"], _MIN_SECONDS)
        try:
            client = call.cluster.client.at(url).within(timeout_seconds, wait_for_ready=False)
            return client.call(_SAMPLE, request)
        except EtcdError as error:
            return error.message
        except ValueError as error:  # an advertised URL that the client cannot use
            return str(error)


def _total(answer: pb.SampleResponse) -> Row:
    requests = sum(row.counts.requests for row in answer.clients)
    return {"requests_per_second": requests * 1000 / max(answer.duration_ms, 1)}


def _added_up(answers: list[pb.SampleResponse], table: str) -> list[Row]:
    rows: dict[object, Row] = {}
    busiest: dict[object, int] = {}
    for answer in answers:
        for found in getattr(answer, table):
            name = (found.host, found.user, found.agent, found.prefix, found.is_rest)
            row = rows.setdefault(name, _names(found, table))
            counts = {
                f"{rate}_per_second": getattr(found.counts, rate) * 1000 / max(answer.duration_ms, 1)
                for rate in _RATES
            } | {"watches": found.counts.watches}
            if table == "clients":
                counts["connections"] = found.connections
                if found.counts.requests > busiest.get(name, -1):
                    busiest[name] = found.counts.requests
                    row["busiest_port"] = found.busiest_port
            row.update({field: row.get(field, 0) + count for field, count in counts.items()})
    return list(rows.values())


def _names(found: pb.Traffic, table: str) -> Row:
    if found.is_rest:
        return {"is_rest": True}
    client = {"host": found.host, "user": found.user, "agent": found.agent} if table != "prefixes" else {}
    return client | (key_fields(found.prefix) if table != "clients" else {})


def _limited(report: dict[str, Any], limit: int) -> dict[str, Any]:
    tables = {table: report[table][: limit or None] for table in _TABLES}
    tables["watches"] = [
        {name: value for name, value in row.items() if not name.endswith("_per_second")}
        for row in tables["watches"]
    ]
    return report | tables


# Text -----------------------------------------------------------------------------------------
def _refresh(call: Invocation, members: _Members) -> None:
    """Samples the members and redraws the full-screen tables, until it is interrupted."""
    console = call.console
    cluster = call.cluster
    lines = ["Counting..."]
    console.write(_ENTER_SCREEN.encode())
    try:
        while True:
            console.write(("\x1b[H" + "\r\n".join(f"\x1b[K{line}" for line in lines) + "\x1b[J").encode())
            console.flush()
            due = cluster.now() + call.flags["interval"]
            report = members.sample()
            cluster.sleep(max(due - cluster.now(), 0))  # members that are down answer at once
            height = os.get_terminal_size(console.stdout.fileno()).lines or 24
            limit = min(call.flags["limit"] or height, height)
            while len(lines := list(_lines(report, limit))) > height and limit > 1:
                limit -= 1
            del lines[height:]
    finally:
        with suppress(OSError):
            console.write(_LEAVE_SCREEN.encode())
            console.flush()


def _lines(report: dict[str, Any], limit: int) -> Iterator[str]:
    members = report["members"]
    rates = [
        f"{_word(member['name'])} {_rate(member['requests_per_second'])}"
        for member in members
        if "error" not in member
    ]
    yield f"Requests a second, over {report['interval_seconds']:g} s: {', '.join(rates) or 'unknown'}"
    for entry in members:
        if "error" in entry:
            yield f"Not counted: {_word(entry['name'])}: {quote(entry['error'].encode())[1:-1]}"
    for table, title in _TABLES.items():
        rows = report[table]
        heads = f"{'REQ/S':>7} {'WRITE/S':>7} {'ERR/S':>5} {'IN/S':>7} {'OUT/S':>7} "
        if table == "watches":
            heads = ""
        yield ""
        yield f"{heads}WATCHES  {title}"
        for row in rows[: limit or None]:
            yield f"{_metrics(row) if heads else ''}{row['watches']:7,}  {_name(row)}"
        if not rows or 0 < limit < len(rows):
            yield (
                f"{'':{len(heads) + 9}}({len(rows) - limit:,} more)"
                if rows
                else f"{'':{len(heads) + 9}}(none)"
            )


def _metrics(row: Row) -> str:
    requests, writes, errors, received, sent = (row[f"{rate}_per_second"] for rate in _RATES)
    sizes = f"{humanize_bytes(round(received)):>7} {humanize_bytes(round(sent)):>7}"
    return f"{_rate(requests):>7} {_rate(writes):>7} {_rate(errors):>5} {sizes} "


def _rate(per_second: float) -> str:
    return f"{per_second:.1f}" if 0 < per_second < 10 else f"{per_second:,.0f}"


def _name(row: Row) -> str:
    if row.get("is_rest"):
        return "(all that a member saw after its first 1,000)"
    words = []
    if "key" in row:
        words.append(_SPECIAL_PREFIXES.get(row["key"]) or values.word(row["key"]))
    if "host" in row:
        host = f"[{row['host']}]" if ":" in row["host"] else row["host"]
        port = f":{row['busiest_port']}" if host and row.get("busiest_port") else ""
        more = f" +{row['connections'] - 1}" if row.get("connections", 0) > 1 else ""
        words.append(_word(f"{host or 'local'}{port}") + more)
        words += [_word(text) for text in (row["user"], row["agent"]) if text]
    return "  ".join(words)


def _word(text: str) -> str:
    return values.word(text.encode())
