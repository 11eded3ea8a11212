"""Every public call, disturbed at each of its waits. `calls.py` lists them, `injection.py` does it."""

import gc
import itertools
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

import pytest

from miniraft.client import Client, ClosedError
from miniraft.client.connection import Connection
from miniraft.client.leases.lease import Lease
from miniraft.testing import SimulatedEtcd
from tests.client.calls import CALLS, NEVER_WAIT, public_calls
from tests.client.injection import INJECTIONS, applies
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import FAST_ELECTION, PROGRAMS, running_server

# They only change local state, or write without waiting for an answer.
ENDS_AT_ONCE = {
    *(
        f"{owner}.{method}"
        for owner in (
            "Mirror",
            "Watch",
            "WatchResponses",
            "Observation",
            "Responses",
            "Snapshot",
            "Scan",
            "FolderListing",
            "Changes",
            "AnyClient",
        )
        for method in ("exit", "close")
    ),
    *("AnyClient.enter", "Observation.enter", "Responses.enter", "Snapshot.enter"),
    "WatchResponses.ask_for_progress",
}


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    directory = tmp_path_factory.mktemp("member")
    with running_server(
        directory, *FAST_ELECTION, "--bcrypt-cost=4", program=PROGRAMS["miniraft"]()
    ) as address:
        yield address


class Injector:
    """The process of `injection.py`. It ends with a failure, and is then started again."""

    def __init__(self, address):
        self._command = [sys.executable, "-m", "tests.client.injection", address]
        self._process = None

    def count_waits(self, *words):
        if self._process is None:
            self._log = tempfile.TemporaryFile("w+")  # noqa: SIM115
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": self._log}
            self._process = subprocess.Popen(self._command, text=True, cwd=Path(__file__).parents[2], **pipes)
        self._log.seek(0)
        self._log.truncate()
        print(*words, file=self._process.stdin, flush=True)
        answer = self._process.stdout.readline()
        self._log.seek(0)
        log = self._log.read()
        if not answer:
            self.close()
        if not answer or any(" at wait " not in line for line in log.splitlines()):  # such as warnings
            pytest.fail(log, pytrace=False)
        return int(answer)

    def close(self):
        if self._process is not None:
            with self._log, self._process:
                self._process.kill()
            self._process = None


@pytest.fixture(scope="module")
def injector(address):
    injector = Injector(address)
    yield injector
    injector.close()


def test_every_public_call_is_listed():
    waiting, others = public_calls()
    listed = {name.partition("(")[0] for name in CALLS}
    assert not waiting - listed, "add them to CALLS"
    assert (waiting | others) - listed == NEVER_WAIT
    assert listed <= waiting | others


@pytest.mark.slow
@pytest.mark.parametrize("kind", INJECTIONS)
@pytest.mark.parametrize("call", CALLS)
def test_at_every_wait(injector, call, kind):
    for injection in INJECTIONS[kind]:
        if applies(call, injection):
            waits = injector.count_waits(kind, call, injection)
            assert waits or call in ENDS_AT_ONCE, "no wait was found"


def disturbed(work, disturb, step):
    """Runs `work`, and `disturb` before one of its steps, as a signal handler would. Returns whether it did.

    A step is a line of the client, or a function of the HTTP/2 below it.
    """
    steps = itertools.count(1)

    def trace(frame, event, _):
        module = frame.f_globals.get("__name__", "")
        is_step = module.startswith("miniraft.http") if event == "call" else event == "line"
        if is_step and next(steps) == step:
            disturb()
        return trace if module.startswith("miniraft.client") else None

    earlier = sys.gettrace()
    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(earlier)
    return next(steps) > step


# KeyboardInterrupt can come between making a coroutine and running it, or while a socket has no owner.
@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("error", [ClosedError, KeyboardInterrupt])
def test_a_signal_handler_between_any_two_steps_of_a_request(address, error):
    def interrupt():
        raise KeyboardInterrupt

    raised = 0
    for step in itertools.count(1):
        with Client(address, timeout=PATIENCE_SECONDS) as client:
            client.get("a")
            try:
                if not disturbed(
                    partial(client.get, "a"), client.close if error is ClosedError else interrupt, step
                ):
                    break
            except error:
                raised += 1
                assert error is ClosedError or client.get_range("no such key").total == 0
    gc.collect()
    assert raised > 50


def interrupt_once(monkeypatch, owner, name):
    """Makes the next call of a function raise KeyboardInterrupt."""

    def interrupt(*_, **__):
        monkeypatch.undo()
        raise KeyboardInterrupt

    monkeypatch.setattr(owner, name, interrupt)


def test_an_interrupt_between_receiving_and_accepting_loses_no_event(monkeypatch):
    with SimulatedEtcd() as etcd, etcd.client.watch("a") as watch:
        etcd.client.put("a", "1")
        interrupt_once(monkeypatch, watch, "_accept")
        with pytest.raises(KeyboardInterrupt):
            watch.next(1)
        assert watch.next(1).text == "1"


@pytest.mark.parametrize("step", ["_enter", "_release"])
@pytest.mark.parametrize("kind", ["lease", "lock"])
def test_an_interrupt_between_the_requests_of_a_lease_revokes_it(monkeypatch, kind, step):
    with SimulatedEtcd() as etcd:
        handle = etcd.client.lease(60) if kind == "lease" else etcd.client.lock("L")
        interrupt_once(monkeypatch, Lease, step)
        with pytest.raises(KeyboardInterrupt), handle:
            pass
        assert handle.lost
        etcd.client.close()
        assert etcd.make_client().leases.list() == ()


def test_an_interrupt_before_the_first_request_of_a_release_gives_the_lock_up(monkeypatch):
    with SimulatedEtcd() as etcd:
        lock = etcd.client.lock("L")
        with pytest.raises(KeyboardInterrupt), lock:
            interrupt_once(monkeypatch, Connection, "limited")
        assert lock.lost
        etcd.client.close()
        assert etcd.make_client().leases.list() == ()


def test_an_interrupt_while_a_waiter_gives_up_still_takes_it_out_of_the_queue(monkeypatch):
    with SimulatedEtcd() as etcd:
        holder = etcd.client.leases.grant(600)
        etcd.client.put("L/holder", "", lease=holder)
        interrupt_once(monkeypatch, Lease, "_release")
        with pytest.raises(KeyboardInterrupt):
            etcd.client.lock("L", timeout=0).acquire()
        etcd.client.close()
        assert etcd.make_client().leases.list() == (holder,)
