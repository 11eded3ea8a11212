"""Every warning and error of a member has a cause identifier, and its remedy in a field of its own."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import miniraft

SOURCE = Path(miniraft.__file__).parent
MEMBERS_CODE = ("__main__.py", "api", "datadir", "member", "raft", "server", "tools/migrate/takeover")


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
