"""Runs `miniraft cluster` as a subprocess, with plain line output."""

import asyncio
import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urljoin, urlsplit

from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until

ROOT = Path(__file__).parents[2]
CLEAN = {key: value for key, value in os.environ.items() if not key.startswith(("ETCD_", "ETCDCTL_"))}
ENVIRONMENT = CLEAN | {"PYTHONPATH": str(ROOT)}


def miniraft(directory, *words, check=True, **variables):
    result = subprocess.run(
        [sys.executable, "-m", "miniraft", "cluster", *words],
        capture_output=True,
        text=True,
        timeout=PATIENCE_SECONDS,
        cwd=directory,
        env=ENVIRONMENT | variables,
        stdin=subprocess.DEVNULL,
    )
    assert not check or result.returncode == 0, result.stderr
    return result


class Running:
    """A process of `miniraft cluster` or `miniraft view`, whose output goes to a file."""

    def __init__(self, directory, *words, command="cluster"):
        self.directory = directory
        self.output = directory / f"output-{time.monotonic_ns()}.txt"
        with self.output.open("wb") as output:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "miniraft", command, *words],
                cwd=directory,
                env=ENVIRONMENT,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
            )

    @property
    def lines(self):
        return self.output.read_text().splitlines()

    def wait_for(self, pattern, after=0):
        def matching_line():
            line = next((line for line in self.lines[after:] if re.search(pattern, line)), None)
            assert line or self.process.poll() is None, self.output.read_text()
            return line

        return until(matching_line, lambda: f"no line {pattern!r} in\n{self.output.read_text()}")

    def pids(self):
        return [int(re.search(r"pid=(\d+)", line)[1]) for line in self.lines if line.startswith("member ")]

    def stop(self):
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(PATIENCE_SECONDS)


@contextlib.contextmanager
def running(directory, *words, command="cluster"):
    cluster = Running(directory, *words, command=command)
    try:
        yield cluster
    finally:
        if cluster.process.poll() is None:
            cluster.process.kill()
            cluster.process.wait()


def beside(link, path):
    """The URL of a path on the server of the web UI's link, without the secret."""
    return urljoin(link, f"/{path}")


def stream_of(link):
    """The URL of the WebSocket that the page at this link opens."""
    return urlsplit(link)._replace(path="/stream", fragment="").geturl()


def hello_of(url):
    """The first message that a page gets."""
    import aiohttp

    async def receive():
        # The history of a long test outgrows aiohttp's default limit of 4 MiB, which a browser lacks.
        async with (
            aiohttp.ClientSession() as session,
            session.ws_connect(stream_of(url), max_msg_size=0) as stream,
        ):
            return await stream.receive_json()

    with ThreadPoolExecutor() as pool:  # Playwright runs an event loop in the test's thread
        return pool.submit(asyncio.run, receive()).result()


def status(directory):
    return json.loads(miniraft(directory, "status", "--json").stdout)
