"""`get`, `put`, `del` and `compaction`."""

from __future__ import annotations

import re
from functools import partial
from typing import TYPE_CHECKING, Any

from miniraft.cli.command import command
from miniraft.cli.console import to_bytes
from miniraft.cli.failure import CommandError, ExitCode, bad_arguments, refuse_extra
from miniraft.cli.flags import FROM_KEY, PREFIX, number, string, switch
from miniraft.client import key_range as range_from
from miniraft.client import messages as pb
from miniraft.client import prefix, rpcs
from miniraft.common.gotext import NumberError, parse_int, quote_text
from miniraft.errors import Compacted

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.cli.invocation import Invocation
    from miniraft.cli.output import Output


def key_range(
    arguments: list[str], flags: dict[str, Any], command: str, *, listing: bool = False
) -> dict[str, Any]:
    """Returns `key` and `range_end` for the arguments of get and del.

    With `listing`, a missing key means all keys. Raises CommandError (exit 128). `command` is the name of the
    command, for error messages.
    """
    with_prefix, from_key = flags["prefix"], flags["from-key"]
    if with_prefix and from_key:
        raise bad_arguments("`--prefix` and `--from-key` cannot be set at the same time, choose one")
    if not arguments and listing:
        arguments = [""]
        with_prefix = with_prefix or not from_key
    if not arguments or len(arguments) > 2:
        hints = ['To list all keys: get "" --prefix --keys-only'] if command == "get" else []
        if arguments:
            hints = [f"For several keys, use one {command} for each. A key with spaces needs quotes."]
        raise bad_arguments(
            f"{command} command needs one argument as key and an optional argument as range_end", *hints
        )
    if len(arguments) > 1 and (with_prefix or from_key):
        raise bad_arguments(
            "too many arguments, only accept one argument when `--prefix` or `--from-key` is set"
        )
    key = to_bytes(arguments[0])
    end = to_bytes(arguments[1]) if len(arguments) > 1 else b""
    if with_prefix or from_key:
        keys = prefix(key) if with_prefix else range_from(key)
        key, end = keys.start, keys.end
    return {"key": key, "range_end": end}


# get ---------------------------------------------------------------------------------------
_TARGETS = {"CREATE": "CREATE", "KEY": "KEY", "MODIFY": "MOD", "VALUE": "VALUE", "VERSION": "VERSION"}
_ORDERS = {"ASCEND", "DESCEND"}
_REVISION_LIMITS = {
    "min-create-rev": "min_create_revision",
    "max-create-rev": "max_create_revision",
    "min-mod-rev": "min_mod_revision",
    "max-mod-rev": "max_mod_revision",
}


def range_request(arguments: list[str], flags: dict[str, Any], *, listing: bool = False) -> pb.RangeRequest:
    """Returns the request for the arguments of get. Raises CommandError.

    With `listing`, a missing key means all keys.
    """
    if flags["keys-only"] and flags["count-only"]:
        raise bad_arguments("`--keys-only` and `--count-only` cannot be set at the same time, choose one")
    keys = key_range(arguments, flags, "get", listing=listing)
    if flags["consistency"] not in {"l", "s"}:
        raise CommandError(f'unknown consistency flag "{flags["consistency"]}"', ExitCode.BAD_FEATURE)
    more: dict[str, Any] = {name: flags[flag] for flag, name in _REVISION_LIMITS.items()}
    return pb.RangeRequest(
        **keys,
        **_sorting(flags["order"].upper(), flags["sort-by"].upper(), flags),
        **more,
        serializable=flags["consistency"] == "s",
        limit=flags["limit"],
        revision=max(flags["rev"], 0),
        keys_only=flags["keys-only"],
        count_only=flags["count-only"],
    )


def _sorting(order: str, target: str, flags: dict[str, Any]) -> dict[str, Any]:
    """Returns the sort fields of a range request for --order and --sort-by.

    The default order is ascending. If the order is not given and the target is the key, no field is set.
    """
    if order not in {"", *_ORDERS}:
        raise CommandError(f"bad sort order {flags['order']}", ExitCode.BAD_FEATURE)
    if target not in {"", *_TARGETS}:
        raise CommandError(f"bad sort target {flags['sort-by']}", ExitCode.BAD_FEATURE)
    chosen = _TARGETS.get(target, "KEY")
    return {} if not order and chosen == "KEY" else {"sort_order": order or "ASCEND", "sort_target": chosen}


@command(
    "get [options] <key> [range_end]",
    string("consistency", "l (linearizable) or s (serializable: fast, maybe stale)", "l"),
    string("order", "sort order: ASCEND or DESCEND (default: ASCEND)"),
    string("sort-by", "sort by CREATE, KEY, MODIFY, VALUE or VERSION"),
    number("limit", "maximum number of keys (0: no limit)"),
    PREFIX,
    FROM_KEY,
    number("rev", "read at this revision (0: the current one)"),
    switch("keys-only", "show keys without values"),
    switch("count-only", "show only the number of keys (with -w fields)"),
    switch("print-value-only", "show only values (with -w simple)"),
    number("min-create-rev", "only keys created at this revision or later"),
    number("max-create-rev", "only keys created at this revision or earlier"),
    number("min-mod-rev", "only keys changed at this revision or later"),
    number("max-mod-rev", "only keys changed at this revision or earlier"),
    switch("stream", "accepted for compatibility, without effect"),
)
def get(call: Invocation) -> None:
    """Read a key or a range of keys.

    With <range_end>, reads the keys from <key> up to, but not including, <range_end>.
    Without <key>, --prefix, --from-key, --keys-only and --count-only apply to all keys.
    etcdctl refuses that; this works in both:
      get "" --prefix --keys-only
    """
    flags = call.flags
    listing = flags["keys-only"] or flags["prefix"] or flags["from-key"] or flags["count-only"]
    request = range_request(call.arguments, flags, listing=listing)
    form = call.options["write-out"]
    if flags["count-only"] and form != "fields":
        raise bad_arguments("--count-only is only for `--write-out=fields`")
    if flags["print-value-only"] and form != "simple":
        raise bad_arguments("print-value-only is only for `--write-out=simple`")
    values = call.output.formatter(_show_values) if flags["print-value-only"] else None
    show = values or call.output.formatter(show_pairs, show_range_fields)
    show(call.send(rpcs.RANGE, request))
    if not call.arguments and call.console.stderr.isatty() and not call.console.is_read_by_script:
        switches = ["from-key" if flags["from-key"] else "prefix"]
        switches += [name for name in ("keys-only", "count-only") if flags[name]]
        call.console.error_line(f'Note: etcdctl needs a key here: get "" --{" --".join(switches)}')


def show_pairs(output: Output, answer: pb.RangeResponse) -> None:
    """Writes each key and each value on its own line."""
    for pair in answer.kvs:
        output.pair(pair)


def _show_values(output: Output, answer: pb.RangeResponse) -> None:
    for pair in answer.kvs:
        output.pair(pair, value_only=True)


def show_range_fields(output: Output, answer: pb.RangeResponse) -> None:
    """Writes a range response for `-w fields`: its header, its key-value pairs, `More` and `Count`."""
    output.header_fields(answer)
    for pair in answer.kvs:
        output.pair_fields(pair)
    output.field("More", answer.more)
    output.field("Count", answer.count)


# put ---------------------------------------------------------------------------------------
def put_request(
    arguments: list[str], flags: dict[str, Any], read_value: Callable[[], bytes]
) -> pb.PutRequest:
    """Returns the request for the arguments of put. `read_value` returns the value if it is not given.

    Raises CommandError (exit 128).
    """
    try:
        lease = parse_int(flags["lease"], 16)
    except NumberError as error:
        raise bad_arguments(f"bad lease ID ({error}), expecting ID in Hex") from None
    needs_value = bad_arguments("put command needs 1 argument and input from stdin or 2 arguments")
    if not arguments:
        raise needs_value
    refuse_extra(arguments, 2, "put", 'A value with spaces needs quotes, as in: put key "two words"')
    value = b""
    if flags["ignore-value"]:
        if len(arguments) > 1:
            raise bad_arguments("put command needs only 1 argument when 'ignore-value' is set")
    else:
        value = to_bytes(arguments[1]) if len(arguments) > 1 else read_value()
        if not value and len(arguments) < 2:
            raise needs_value
    return pb.PutRequest(
        key=to_bytes(arguments[0]),
        value=value,
        lease=lease,
        prev_kv=flags["prev-kv"],
        ignore_value=flags["ignore-value"],
        ignore_lease=flags["ignore-lease"],
    )


@command(
    "put [options] <key> [value]",
    string("lease", "lease to attach to the key (hexadecimal)", "0"),
    switch("prev-kv", "show the previous key-value pair"),
    switch("ignore-value", "keep the current value and change only the lease"),
    switch("ignore-lease", "keep the current lease and change only the value"),
    string("ttl", "delete the key after this many seconds, by a lease of its own (not in etcdctl)"),
)
def put(call: Invocation) -> None:
    """Store a value under a key.

    Without <value>, standard input is stored, unchanged:
      put config < config.yaml

    A value that begins with '-' must come after '--':
      put -- key -5
    """
    request = put_request(call.arguments, call.flags, call.console.stdin.read)
    show = call.output.formatter(show_done, show_put_fields)
    if "ttl" in call.given:
        show(_put_with_ttl(call, request))
    else:
        show(call.send(rpcs.PUT, request))


def _put_with_ttl(call: Invocation, request: pb.PutRequest) -> pb.PutResponse:
    from miniraft.client.leases.expiring import send_with_ttl

    text = call.flags["ttl"]
    if not re.fullmatch("0*[1-9][0-9]{0,17}", text):
        raise bad_arguments(f"bad TTL {quote_text(text)}", "Give whole seconds, at least 1: --ttl=60")
    if request.lease or request.ignore_lease:
        raise bad_arguments("`--ttl` cannot be set together with `--lease` or `--ignore-lease`, choose one")
    with call.notice_when_slow(), call.cluster.requesting() as client:
        return send_with_ttl(client, request, int(text))


def show_done(output: Output, answer: pb.PutResponse) -> None:
    """Writes `OK` for a put, and the previous key and value if the response has them."""
    output.line("OK")
    if answer.HasField("prev_kv"):
        output.pair(answer.prev_kv)


def show_put_fields(output: Output, answer: pb.PutResponse) -> None:
    """Writes a put response for `-w fields`: its header, and the previous key-value pair if any."""
    output.header_fields(answer)
    if answer.HasField("prev_kv"):
        output.pair_fields(answer.prev_kv, "Prev")


# del ---------------------------------------------------------------------------------------
def delete_request(
    arguments: list[str], flags: dict[str, Any], spell: Callable[[list[str]], str]
) -> pb.DeleteRangeRequest:
    """Returns the request for the arguments of del. Raises CommandError.

    `spell` turns words into a line that the user can type where this one was typed.
    """
    keys = key_range(arguments, flags, "del")
    if len(arguments) == 2 and not flags["range"]:
        start = ["del", "--prev-kv"] if flags["prev-kv"] else ["del"]
        separator = ["--"] if any(key.startswith("-") for key in arguments) else []
        raise bad_arguments(
            "nothing was deleted: two keys need --range",
            "To delete all keys from the first up to, but not including, the second:",
            f"  {spell([*start, '--range', *separator, *arguments])}",
            "To delete only these two keys:",
            *(f"  {spell([*start, *separator, key])}" for key in arguments),
        )
    return pb.DeleteRangeRequest(**keys, prev_kv=flags["prev-kv"])


def _command_line(call: Invocation, words: list[str]) -> str:
    from miniraft.cli.command_lines import command_line

    return command_line(call.console, call.options, words)


@command(
    "del [options] <key> [range_end]",
    PREFIX,
    FROM_KEY,
    switch("prev-kv", "show the pairs that were deleted"),
    switch("range", "delete all keys from <key> up to, but not including, <range_end>"),
)
def delete(call: Invocation) -> None:
    """Delete a key or a range of keys.

    Two keys are the ends of a range, and need --range:
      del --range logs/2025 logs/2026
    """
    if call.flags_with_wrong_dash() and len(call.arguments) > 1 and not call.flags["range"]:
        raise bad_arguments(
            "nothing was deleted: as the end of a range, that word would cover nearly all later keys",
            "If it is meant as one, add --range.",
        )
    request = delete_request(call.arguments, call.flags, partial(_command_line, call))
    show = call.output.formatter(show_deleted, show_delete_fields)
    show(call.send(rpcs.DELETE_RANGE, request))


def show_deleted(output: Output, answer: pb.DeleteRangeResponse) -> None:
    """Writes the number of deleted keys, and the deleted pairs."""
    output.line(str(answer.deleted))
    for pair in answer.prev_kvs:
        output.pair(pair)


def show_delete_fields(output: Output, answer: pb.DeleteRangeResponse) -> None:
    """Writes a delete response for `-w fields`: its header, the number of deleted keys, and their pairs."""
    output.header_fields(answer)
    output.field("Deleted", answer.deleted)
    for pair in answer.prev_kvs:
        output.pair_fields(pair, "Prev")


# compaction --------------------------------------------------------------------------------
@command(
    "compaction [options] <revision>",
    switch("physical", "wait until the old revisions are removed from the store at every endpoint"),
    switch("cluster", "with --physical, wait for all members in the cluster's member list"),
)
def compaction(call: Invocation) -> None:
    """Discard the history before a revision."""
    (text,) = call.take(1, "compaction command needs 1 argument")
    try:
        revision = parse_int(text)
    except NumberError as error:
        raise CommandError(str(error)) from None
    output, physical = call.output, call.flags["physical"]
    if call.flags["cluster"] and not physical:
        raise bad_arguments("--cluster is only for --physical", "A compaction always reaches all members.")
    request = pb.CompactionRequest(revision=revision, physical=physical)
    call.send(rpcs.COMPACT, request, limited=not physical)  # a physical compaction may take long
    if physical:
        _wait_for_each(call, request)
    output.line(f"compacted revision {revision}")


def _wait_for_each(call: Invocation, request: pb.CompactionRequest) -> None:
    """Waits until every endpoint has finished a physical compaction, by sending each the same request.

    Only the member that was asked is known to have finished, and defragmenting another would free too little.
    A member of etcd refuses the repeated request, but only once it has finished too.
    """
    from etcdctl_py.commands.maintenance import chosen_endpoints

    endpoints = chosen_endpoints(call)
    if len(endpoints) == 1:
        return
    for endpoint in endpoints:
        try:
            call.cluster.at(endpoint).send(rpcs.COMPACT, request)
        except CommandError as error:
            if error.message != Compacted.message:
                call.console.error_line(f"The member at {endpoint} may still be compacting ({error.summary})")
