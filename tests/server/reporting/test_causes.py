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
from miniraft.server.network.calls import CallError
from miniraft.server.peers.handshake import PeerRefusal, RefusalKind
from miniraft.server.reporting import log
from miniraft.server.reporting.causes import with_system_cause

SOURCE = Path(miniraft.__file__).parent
MEMBERS_CODE = ("__main__.py", "api", "datadir", "member", "raft", "server", "tools/migrate/in_place")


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
    return bool(is_serious) and "cause" not in names and "'cause':" not in ast.unparse(call)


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


def test_a_message_is_taken_apart_in_the_log(caplog):
    error = "it failed: " + Advice(Cause("precise"), "evidence", Fix(), "change ", Setting("--flag"))
    assert error == "it failed: evidence: change --flag"
    log.event("warn", "stopped", cause="vague", brief=error, error=error, file="a")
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
