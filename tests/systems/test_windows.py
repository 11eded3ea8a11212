"""What under_wine.py cannot show: wine has no PowerShell, and refuses a connection at once."""

import socket

import pytest

from miniraft.cli import command_lines, options
from miniraft.cli.console import Console
from miniraft.client.transport import diagnosis
from miniraft.common.shell_commands import windows_command
from miniraft.tools.doctor.command import line_of
from miniraft.tools.doctor.report import Command

REMARK = " # in PowerShell 7.3 or later"
# Words, and the line for them
LINES = (
    (["etcdctl-py", "get", "/a/b", r"--cacert=C:\pki\ca.crt"], r"etcdctl-py get /a/b --cacert=C:\pki\ca.crt"),
    ([r"C:\Ann Lee\python.exe", "-m", "x"], r'C:"\Ann Lee\python.exe" -m x'),
    (["x", "it's", "a,b", "@a", "-a.b", "a&b", "5%", ""], '''x "it's" "a,b" "@a" "-a.b" "a&b" "5%" ""'''),
    (["x", "$a", 'a"b', "`", "\u201c"], 'x "`$a" "a`"b" "``" "`\u201c"' + REMARK),
    (["x", "%PATH%"], 'x "%PATH%"' + REMARK),
    (["x", "a b\\"], 'x "a b\\"' + REMARK),
    (["x", "a\nb\udcff"], 'x "a`u{a}b`u{dcff}"' + REMARK),
)


@pytest.mark.parametrize(("words", "line"), LINES, ids=range(len(LINES)))
def test_a_line_is_for_both_shells_or_says_that_it_is_not(words, line):
    assert windows_command(words) == line


def test_flags_take_the_place_of_variables_for_one_command(monkeypatch):
    monkeypatch.setattr(options, "IS_WINDOWS", True)
    monkeypatch.setattr(command_lines, "IS_WINDOWS", True)
    variables = {"ETCDCTL_DISCOVERY_SRV": "a.test", "ETCDCTL_COMMAND_TIMEOUT": "1s", "ETCDCTL_USER": "me"}
    console = Console(None, None, None, variables)
    fix = Command((command_lines.LONG_TIMEOUT, "defrag"), ("a:1", "b:1"))
    line = line_of(console, options.gather({}, console), fix)
    assert line == f'etcdctl-py --discovery-srv= "--endpoints=a:1,b:1" {command_lines.LONG_TIMEOUT} defrag'
    given = options.gather({"discovery-srv": "", "endpoints": ["a:1"]}, console)
    assert (given.endpoints, given["user"]) == (["a:1"], "me")


def test_the_probe_waits_for_a_late_refusal(monkeypatch):
    def connect(_address, timeout, **_):
        raise ConnectionRefusedError if timeout > 2.1 else TimeoutError

    monkeypatch.setattr(socket, "create_connection", connect)
    assert "firewall" in diagnosis.find_cause("http://127.0.0.1:1", (None, None, None)).advice
    monkeypatch.setattr(diagnosis, "REFUSAL_SECONDS", 3)
    assert "nothing listens" in diagnosis.find_cause("http://127.0.0.1:1", (None,) * 3, timeout=1).summary
