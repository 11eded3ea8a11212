"""Runs etcdctl-py inside the test's process, and the real etcdctl for comparison."""

import contextlib
import io
import json
import os
import re
import signal
import subprocess
import sys
import urllib.request
from dataclasses import dataclass, replace
from pathlib import Path

from etcdctl_py.cli import run
from miniraft.cli.console import Console, to_text
from tests.support.patience import PATIENCE_SECONDS
from tests.support.real_etcd import real_binary
from tests.support.waiting import until

ROOT = Path(__file__).resolve().parents[2]
_ENVIRONMENT = {"PYTHONPATH": str(ROOT)}


def last_error(text):
    """Returns the last line, ignoring the indented hints after it."""
    return next((line for line in reversed(text.strip().splitlines()) if not line.startswith("  ")), "")


@dataclass(frozen=True)
class Outcome:
    """The exit code and output of a command."""

    code: int
    out: bytes
    err: bytes

    @property
    def last_error(self):
        """The last line of standard error, ignoring hints."""
        return last_error(self.error_text)

    @property
    def error_text(self):
        """All of standard error."""
        return self.err.decode("utf-8", "replace")


def arguments_of(words):
    """Converts arguments as the program's main function does."""
    return [to_text(os.fsencode(word) if isinstance(word, str) else word) for word in words]


def run_ours(*words, stdin=b"", environment=None, run=run):
    """Runs etcdctl-py, or the program whose `run` is given, in this process."""
    console = Console(io.BytesIO(stdin), io.BytesIO(), io.BytesIO(), environment or {})
    code = run(arguments_of(words), console)
    return Outcome(int(code), console.stdout.getvalue(), console.stderr.getvalue())


def run_process(*words, stdin=b"", environment=None, timeout_seconds=PATIENCE_SECONDS):
    """Runs etcdctl-py as a subprocess."""
    return _run([sys.executable, "-m", "etcdctl_py", *words], stdin, environment, timeout_seconds)


def run_real(*words, stdin=b"", environment=None, old=False, timeout_seconds=PATIENCE_SECONDS):
    """Runs the real etcdctl."""
    return _run([str(real_binary("etcdctl", old)), *words], stdin, environment, timeout_seconds)


def _run(command, stdin, environment, timeout_seconds):
    clean = {key: value for key, value in os.environ.items() if not key.startswith("ETCDCTL_")}
    clean |= _ENVIRONMENT | (environment or {})
    done = subprocess.run(command, input=stdin, capture_output=True, env=clean, timeout=timeout_seconds)
    return Outcome(done.returncode, done.stdout, done.stderr)


class Running:
    """A command in the background, its output in files."""

    def __init__(self, directory, command, stdin=subprocess.DEVNULL, environment=None, process_group=None):
        self._out, self._err = directory / f"out{id(self)}", directory / f"err{id(self)}"
        clean = {key: value for key, value in os.environ.items() if not key.startswith("ETCDCTL_")}
        clean |= _ENVIRONMENT | (environment or {})
        with self._out.open("wb") as out, self._err.open("wb") as err:
            self.process = subprocess.Popen(
                command, stdin=stdin, stdout=out, stderr=err, env=clean, process_group=process_group
            )

    @property
    def out(self):
        return self._out.read_bytes()

    @property
    def err(self):
        return self._err.read_bytes()

    def wait_for(self, text, times=1):
        """Waits until `text` occurs in the output at least `times` times."""

        def is_printed():
            return (self.out + self.err).count(text) >= times

        until(lambda: is_printed() or self.process.poll() is not None, lambda: self.out + self.err)
        assert is_printed(), (self.out, self.err)

    def interrupt(self):
        """Sends SIGINT and returns the exit code."""
        self.process.send_signal(signal.SIGINT)
        return self.process.wait(PATIENCE_SECONDS)


@contextlib.contextmanager
def running(directory, *words, real=False, **more):
    """Runs etcdctl-py or the real etcdctl in the background; kills it on exit."""
    command = [str(real_binary("etcdctl"))] if real else [sys.executable, "-m", "etcdctl_py"]
    run = Running(directory, [*command, *words], **more)
    try:
        yield run
    finally:
        if run.process.poll() is None:
            run.process.kill()
        run.process.wait()
        if run.process.stdin:
            run.process.stdin.close()


def post(address, path, body):
    """Posts to the JSON gateway and returns the answer."""
    request = urllib.request.Request(f"http://{address}{path}", json.dumps(body).encode())
    with urllib.request.urlopen(request, timeout=PATIENCE_SECONDS) as response:
        return json.loads(response.read())


def without_program_name(text):
    """Replaces our program name in an error message with etcdctl's."""
    return text.replace("etcdctl-py", "etcdctl")


# Output added in etcd 3.6: miniraft and etcdctl-py print it, 3.5 does not.
_SINCE_3_6 = re.compile(
    # Fields of `endpoint`'s answers
    rb',"(?:hash_revision":\d+|storageVersion":"[^"]*"|dbSizeQuota":\d+|downgradeInfo":{[^}]*})'
    rb'|"DBSize(?:InUse|Quota)" : \d+\n'
    # The permission of the role root to read and write everything
    rb'|,"perm":\[{"permType":2,"range_end":"AA=="}\]|\t\[, <open ended> \(prefix \)\n'
)


def without_new_member_fields(outcome):
    """Removes the fields of etcdctl 3.7 that follow those of 3.5 in `member list -w json --hex`."""
    fields = rb'("clientURLS":(?:null|\[.*?\]))(?:,"clientURLs":\[.*?\])?(?:,"isLearner":true)?'
    return replace(outcome, out=re.sub(fields, rb"\1", outcome.out))


def as_in_3_5(outcome):
    """Removes the output that 3.5 does not print."""
    return replace(outcome, out=_SINCE_3_6.sub(b"", outcome.out))


class ComparedServers:
    """Three servers that receive the same commands.

    The real etcdctl on `reference`, an etcd, gives the expected output. etcdctl-py must print the same on
    a second etcd and on miniraft.
    """

    def __init__(self, reference, etcd, miniraft):
        self.reference = reference
        self.etcd = etcd
        self.miniraft = miniraft

    def prepare(self, *words, stdin=b""):
        """Runs a command on all servers without comparing the output."""
        for address in (self.reference, self.etcd, self.miniraft):
            ours = run_ours("--endpoints", address, *words, stdin=stdin)
            assert ours.code == 0, ours.error_text

    def compare(self, *words, stdin=b"", errors=True):
        """Runs a command on all servers; output and exit code must be equal. Returns our outcome."""
        real, on_etcd, on_miniraft = (
            _without_address(address, run("--endpoints", address, *words, stdin=stdin))
            for run, address in (
                (run_real, self.reference),
                (run_ours, self.etcd),
                (run_ours, self.miniraft),
            )
        )
        assert_equal(real, without_new_member_fields(on_etcd), words, errors)
        assert_equal(real, without_new_member_fields(as_in_3_5(on_miniraft)), words, errors)
        return on_miniraft


def _without_address(address, outcome):
    out, err = (text.replace(address.encode(), b"ADDRESS") for text in (outcome.out, outcome.err))
    return Outcome(outcome.code, out, err)


def with_key_count(status, count):
    """Puts `count` into the output of `snapshot status` of etcd 3.5, which counts all records as keys."""
    if isinstance(status, bytes):
        return with_key_count(status.decode(), count).encode()
    status = re.sub(r'(?m)(^\w+, \d+, |"totalKey":|"Keys" : )\d+', rf"\g<1>{count}", status)
    cell = r"(?m)^(\| +\w+ \| +\d+ \| )( *\d+)"
    return re.sub(cell, lambda found: found[1] + str(count).rjust(len(found[2])), status)


def assert_equal(real, ours, words, errors=True):
    """Compares stdout, the exit code and, after a failure, the last line of stderr."""
    shown = " ".join(map(str, words))
    assert ours.out == real.out, f"{shown}: {ours.error_text}"
    assert ours.code == real.code, f"{shown}: {ours.error_text}"
    if real.code != 0 and errors:
        assert without_program_name(ours.last_error) == real.last_error, shown
