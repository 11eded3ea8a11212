"""Every warning and error of a member has a cause identifier, and its remedy in a field of its own."""

import ast
import errno
import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import miniraft
from miniraft.common.advice import Advice, Cause, Fix, Setting, split
from miniraft.member import stalls
from miniraft.server.network.calls import CallError
from miniraft.server.peers.handshake import TRANSIENT, PeerRefusal, RefusalKind
from miniraft.server.reporting import causes, log
from miniraft.server.reporting.causes import with_system_cause
from miniraft.tools.doctor.logs.table import LINES, MESSAGES

SOURCE = Path(miniraft.__file__).parent
MEMBERS_CODE = ("__main__.py", "api", "datadir", "member", "raft", "server", "tools/migrate/in_place")
CAUSE_FIELDS = {"cause", "fallback_cause"}


def calls_in_members() -> Iterator[tuple[str, ast.Call]]:
    for part in MEMBERS_CODE:
        for path in [SOURCE / part] if part.endswith(".py") else sorted((SOURCE / part).rglob("*.py")):
            for node in ast.walk(ast.parse(path.read_text())):
                if isinstance(node, ast.Call) and node.args:
                    yield f"{path.relative_to(SOURCE)}:{node.lineno}", node


def lacks_cause(call: ast.Call) -> bool:
    """A call that only passes on the level and the fields of another is checked there."""
    function, level = ast.unparse(call.func), ast.unparse(call.args[0])
    names = {keyword.arg for keyword in call.keywords}
    if re.fullmatch(r"_log\.(warning|error|log)", function):  # with `exc_info`, it is an unexpected-error
        return not names & {"extra", "exc_info"}
    if not re.search(r"(^|[._])(event|log|LogEvent|Line)$", function) or len(call.args) < 2:
        return False
    is_serious = re.search(r"'(warn|error|fatal)'", level) or (
        level == "level" and names - {None} and None not in names
    )
    return bool(is_serious) and not names & CAUSE_FIELDS and "cause':" not in ast.unparse(call)


def test_no_warning_or_error_lacks_a_cause():
    lacking = [place for place, call in calls_in_members() if lacks_cause(call)]
    assert not lacking, 'add cause="some-id" to these log calls'


@pytest.mark.parametrize(
    ("code", "is_lacking"),
    [
        ('log.event("warn", "text", error=error)', True),
        ('log.event("warn", "text", cause="an-id")', False),
        ('log.event("info", "text")', False),
        ('host.log("error" if is_bad else "info", "text")', True),
        ('self._log(level, "text", url=url)', True),
        ('Line("warn", message, fields)', True),
        ('Line("warn", message, fields | {"cause": "an-id"})', False),
        ('_log.warning("text")', True),
    ],
)
def test_the_check_notices_a_missing_cause(code, is_lacking):
    assert lacks_cause(ast.parse(code).body[0].value) is is_lacking


def causes_in(node: ast.AST) -> Iterator[ast.expr]:
    """Yields the expressions in which a node of the source gives a cause."""
    if isinstance(node, ast.keyword | ast.Assign):
        name = node.arg if isinstance(node, ast.keyword) else ast.unparse(node.targets[0])
        if name in CAUSE_FIELDS:
            yield node.value
    elif isinstance(node, ast.Dict):
        pairs = zip(node.keys, node.values, strict=True)
        yield from (value for key, value in pairs if getattr(key, "value", None) in CAUSE_FIELDS)
    elif isinstance(node, ast.Call) and ast.unparse(node.func) == "Cause":
        yield from node.args


def test_doctor_knows_every_cause_or_that_it_needs_no_action():
    paths = [path for part in (*MEMBERS_CODE, "storage") for path in (SOURCE / part).rglob("*.py")]
    nodes = [
        node for path in [SOURCE / "__main__.py", *paths] for node in ast.walk(ast.parse(path.read_text()))
    ]
    logged = {
        cause
        for node in nodes
        for expression in causes_in(node)
        for cause in re.findall(r"(?<!f)'([a-z][a-z0-9-]+)'", ast.unparse(expression))
    }
    assert {"keyspace-replaced", "start-failed", "no-quorum", "wal-missing"} <= logged, "each form is found"
    logged |= {
        *causes._BY_ERRNO.values(),
        *causes._BY_VERIFY_CODE.values(),
        *causes._BY_END_OF_REASON.values(),
    }
    logged |= {
        f"refused-{side}-{kind}" for side in ("peer", "by-peer") for kind in set(RefusalKind) - TRANSIENT
    }
    logged |= set(re.findall(r"`([a-z]+-[a-z-]+)`", stalls.__doc__))
    known = {cause for message in MESSAGES.values() for cause in message.ids}
    logged -= {"cause", "refused-peer-old-copy"}  # the name of the field, and one that is only for debugging
    assert sorted(logged - {*known, *LINES["harmless_ids"], *LINES["vague_ids"]}) == [], "see messages.toml"


@pytest.mark.parametrize(
    ("given", "error", "expected"),
    [
        ("cause", Advice(Cause("of-the-error"), "text"), "of-the-call"),
        ("fallback_cause", Advice(Cause("of-the-error"), "text"), "of-the-error"),
        ("fallback_cause", Advice("text"), "of-the-call"),
    ],
)
def test_only_a_fallback_gives_way_to_the_cause_of_an_error(logged, given, error, expected):
    log.event("warn", "failed", **{given: "of-the-call"}, error=error)
    assert logged == [("warn", "failed", {"cause": expected, "error": "text"})]


def test_a_message_is_taken_apart_in_the_log(caplog):
    error = "it failed: " + Advice(Cause("precise"), "evidence", Fix(), "change ", Setting("--flag"))
    assert error == "it failed: evidence: change --flag"
    log.event("warn", "stopped", fallback_cause="vague", brief=error, error=error, file="a")
    line = json.loads(log.JsonLines("n1").format(caplog.records[-1]))
    assert list(line.items())[4:] == [
        ("local-member", "n1"),
        ("cause", "precise"),
        ("error", "it failed: evidence"),
        ("file", "a"),
        ("fix", "change --flag"),
    ]
    shown = log.ConsoleLines().format(caplog.records[-1])
    assert shown.endswith('it failed: evidence cause=precise fix="change --flag"')


@pytest.mark.parametrize(("length", "fix"), [(None, "stop it"), (b"", ""), (b"x", ""), (b"9" * 5000, "")])
def test_the_remedy_of_a_refusal_stays_apart_at_the_other_member(length, fix):
    sent = PeerRefusal(RefusalKind.REMOVED_MEMBER, Advice("it is removed", Fix(". "), "stop it"))
    metadata = sent.metadata if length is None else (sent.metadata[0], (sent.metadata[1][0], length))
    received = PeerRefusal.read(CallError(sent.code, "it is removed. stop it", metadata))
    assert (received.message, split(received.message).fix) == ("it is removed. stop it", fix)


def test_a_remedy_in_brackets_is_logged_without_them():
    message = Advice("it failed", Fix(" ("), "mend it (soon)", Fix(")"))
    assert (message, *split(message)) == ("it failed (mend it (soon))", "", "it failed", "mend it (soon)")


def test_a_system_error_gives_a_cause_only_to_a_message_without_one():
    error = ValueError()
    error.__cause__ = OSError(errno.ENOSPC, "full")
    assert split(with_system_cause("text", error)).cause == "disk-full"
    assert split(with_system_cause(Advice(Cause("own"), "text"), error)).cause == "own"
    assert with_system_cause("text", ValueError()) == "text"
