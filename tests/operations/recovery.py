"""A program goes through one fault after another, and must work as before when each has ended.

    python -m tests.operations.recovery --client Client --seed 1

After each fault, every role of the `application` succeeds again, without an undocumented error, and without
opening its watches or mirrors again. In the end the program has about as many threads, tasks and descriptors
as at the start. The seed fixes the order and length of the faults, but not the timing. It needs Linux.
"""

import argparse
import asyncio
import contextlib
import faulthandler
import os
import random
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import warnings
from functools import partial
from pathlib import Path

from miniraft.client import Client, OutcomeUnknownError, UnavailableError
from tests.client.clusters import BlockingAsyncClient
from tests.operations.application import Application, history_problems
from tests.operations.deployment import HOME, Deployment
from tests.operations.schedule import Operator
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until

_TTL_SECONDS = 4
_FAULT_SECONDS = (1.5, 3, 6)  # leases survive the first, and not the last
_SLACK = {"threads": 4, "tasks": 4, "descriptors": 8}  # for idle connections, and requests in progress
_NOBODY = 65534

say = partial(print, flush=True)


class GrpcioClient(Client):
    def __init__(self, endpoints, **options):
        super().__init__(endpoints, transport="grpcio", **options)


class GrpcioAsyncClient(BlockingAsyncClient):
    def __init__(self, endpoints, **options):
        super().__init__(endpoints, transport="grpcio", **options)


CLIENTS = {kind.__name__: kind for kind in (Client, BlockingAsyncClient, GrpcioClient, GrpcioAsyncClient)}


@contextlib.contextmanager
def _limited(kind, limit):
    earlier = resource.getrlimit(kind)
    resource.setrlimit(kind, (limit, earlier[1]))
    try:
        yield
    finally:
        resource.setrlimit(kind, earlier)


@contextlib.contextmanager
def _as_ordinary_user():
    """The limit on threads does not apply to root."""
    earlier = os.getresuid()
    if os.getuid() == 0:
        os.setresuid(_NOBODY, _NOBODY, 0)
    try:
        yield
    finally:
        os.setresuid(*earlier)


class Faults:
    """Each fault is a method that returns when its cause is gone."""

    NAMES = (
        *("no_threads", "no_descriptors", "few_descriptors", "interruptions"),
        *("dead_member", "paused_member", "outdated_tokens"),
    )

    def __init__(self, operator, chance):
        (self._application,) = operator.applications
        (self._member,) = operator.deployment.members
        self._deployment = operator.deployment
        self._operator = operator
        self._chance = chance

    def no_threads(self, seconds):
        self._while_reconnecting(seconds, _as_ordinary_user(), _limited(resource.RLIMIT_NPROC, 1))

    def no_descriptors(self, seconds):
        self._while_reconnecting(seconds, _limited(resource.RLIMIT_NOFILE, 3))

    def few_descriptors(self, seconds):
        """Some connections succeed, and others fail at any of their steps."""
        limit = _count("fd") - self._chance.randrange(8)
        self._while_reconnecting(seconds, _limited(resource.RLIMIT_NOFILE, limit))

    def interruptions(self, seconds):
        """Raises KeyboardInterrupt at random moments of the main thread's calls. It skips an AsyncClient."""

        def interrupt(*_):
            if armed and armed.pop():
                raise KeyboardInterrupt

        client, armed = self._application.client, []
        signal.signal(signal.SIGALRM, interrupt)
        warnings.filterwarnings(
            "ignore", "coroutine .* was never awaited"
        )  # if it comes before the first step
        deadline = time.monotonic() + seconds
        moments = random.Random(self._chance.random())  # how many it draws depends on the timing
        while isinstance(client, Client) and time.monotonic() < deadline:
            with contextlib.suppress(KeyboardInterrupt, UnavailableError, OutcomeUnknownError):
                try:
                    armed.append(True)
                    signal.setitimer(signal.ITIMER_REAL, 10 ** moments.uniform(-5, -2.5))
                    client.put(f"{HOME}interrupted", "")
                finally:
                    armed.clear()

    def dead_member(self, seconds):
        self._deployment.kill(self._member)
        time.sleep(seconds)
        self._deployment.start(self._member)

    def paused_member(self, seconds):
        self._deployment.pause(self._member)
        time.sleep(seconds)
        self._deployment.resume(self._member)

    def outdated_tokens(self, _seconds):
        self._operator.expire_tokens()

    def _while_reconnecting(self, seconds, *limits):
        """Restarts the member, which is ready only after the limits have been set."""
        self.dead_member(0)
        with contextlib.ExitStack() as stack:
            for limit in limits:
                stack.enter_context(limit)
            time.sleep(seconds)


def _count(entry):
    return len(list(Path("/proc/self", entry).iterdir()))


def _levels(application):
    is_blocking = isinstance(application.client, Client)
    tasks = () if is_blocking else asyncio.all_tasks(application.client._loop)
    return {"threads": _count("task"), "tasks": len(tasks), "descriptors": _count("fd")}


def _collect_crashes(application):
    """Makes it a problem of the application if one of the client's threads or tasks ends with an error."""
    note = application.problems.append
    threading.excepthook = lambda crash: note(f"the thread {crash.thread.name} died: {crash.exc_value!r}")
    if not isinstance(application.client, Client):
        application.client._loop.set_exception_handler(lambda _, context: note(str(context)))


def run(kind, directory, seed, names):
    """Causes each of the named faults once. Raises AssertionError."""
    chance = random.Random(seed)
    with (
        Deployment("miniraft", directory, 1, "direct", ("restricted",)) as deployment,
        Application(kind, deployment, _TTL_SECONDS, {}) as application,
    ):
        _collect_crashes(application)
        operator = Operator(deployment, [application], _TTL_SECONDS)
        faults = Faults(operator, chance)
        operator.wait_for_all_roles()
        before = _levels(application)
        for name in chance.sample(names, len(names)):
            seconds = chance.choice(_FAULT_SECONDS)
            getattr(faults, name)(seconds)
            ended_at = time.monotonic()
            operator.wait_for_all_roles()
            application.hold_locks()
            say(f"{name:<16} for {seconds:3g} s; recovered after {time.monotonic() - ended_at:4.1f} s")

        def excess():
            now = _levels(application)
            return {
                name: (before[name], now[name]) for name in now if now[name] > before[name] + _SLACK[name]
            }

        until(lambda: not excess(), lambda: f"more than at the start: {excess()}")
        application.free_the_waiter()
        operator.wait_for(lambda: [] if application.turns["waiter"] else ["the waiter for a lock"])
    problems = [*application.problems, *history_problems(application.events, application.outcomes)]
    assert not problems, problems


def main():
    description = __doc__.partition("\n")[0]
    parser = argparse.ArgumentParser("python -m tests.operations.recovery", description=description)
    parser.add_argument("--client", choices=CLIENTS, help="default: each, in a process of its own")
    parser.add_argument(
        "--faults", nargs="+", choices=Faults.NAMES, default=Faults.NAMES, help="default: all"
    )
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    if options.client is None:
        command = [sys.executable, "-m", "tests.operations.recovery", *sys.argv[1:], "--client"]
        failed = [name for name in CLIENTS if subprocess.run([*command, name], check=False).returncode]
        say(f"FAILED: {', '.join(failed)}" if failed else "passed")
        return 1 if failed else 0
    directory = Path(tempfile.mkdtemp(prefix="miniraft-recovery-"))
    say(f"{options.client}; the member's log is in {directory} until it has passed")
    faulthandler.dump_traceback_later(5 * PATIENCE_SECONDS)  # shows where a client hangs
    run(CLIENTS[options.client], directory, options.seed, options.faults)
    shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
