"""Programs that write through the relay. Each asserts that its data is right, or raises OutcomeUnknownError.

They call `deliver_late` wherever the program has gone on to its next step.
"""

import contextlib
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import pytest

from miniraft.client import Client, ClosedError, OutcomeUnknownError, delete, prefix, put, rpcs
from miniraft.client import messages as pb
from miniraft.errors import Code
from tests.client.recipes import recipe
from tests.late_writes.relay import WriteRelay
from tests.support.etcdctl import run_ours, running
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until

TTL = 600  # no lease expires by itself


class Trial(NamedTuple):
    relay: WriteRelay
    client: Client  # behind the relay
    other: Client  # connected to the member at `address`
    address: str
    directory: Path

    def data(self, start):
        pairs = self.other.get_range(prefix(start))
        return {pair.key.decode().removeprefix(start): pair.text for pair in pairs}

    def expect(self, start, data):
        self.relay.deliver_late()
        assert self.data(start) == data


# Tools --------------------------------------------------------------------------------------
def _mirror(trial, first_keys, changes):
    """After an error, it resumes as the message says, and checks the copy before it raises."""

    def start(destination, *flags):
        words = ("make-mirror", "--prefix=app/", "--dest-prefix=copy/", destination, *flags)
        return running(trial.directory, "--endpoints", trial.address, *words)

    def is_equal():
        return trial.data("copy/") == trial.data("app/")

    def catches_up():
        until(lambda: run.process.poll() or (trial.relay.has_passed_last_write and is_equal()), "the copy")
        return not run.process.poll()

    trial.other.transaction(then=[put(name, "1") for name in first_keys])
    with start(trial.relay.address) as run:
        for change in ([], *changes):
            trial.other.transaction(then=change)
            if not catches_up():
                break
            trial.expect("copy/", trial.data("app/"))
        else:
            return
    assert b"may still be applied" in run.err
    assert b"run this command again" in run.err
    trial.other.put("app/meanwhile", "1")
    with start(trial.address, *re.findall(r"--rev=\d+", run.err.decode())[-1:]):
        until(is_equal, "the copy after resuming")
    raise OutcomeUnknownError(Code.UNAVAILABLE, run.err.decode())


def mirror(trial):
    changes = (
        [put("app/b", "2")],
        [put("app/a", "2")],  # the key of the guard
        [delete("app/a")],
        [put("app/a", "3"), *(put(f"app/new/{number}", "1") for number in range(127))],
        [delete(prefix("app/new/"))],
    )
    _mirror(trial, ["app/a", "app/b"], changes)


def mirror_of_one_key(trial):
    _mirror(trial, ["app/a"], ([delete("app/a")], [put("app/a", "2")], [put("app/a", "3")]))


def lease_revoke(trial):
    lease = trial.other.leases.grant(TTL)
    trial.other.put("app/a", "1", lease=lease)
    done = run_ours(
        "--endpoints", trial.relay.address, "lease", "revoke", f"{lease:x}", "--command-timeout=1m"
    )
    trial.expect("app/", {})
    if done.code:
        assert "may still be applied" in done.error_text
        raise OutcomeUnknownError(Code.UNAVAILABLE, done.error_text)


def _revert(trial, accident):
    past = trial.other.transaction(then=[put("app/job", "1"), put("app/mode", "1")]).revision
    trial.other.transaction(then=accident)
    before = trial.data("app/")
    result = trial.client.revert(prefix("app/"), past)
    assert (bool(result), result.written) == (True, len(accident))
    trial.expect("app/", {"job": "1", "mode": "1"})
    trial.other.revert(prefix("app/"), result.undo_revision)
    trial.expect("app/", before)


def revert_of_changes(trial):
    _revert(trial, [put("app/mode", "2"), put("app/new", "2")])


def revert_of_deletions(trial):
    _revert(trial, [delete("app/job"), delete("app/mode")])


def revert_beside_a_worker(trial):
    def consume():
        consumed.append(trial.other.delete("app/job").deleted)

    consumed = []
    past = trial.other.transaction(then=[put("app/job", "1"), put("app/mode", "1")]).revision
    trial.other.transaction(then=[delete("app/job"), put("app/mode", "2")])
    trial.relay.after_loss = consume
    trial.client.revert(prefix("app/"), past)
    consume()
    assert sum(consumed) == 1
    trial.expect("app/", {"mode": "1"})


# The client ---------------------------------------------------------------------------------
def put_with_ttl(trial):
    trial.other.put("sessions/ann", "0")
    for value in "12":
        try:
            trial.client.put("sessions/ann", value, ttl=TTL)
        finally:
            trial.expect("sessions/", {"ann": value})


def lock(trial):
    for _ in range(2):
        with trial.client.lock("lock", ttl=TTL) as held:
            trial.relay.deliver_late()
            (pair,) = trial.other.get_range(prefix("lock/"))
            assert (pair.key, pair.create_revision) == (held.key, held.token)
        trial.expect("lock/", {})


def election(trial):
    try:
        with trial.client.election("vote").campaign("new", ttl=TTL) as leadership:
            for value in ("busy", "idle"):
                leadership.proclaim(value)
                trial.relay.deliver_late()
                assert trial.other.election("vote").leader().text == value
    finally:
        trial.expect("vote/", {})


def disarm(trial):
    member_id = trial.other.call(rpcs.STATUS, pb.StatusRequest()).header.member_id
    activate = pb.AlarmRequest(action="ACTIVATE", memberID=member_id, alarm="NOSPACE")
    trial.other.call(rpcs.ALARM, activate)
    (alarm,) = trial.client.maintenance.alarms()
    try:
        trial.client.maintenance.disarm(alarm)
        trial.other.call(rpcs.ALARM, activate)
        trial.relay.deliver_late()
        assert trial.other.maintenance.alarms()
    finally:
        trial.other.maintenance.disarm(alarm)


# The manual's recipes -----------------------------------------------------------------------
class Stop(Exception):
    """Ends a recipe from its callback."""


def conditional_update(trial):
    trial.other.put("hosts/web-1", "down")
    for state in ("up", "down"):
        recipe("Conditional update")["set_state"](trial.client, "hosts/web-1", state)
        trial.expect("hosts/", {"web-1": state})
    assert trial.other.get("hosts/web-1").version == 3


def distributed_locks(trial):
    trial.other.put("stock/lamp", "2")
    for left in "10":
        assert recipe("Distributed locks")["sell"](trial.client, "lamp")
        trial.expect("stock/", {"lamp": left})
        trial.expect("locks/", {})


def leader_election(trial):
    def work(leadership):
        trial.relay.deliver_late()
        assert trial.other.election("scheduler").leader().key == leadership.key
        raise Stop

    for _ in range(2):
        with pytest.raises(Stop):
            recipe("Leader election")["lead"](trial.client, "host", work, TTL)
        trial.expect("scheduler/", {})


def dynamic_configuration(trial):
    def apply(settings):
        assert settings == {"config/level": "1"}
        raise Stop

    trial.other.put("config/level", "1")
    with pytest.raises(Stop):
        recipe("Dynamic configuration")["follow_configuration"](trial.client, apply)


def service_discovery(trial):
    """A service is restarted, and then the lease of its first run ends."""

    def leases():
        return {pair.lease for pair in trial.other.get_range(prefix("services/web/"))}

    @contextlib.contextmanager
    def registered():
        before = leases()
        with ThreadPoolExecutor() as pool, Client(trial.relay.address, timeout=PATIENCE_SECONDS) as client:
            ended = pool.submit(recipe("Service discovery")["register"], client, "web", "10.0.0.1", TTL)
            yield until(lambda: leases() - before, "the registration").pop()
        assert isinstance(ended.exception(), ClosedError)

    with registered() as first_lease:
        pass
    with registered() as second_lease:
        trial.relay.deliver_late()
        trial.other.leases.revoke(first_lease)
        assert list(trial.data("services/web/").values()) == ["10.0.0.1"]
    trial.other.leases.revoke(second_lease)
    trial.expect("services/", {})


def work_queue(trial):
    def handle(job):
        handled.append(job.text)
        trial.expect("queue/jobs/", {"report": job.text})
        do(trial.other, job, lambda _: pytest.fail("two workers run the job"), other_lease)

    do, handled = recipe("Work queue")["do"], []
    with trial.client.lease(TTL) as lease, trial.other.lease(TTL) as other_lease:
        for text in ("first", "second"):
            trial.other.put("queue/jobs/report", text)
            trial.expect("queue/jobs/", {"report": text})
            do(trial.client, trial.other.get("queue/jobs/report"), handle, lease)
            trial.expect("queue/", {})
    assert handled == ["first", "second"]
