"""`watch`: shows every change to keys as it happens."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from miniraft.cli.command import command
from miniraft.cli.console import to_bytes, to_text
from miniraft.cli.failure import CommandError, ExitCode, SilentExit, bad_arguments, refuse_extra
from miniraft.cli.flags import PREFIX, FlagError, FlagSet, number, switch
from miniraft.cli.output import name_of, plain
from miniraft.client import messages as pb
from miniraft.client import prefix
from miniraft.client.keyspace import Keys
from miniraft.common.gotext import quote
from miniraft.common.system import WAIT_SLICE_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from contextlib import AbstractContextManager
    from queue import SimpleQueue

    from miniraft.cli.invocation import Invocation
    from miniraft.cli.output import Output
    from miniraft.client import Sync
    from miniraft.client.watches.watch import ResumingFeed, WatchResponses

    Show = Callable[[pb.WatchResponse], None]

Answer = TypeVar("Answer")

_BAD_NUMBER = "bad number of arguments"
_COMPACTED = "etcdserver: mvcc: required revision has been compacted"
_NOTICE_AFTER_SECONDS = 1.0


class WatchSpec(NamedTuple):
    """The request for a watch, and the command to run for each event."""

    request: pb.WatchCreateRequest
    command: list[str]


def watch_spec(
    arguments: list[str], before_dash: int | None, flags: dict[str, Any], environment: dict[str, str]
) -> WatchSpec:
    """Parses the arguments of watch: `[key [range_end]] [-- command...]`. Raises CommandError.

    Without a key, the keys are taken from ETCDCTL_WATCH_KEY and ETCDCTL_WATCH_RANGE_END. `before_dash` is the
    number of arguments before `--`, or None without `--`.
    """
    named = arguments if before_dash is None else arguments[:before_dash]
    command = [] if before_dash is None else arguments[before_dash:]
    if before_dash is not None and not command:
        raise bad_arguments(f"{_BAD_NUMBER} (found separator --, but no commands)")
    if environment.get("ETCDCTL_WATCH_KEY"):
        if named:
            raise bad_arguments(
                f"{_BAD_NUMBER} (found conflicting environment key)",
                "ETCDCTL_WATCH_KEY is set: unset it, or leave out the key.",
            )
        named = [environment["ETCDCTL_WATCH_KEY"], environment.get("ETCDCTL_WATCH_RANGE_END", "")]
        named = [word for word in named if word]
    if not named:
        raise bad_arguments(_BAD_NUMBER, "Give the key to watch: watch <key>, or watch --prefix <prefix>.")
    refuse_extra(named, 2, "watch", "Two keys are a range. A command to run comes after --.")
    return WatchSpec(_create_request(named, flags), command)


def _create_request(named: list[str], flags: dict[str, Any]) -> pb.WatchCreateRequest:
    keys = Keys(*map(to_bytes, named))
    if flags["prefix"]:
        if keys.end:
            raise bad_arguments("`range_end` and `--prefix` are mutually exclusive")
        keys = prefix(keys.start)
    return pb.WatchCreateRequest(
        key=keys.start,
        range_end=keys.end,
        start_revision=flags["rev"],
        prev_kv=flags["prev-kv"],
        progress_notify=flags["progress-notify"],
    )


_FLAGS = (
    PREFIX,
    number("rev", "start with the changes of this revision (0: from now on)"),
    switch("prev-kv", "also show the previous key-value pair"),
    switch("progress-notify", "get the current revision from the server every ten minutes"),
)


@command(
    "watch [options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
    switch("interactive", "read watches from standard input", "i"),
    *_FLAGS,
)
def watch(call: Invocation) -> None:
    """Show changes to keys as they happen.

    A command after '--' is run for each event, with ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE,
    ETCD_WATCH_KEY and ETCD_WATCH_VALUE (quoted) in its environment. The revision is that of the event; the
    events of one transaction share it. After Ctrl-C, a running command may clean up; a second Ctrl-C
    kills it.

    Without a key, the keys are taken from ETCDCTL_WATCH_KEY and ETCDCTL_WATCH_RANGE_END.

    With --interactive, each line of standard input is 'watch [options] <key> [range_end]' or 'progress'.
    """
    if call.flags["interactive"]:
        call.take_at_most(0, "With --interactive, the keys come from standard input.")
        _run_interactively(call)
        return
    spec = watch_spec(call.arguments, call.before_dash, call.flags, call.console.environment)
    show = _view(call)
    responses = _open(call, spec)
    for response in receive_each(call, responses, responses.next):
        _handle_response(call, show, spec, response)


def _open(call: Invocation, spec: WatchSpec) -> WatchResponses[Sync]:
    client = call.cluster.client.within(call.options.start_timeout_seconds, wait_for_ready=False)
    return client.watch_responses(spec.request)


def receive_each(
    call: Invocation, watch: ResumingFeed[Sync, Any], receive: Callable[[float], Answer | None]
) -> Iterator[Answer]:
    """Yields each result of `receive`, and reports on standard error if no member serves the watch.

    Raises CommandError if no member could start it. `receive` takes a timeout in seconds; an empty result
    ends the watch.
    """
    is_reported = False
    with call.cluster.explaining(), watch:
        while True:
            try:
                answer = receive(_NOTICE_AFTER_SECONDS)
            except TimeoutError:
                if watch.trouble and not is_reported:
                    call.console.error_line(f"{watch.trouble}; the watch will resume.")
                is_reported = bool(watch.trouble)
                continue
            if not answer:
                return
            is_reported = False
            yield answer


# Output ---------------------------------------------------------------------------------------
def _view(call: Invocation) -> Show:
    return call.output.formatter(_show, _show_fields, json=_show_json, protobuf=_show_protobuf)


def _handle_response(call: Invocation, show: Show, spec: WatchSpec, response: pb.WatchResponse) -> None:
    """Writes a response, and runs the command for its events.

    Raises CommandError (exit 5) if the server has cancelled the watch.
    """
    console = call.console
    if response.created and not response.canceled:
        return
    reason = _cancel_reason(response)
    if response.created:  # refused immediately: etcdctl writes such a response without a header
        response = pb.WatchResponse(canceled=True)
        response.header.SetInParent()
    if response.canceled:
        console.error_line(f"watch was canceled ({reason})")
    elif not response.events:
        console.line(f"progress notify: {response.header.revision}")
    show(response)
    console.flush()
    if response.canceled:
        raise CommandError("watch is canceled by the server", ExitCode.INTERRUPTED)
    for event in response.events:
        if spec.command:
            _run_for(call, spec.command, event)


def _cancel_reason(response: pb.WatchResponse) -> str:
    if response.compact_revision:
        return _COMPACTED
    reason = response.cancel_reason
    if not reason:
        return "etcdserver: mvcc: required revision is a future revision"
    if reason.startswith(("etcdserver: ", "rpc error: ")):
        return reason
    return f"rpc error: code = FailedPrecondition desc = {reason}"


def _show(output: Output, response: pb.WatchResponse) -> None:
    """Writes each event: its type, the previous pair, the new pair."""
    for event in response.events:
        output.line(_type(event))
        if event.HasField("prev_kv"):
            output.pair(event.prev_kv)
        output.pair(event.kv)


def _show_fields(output: Output, response: pb.WatchResponse) -> None:
    output.header_fields(response)
    for event in response.events:
        output.plain_field("Type", _type(event))
        if event.HasField("prev_kv"):
            output.pair_fields(event.prev_kv, "Prev")
        output.pair_fields(event.kv)


def _show_json(output: Output, response: pb.WatchResponse) -> None:
    """Writes a watch response as JSON, in the form of etcd's client library.

    Zero values are included, and a refused watch has null for its events.
    """
    header = plain(response.header)
    output.json(
        {
            "Header": header,
            "Events": [plain(event) for event in response.events] if header else None,
            "CompactRevision": response.compact_revision,
            "Canceled": response.canceled,
            "Created": response.created,
        }
    )


def _show_protobuf(output: Output, response: pb.WatchResponse) -> None:
    """Writes a watch response as protobuf, without the fields that etcd's client library drops."""
    kept = pb.WatchResponse()
    kept.CopyFrom(response)
    for name in ("watch_id", "cancel_reason", "fragment"):
        kept.ClearField(name)
    output.message_as_protobuf(kept)


def _type(event: pb.Event) -> str:
    return name_of(pb.Event.EventType, event.type)


def _run_for(call: Invocation, words: list[str], event: pb.Event) -> None:
    variables = {
        "ETCD_WATCH_REVISION": str(event.kv.mod_revision).encode(),
        "ETCD_WATCH_EVENT_TYPE": quote(_type(event).encode()).encode(),
        "ETCD_WATCH_KEY": quote(event.kv.key).encode(),
        "ETCD_WATCH_VALUE": quote(event.kv.value).encode(),
    }
    try:
        with _deferring_interrupt(call):
            code = call.console.run(words, variables)
        problem = f"exit status {code}" if code else ""
    except CommandError as error:
        problem = error.message
    if problem:
        shown = " ".join(quote(to_bytes(word)) for word in words)
        call.console.error_line(f"command [{shown}] error ({problem})")
        raise SilentExit(1)


def _deferring_interrupt(call: Invocation) -> AbstractContextManager[None]:
    """Lets a command clean up after Ctrl-C, which it gets from the terminal too. A second one kills it."""
    import signal

    from miniraft.common.stopping import deferring

    return deferring([signal.SIGINT] if call.console.uses_process_streams else [])


# --interactive --------------------------------------------------------------------------------
def _run_interactively(call: Invocation) -> None:
    """Runs `watch ...` and `progress` lines. Other threads read input and watches; this one writes."""
    from queue import Empty, SimpleQueue
    from threading import Thread

    show = _view(call)
    received: SimpleQueue[tuple[WatchSpec | None, Any]] = SimpleQueue()
    watches: list[WatchResponses[Sync]] = []
    Thread(target=_read_lines, args=(call, received), daemon=True).start()
    while True:
        try:
            spec, item = received.get(timeout=WAIT_SLICE_SECONDS)
        except Empty:
            continue
        if isinstance(item, CommandError):
            raise item
        if spec is not None:
            _handle_response(call, show, spec, item)
            continue
        spec = _run_line(call, item, watches)
        if spec is not None:
            watches.append(_open(call, spec))
            Thread(target=_follow, args=(call, received, spec, watches[-1]), daemon=True).start()


def _read_lines(call: Invocation, received: SimpleQueue[tuple[WatchSpec | None, Any]]) -> None:
    line = b"\n"
    while line.endswith(b"\n"):
        line = call.console.stdin.readline()
        received.put((None, line))


def _follow(
    call: Invocation,
    received: SimpleQueue[tuple[WatchSpec | None, Any]],
    spec: WatchSpec,
    watch: WatchResponses[Sync],
) -> None:
    try:
        for response in receive_each(call, watch, watch.next):
            received.put((spec, response))
    except CommandError as error:
        received.put((spec, error))


def _run_line(call: Invocation, line: bytes, watches: list[WatchResponses[Sync]]) -> WatchSpec | None:
    """Carries out one line of interactive input. Returns the watch to start, if any.

    `watches` are the running ones, which a `progress` line asks.
    """
    from etcdctl_py.commands.txn import split_words, strip

    if not line.endswith(b"\n"):
        raise CommandError("error reading watch request line: EOF", ExitCode.INVALID_INPUT)
    text = strip(to_text(line))
    words = split_words(text)
    if words == ["progress"]:
        for watch in watches:
            watch.ask_for_progress()
        return None
    if words[:1] != ["watch"]:
        call.console.error_line(f"Invalid command {text} (only support watch)")
        return None
    flags = FlagSet(_FLAGS)
    try:
        given, arguments, before_dash = flags.parse(words[1:])
        return watch_spec(arguments, before_dash, flags.defaults() | given, call.console.environment)
    except (FlagError, CommandError) as error:
        call.console.error_line(f"Invalid command {text} ({getattr(error, 'message', error)})")
        return None
