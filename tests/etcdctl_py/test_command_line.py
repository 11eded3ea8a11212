"""Flags, environment variables, help, and behaviour as a process."""

import shlex
import signal
import socket
import subprocess
import sys
import time

import pytest

from etcdctl_py.cli import ROOT
from miniraft.cli.command import Command, Group
from miniraft.cli.options import GLOBAL_FLAGS
from miniraft.common.version import API_VERSION, SERVER_VERSION
from tests.support.etcdctl import ROOT as REPOSITORY
from tests.support.etcdctl import run_ours, run_process, run_real, without_program_name
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import needs_linux, require_program


def commands(group=ROOT, path=()):
    """Every command with the words that lead to it."""
    for name in group.list_commands():
        child = group.get_command(name)
        if isinstance(child, Group):
            yield from commands(child, (*path, name))
        else:
            yield (*path, name), child


@pytest.mark.parametrize(
    "words",
    [
        ("get", "k", "-wjson"),
        ("get", "k", "-w=json"),
        ("-w", "json", "get", "k"),
        ("get", "--write-out=json", "k"),
        ("ge", "k"),
        ("g", "k"),
        ("--rev", "1", "get", "k"),
        ("get", "--rev=0x1", "k"),
        ("get", "--limit", "1", "--", "k"),
        ("get", "--", "--prefix"),
        ("endp", "hashkv"),
        ("member", "l"),
        ("get", "k", "--prefix=T"),
        ("get", "k", "--prefix=false"),
        ("get", "k", "--endpoints", "127.0.0.1:1"),
        ("get", "k", "--keepalive-time=1s", "--keepalive-timeout", "1m0.5s", "--insecure-transport"),
    ],
    ids=" ".join,
)
def test_flags_are_parsed_alike(servers, words):
    servers.prepare("put", "k", "v")
    assert servers.compare(*words).code == 0


@pytest.mark.programs
@pytest.mark.parametrize(
    "words",
    [
        ("foo",),
        ("put", "--nope", "a"),
        ("put", "--nope=1", "a"),
        ("get", "-z"),
        ("get", "-wz", "-hz"),
        ("get", "-w"),
        ("get", "--limit"),
        ("get", "--limit=x", "a"),
        ("get", "--limit=99999999999999999999", "a"),
        ("get", "--rev", "1_0_", "a"),
        ("get", "--prefix=x", "a"),
        ("get", "--=x"),
        ("get", "---x"),
        ("get", "a", "--dial-timeout=5"),
        ("get", "a", "--dial-timeout=5s2"),
        ("get", "a", "--dial-timeout=x"),
        ("get", "a", "--dial-timeout=5x"),
        ("get", "a", "--dial-timeout="),
        ("get", "a", "--endpoints"),
        ("get", "a", "--endpoints="),
        ("get", "a", "--cert="),
        ("get", "a", "--cert=x"),
        ("get", "a", "--key=x"),
        ("get", "a", "--cacert="),
        ("get", "a", "--cacert=/nowhere/ca.pem"),
        ("--version",),
        ("--help=x",),
    ],
    ids=" ".join,
)
def test_bad_command_lines_give_the_same_error(words):
    real = run_real(*words)
    ours = run_ours(*words)
    assert ours.code == real.code
    assert without_program_name(ours.last_error) == real.last_error


def test_an_ambiguous_prefix_is_not_a_command():
    ours = run_ours("c")
    assert ours.code == 1
    assert "completion" in ours.error_text
    assert ours.last_error == 'Error: unknown command "c" for "etcdctl-py"'


def test_an_unknown_sub_command_is_an_error():
    ours = run_ours("member", "lst")
    assert ours.code == 1
    assert "Did you mean list?" in ours.error_text


def test_a_misspelt_flag_gets_a_suggestion():
    assert "Did you mean --prefix?" in run_ours("get", "--prefx", "a").error_text


@pytest.mark.parametrize(
    ("path", "command"),
    list(commands()),
    ids=lambda value: " ".join(value) if isinstance(value, tuple) else "",
)
def test_every_command_has_help_that_names_its_flags(path, command):
    ours = run_ours(*path, "--help")
    assert ours.code == 0
    assert ours.out == run_ours("help", *path).out
    shown = ours.out.decode()
    assert isinstance(command, Command)
    for flag in command.flags:
        assert f"--{flag.long}" in shown
        assert flag.help
    assert command.summary in run_ours("--help").out.decode()


def test_options_lists_the_global_flags():
    shown = run_ours("options").out.decode()
    assert all(f"--{flag.long}" in shown for flag in GLOBAL_FLAGS)


def test_no_arguments_show_help():
    assert run_ours().out == run_ours("--help").out == run_ours("help").out
    assert run_ours("member").out == run_ours("member", "-h").out


def test_the_version_is_that_of_the_etcd_api():
    assert (
        run_ours("version").out.decode() == f"etcdctl version: {SERVER_VERSION}\nAPI version: {API_VERSION}\n"
    )


# --- variables ---


@pytest.mark.programs
def test_variables_set_flags(server):
    environment = {"ETCDCTL_ENDPOINTS": f"http://{server}", "ETCDCTL_WRITE_OUT": "json", "ETCDCTL_API": "3"}
    real = run_real("get", "k", environment=environment)
    ours = run_ours("get", "k", environment=environment)
    assert (ours.out, ours.err) == (real.out, b"")


@pytest.mark.programs
def test_a_flag_and_its_variable_together_are_refused(server):
    environment = {"ETCDCTL_ENDPOINTS": server}
    assert run_real("get", "k", "--endpoints", server, environment=environment).code == 1
    ours = run_ours("get", "k", "--endpoints", server, environment=environment)
    assert ours.code == 1
    assert "ETCDCTL_ENDPOINTS" in ours.last_error
    assert "--endpoints" in ours.last_error


@pytest.mark.real_time
def test_an_unknown_variable_is_reported_and_ignored(server):
    ours = run_ours("get", "k", "--endpoints", server, environment={"ETCDCTL_ENDPOINT": "x"})
    assert ours.code == 0
    assert "ETCDCTL_ENDPOINT " in ours.error_text


@pytest.mark.real_time
def test_a_bad_value_in_a_variable_is_reported_and_ignored(server):
    ours = run_ours("get", "k", "--endpoints", server, environment={"ETCDCTL_HEX": "yes"})
    assert ours.code == 0
    assert "ETCDCTL_HEX" in ours.error_text


def test_version_two_of_the_api_is_explained():
    ours = run_ours("ls", environment={"ETCDCTL_API": "2"})
    assert ours.code == 1
    ours = run_ours("get", "k", environment={"ETCDCTL_API": "2"})
    assert ours.code == 1
    assert "--prefix --keys-only" in ours.error_text


@pytest.mark.real_time
def test_debug_shows_settings_but_no_secret(server):
    ours = run_ours("--endpoints", server, "get", "k", "--debug", "--user", "root:hunter2")
    assert "ETCDCTL_DIAL_TIMEOUT=2s" in ours.error_text
    assert f"ETCDCTL_ENDPOINTS=[{server}]" in ours.error_text
    assert "hunter2" not in ours.error_text


# --- completion ---


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish", "powershell"])
def test_completion_scripts(shell):
    assert b"__complete" in run_ours("completion", shell).out


@pytest.mark.real_time
@pytest.mark.parametrize(("file", "name"), [("etcdctl", "etcdctl"), ("__main__.py", "etcdctl-py")])
def test_a_completion_script_is_for_the_name_by_which_the_program_was_called(tmp_path, file, name):
    (tmp_path / file).write_text("from etcdctl_py.__main__ import main; main()")
    done = subprocess.run(
        [sys.executable, tmp_path / file, "completion", "bash"], capture_output=True, text=True
    )
    assert f"<({name} __complete " in done.stdout
    assert done.stdout.endswith(f" -F _{name.replace('-', '_')} {name}\n")


@pytest.mark.parametrize(
    ("words", "offered"),
    [
        (("ge",), ["get"]),
        (("endpoint", ""), ["hashkv", "health", "status"]),
        (("get", "--pri"), ["--print-value-only"]),
        (("--endpoints", "x", "member", "l"), ["list"]),
        (("endpoint", "health", "--clu"), ["--cluster"]),
        (("get", ""), []),
    ],
)
def test_what_completion_offers(words, offered):
    lines = run_ours("__complete", *words).out.decode().splitlines()
    assert [line.split("\t")[0] for line in lines] == offered


@pytest.mark.programs
def test_bash_accepts_its_script():
    require_program("bash")
    done = subprocess.run(["bash", "-n"], input=run_ours("completion", "bash").out, capture_output=True)
    assert done.stderr == b""


# --- as a process ---


@pytest.mark.real_time
def test_a_broken_pipe_is_not_an_error(server):
    for index in range(3):
        run_ours("--endpoints", server, "put", f"pipe/{index}", stdin=b"x" * 200_000)
    process = subprocess.Popen(
        [sys.executable, "-m", "etcdctl_py", "--endpoints", server, "get", "pipe/", "--prefix"],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        cwd=REPOSITORY,
    )
    process.stdout.read(10)
    process.stdout.close()
    assert process.stderr.read() == b""
    process.stderr.close()
    process.wait(PATIENCE_SECONDS)


@pytest.mark.real_time
def test_bytes_pass_through_the_process(server):
    key = b"bytes/\xff\xfe"
    assert run_process("--endpoints", server, "put", key, stdin=b"\x00\xff\n").code == 0
    assert run_process("--endpoints", server, "get", key).out == key + b"\n\x00\xff\n\n"


@pytest.mark.real_time
def test_an_interrupt_kills_it_quietly(tmp_path):
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        process = subprocess.Popen(
            [sys.executable, "-m", "etcdctl_py", "--endpoints", address, "get", "k"],
            stderr=subprocess.PIPE,
            cwd=REPOSITORY,
        )
        listener.settimeout(PATIENCE_SECONDS)
        connection, _ = listener.accept()
        connection.settimeout(PATIENCE_SECONDS)
        connection.recv(100)
        time.sleep(0.05)
        process.send_signal(signal.SIGINT)
        assert process.wait(PATIENCE_SECONDS) == -signal.SIGINT
        assert process.stderr.read() == b""
        process.stderr.close()
        connection.close()


@pytest.mark.real_time
@pytest.mark.parametrize("words", [["put", "imports", "1"], ["get", "imports"]], ids=" ".join)
def test_a_command_imports_no_slow_modules(server, words):
    """Scripts call etcdctl-py in loops, and imports are most of its run time."""
    script = (
        "import sys; from etcdctl_py.cli import run; from miniraft.cli.console import Console; import io;"
    )
    script += f"assert not run({[*words, '--endpoints', str(server)]}, "
    script += "Console(*(io.BytesIO() for _ in '012'), {})); print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", script], cwd=REPOSITORY, capture_output=True, text=True)
    loaded = set(done.stdout.split())
    slow = {
        "aiohttp",
        "asyncio",
        "click",
        "cryptography",
        "dataclasses",
        "decimal",
        "grpc",
        "json",
        "logging",
        "ssl",
        "urllib.parse",
        "yaml",
    }
    assert "miniraft.client.transport.sockets" in loaded, done.stderr
    assert not slow & loaded
    assert {name for name in loaded if name.startswith("etcdctl_py.commands.")} == {
        "etcdctl_py.commands.keys"
    }
    ours = sorted(name for name in loaded if name.startswith(("miniraft", "etcdctl_py")))
    files = [name for name in ours if not (REPOSITORY / name.replace(".", "/")).is_dir()]
    assert len(files) <= 46, f"import what only other commands need in their functions: {ours}"


def test_hints_follow_the_error_and_are_indented():
    first, *hints = run_ours("get", "--prefx", "a").error_text.splitlines()
    assert first == "Error: unknown flag: --prefx"
    assert len(hints) == 2
    assert all(hint.startswith("  ") for hint in hints)


@pytest.mark.parametrize("value", ["-5", "-Xmx1g", "-----BEGIN CERTIFICATE-----"])
def test_the_error_for_a_value_with_a_leading_dash_says_how_to_pass_it(value):
    assert "write -- before it" in run_ours("put", "a", value).error_text


@pytest.mark.real_time
def test_a_hint_names_an_option_by_the_variable_it_came_from():
    """A hint that named the flag would cause another error: a flag and its variable conflict."""
    closed = f"127.0.0.1:{free_port()}"
    ours = run_ours("get", "k", environment={"ETCDCTL_ENDPOINTS": closed})
    assert "give its client URL with ETCDCTL_ENDPOINTS" in ours.error_text
    assert "--endpoints" not in ours.error_text
    assert "give its client URL with --endpoints" in run_ours("get", "k", "--endpoints", closed).error_text
    several = run_ours("snapshot", "save", "x", environment={"ETCDCTL_ENDPOINTS": "a,b"})
    assert "give only the one to copy in ETCDCTL_ENDPOINTS" in several.error_text
    health = run_ours("endpoint", "health", environment={"ETCDCTL_ENDPOINTS": closed})
    assert "give its client URL with ETCDCTL_ENDPOINTS" in health.error_text


@pytest.mark.real_time
@needs_linux("writes to /dev/full")
def test_a_full_disk_is_reported(server):
    with open("/dev/full", "wb") as full:  # noqa: PTH123 (a device)
        process = subprocess.run(
            [sys.executable, "-m", "etcdctl_py", "version"],
            stdout=full,
            stderr=subprocess.PIPE,
            cwd=REPOSITORY,
        )
    assert process.returncode == 1
    assert process.stderr == b"Error: No space left on device\n"


@pytest.mark.real_time
def test_closed_standard_streams_do_no_harm():
    script = f"{shlex.quote(sys.executable)} -m etcdctl_py version >&- 2>&- <&-"
    assert subprocess.run(["sh", "-c", script], cwd=REPOSITORY).returncode == 0
    script = f"{shlex.quote(sys.executable)} -m etcdctl_py get k --endpoints=127.0.0.1:{free_port()}"
    for closed in (">&-", "2>&-"):
        done = subprocess.run(
            ["sh", "-c", f"{script} {closed}"], cwd=REPOSITORY, capture_output=True, text=True
        )
        assert done.returncode == 1
        assert "Traceback" not in done.stderr
