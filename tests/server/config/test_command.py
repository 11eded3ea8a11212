"""The `miniraft` command: exit codes, output, and the modules that --help loads."""

import json
import os
import pty
import signal
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest

from miniraft.cli.invocation import TOOLS
from miniraft.cli.overview import COMMANDS
from tests.support.free_ports import free_ports
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


def run(*words, **environment):
    return subprocess.run(
        [sys.executable, "-m", "miniraft", *words],
        capture_output=True,
        text=True,
        timeout=PATIENCE_SECONDS,
        env={key: value for key, value in os.environ.items() if not key.startswith("ETCD_")} | environment,
    )


def last_event(result):
    return json.loads(result.stderr.splitlines()[-1])


def test_version_prints_the_same_four_lines_as_etcd():
    for words in (["--version"], ["-version"], ["--version=true", "stray"]):
        result = run(*words)
        assert result.returncode == 0
        lines = result.stdout.splitlines()
        assert [line.partition(":")[0] for line in lines] == [
            "etcd Version",
            "Git SHA",
            "Go Version",
            "Go OS/Arch",
        ]
        assert [int(part) for part in lines[0].removeprefix("etcd Version: ").split(".")]


def test_help_is_one_screen_with_every_command():
    lines = run("--help").stdout.splitlines()
    assert len(lines) < 24
    assert max(map(len, lines)) < 80
    assert {line.split()[0] for line in lines} >= {*COMMANDS, *TOOLS}
    assert any("help flags" in line for line in lines)
    assert "docs/index.md" in lines[-1]
    assert run("-h").stdout.splitlines() == run("help").stdout.splitlines() == lines


@pytest.mark.parametrize("command", ["doctor", "certs", "rescue"])
def test_a_command_has_help_under_its_own_name(command):
    result = run(command, "--help")
    assert result.returncode == 0
    assert f"miniraft {command} " in result.stdout
    assert run("help", command).stdout == result.stdout


def test_under_the_name_etcd_help_lists_the_flags():
    script = "import sys; sys.argv[0] = '/usr/bin/etcd'; from miniraft.__main__ import main; main(['--help'])"
    assert "--listen-client-urls" in subprocess.check_output([sys.executable, "-c", script], text=True)


def test_a_command_after_its_flags_is_pointed_out():
    result = run("--endpoints=a:1", "doctor")
    assert result.returncode == 2
    assert "a command comes before its flags: miniraft doctor" in result.stderr


def test_help_shows_sections_and_flags_with_defaults():
    result = run("help", "flags")
    assert result.returncode == 0
    for words in ("Member:", "Security:", "--listen-client-urls 'http://localhost:2379'", "'${name}.etcd'"):
        assert words in result.stdout
    assert run("--name=a", "-h").stdout == run("--help", "--name=a").stdout == result.stdout


def test_help_and_version_do_not_load_the_server():
    script = (
        "import sys\n"
        "from miniraft.__main__ import main\n"
        "main(['--help']); main(['help', 'flags'])\n"
        "heavy = {'grpc', 'lmdb', 'cryptography', 'uvloop', 'google.protobuf', 'yaml', 'click'}\n"
        "sys.exit(len(heavy & set(sys.modules)))\n"
    )
    assert (
        subprocess.run(
            [sys.executable, "-c", script], capture_output=True, timeout=PATIENCE_SECONDS
        ).returncode
        == 0
    )


def test_a_usage_error_exits_with_2_and_prints_the_usage():
    result = run("--nosuch")
    assert result.returncode == 2
    assert result.stderr.startswith("flag provided but not defined: -nosuch")
    assert "Usage:" in result.stderr


def test_an_invalid_value_exits_with_2_and_one_line():
    result = run("--snapshot-count=1\n2")
    assert result.returncode == 2
    assert result.stderr == (
        'invalid value "1\\n2" for flag -snapshot-count: parse error (--snapshot-count takes uint)\n'
    )


@pytest.mark.parametrize(
    ("words", "error"),
    [
        (["--client-cert-auth", "true"], '"true" is not a valid flag'),
        (["--election-timeout=200"], "should be at least as 5 times"),
        (["--config-file=/nonexistent"], "open /nonexistent: no such file or directory"),
        (["--log-outputs=/nonexistent/x.log"], "cannot open the log file /nonexistent/x.log"),
    ],
)
def test_an_invalid_configuration_exits_with_1_and_etcds_log_line(words, error):
    result = run(*words)
    assert result.returncode == 1
    found = last_event(result)
    assert found["msg"] == "failed to verify flags"
    assert error in found["error"]
    assert found["fix"]


def test_a_flag_set_together_with_its_environment_variable_exits_with_1():
    result = run("--name=a", ETCD_NAME="b")
    assert result.returncode == 1
    assert "shadowed by corresponding command-line flag" in last_event(result)["error"]


@pytest.mark.parametrize(
    ("word", "advice"),
    [
        ("drills", "did you mean 'miniraft drill'?"),
        ("stauts", "did you mean 'miniraft cluster status'?"),
        ("put", "did you mean 'etcdctl-py put'?"),
        ("hlep", "did you mean 'miniraft --help'?"),
        ("docter", "did you mean 'miniraft doctor'?"),
        ("xyz", "miniraft --help lists the commands"),
    ],
)
def test_an_unknown_command_is_answered_in_plain_text(word, advice):
    result = run(word, "more")
    assert (result.returncode, result.stderr) == (1, f'miniraft: there is no command "{word}" ({advice})\n')


def test_grpc_proxy_exits_with_1_and_names_the_gateway():
    result = run("grpc-proxy", "start")
    assert result.returncode == 1
    assert "miniraft gateway" in result.stderr


def test_errors_on_a_terminal_are_plain_text():
    main, side = pty.openpty()
    process = subprocess.Popen(
        [sys.executable, "-m", "miniraft", "--client-cert-auth", "true"], stderr=side, stdin=side
    )
    os.close(side)
    assert process.wait(PATIENCE_SECONDS) == 1
    written = os.read(main, 4096).decode()
    os.close(main)
    assert written.splitlines() == [
        'miniraft: "true" is not a valid flag '
        "(write a boolean value after an equals sign, as in --client-cert-auth=true)"
    ]


def test_a_member_started_from_a_file_serves_and_stops_on_sigterm(tmp_path):
    base = free_ports(2)[0]
    file = tmp_path / "etcd.yaml"
    file.write_text(
        f"name: solo\n"
        f"listen-client-urls: http://127.0.0.1:{base}\n"
        f"advertise-client-urls: http://127.0.0.1:{base}\n"
        f"listen-peer-urls: http://127.0.0.1:{base + 1}\n"
        f"initial-advertise-peer-urls: http://127.0.0.1:{base + 1}\n"
        f"enable-pprof: true\n"
    )
    log = tmp_path / "log"
    with log.open("wb") as stderr:
        process = subprocess.Popen(
            [sys.executable, "-m", "miniraft", f"--config-file={file}"],
            stderr=stderr,
            cwd=tmp_path,
            env=os.environ | {"PYTHONPATH": str(Path(__file__).parents[3])},
        )
    try:
        ready = "listening for client requests on"
        until(lambda: ready in log.read_text() or process.poll() is not None, log.read_text)
        assert process.poll() is None, log.read_text()
        request = urllib.request.Request(
            f"http://127.0.0.1:{base}/v3/kv/put", data=b'{"key": "YQ==", "value": "Yg=="}'
        )
        with urllib.request.urlopen(request, timeout=PATIENCE_SECONDS) as response:
            assert json.load(response)["header"]["revision"] == "2"
        process.send_signal(signal.SIGTERM)
        assert process.wait(PATIENCE_SECONDS) == 0
    finally:
        if process.poll() is None:
            process.kill()
            process.wait()
    events = [json.loads(line) for line in log.read_text().splitlines()]
    assert (tmp_path / "solo.etcd" / "member").is_dir()
    assert events[0]["msg"] == "Running: "
    assert any(event.get("flag") == "--enable-pprof" and event["level"] == "warn" for event in events)
    (ready,) = (event for event in events if event["msg"] == "ready to serve client requests")
    assert ready["status"] == "SERVING"  # Testcontainers for Node waits for it
