"""A program that uses all of the client's background work, and catches only the documented errors."""

import asyncio
import contextlib
import itertools
import threading
import traceback
from collections import Counter, deque

from miniraft.client import Client, LeaseExpiredError, OutcomeUnknownError, UnavailableError, prefix
from tests.operations.deployment import HOME, LOGIN
from tests.support.patience import PATIENCE_SECONDS

_PAUSE_SECONDS = 0.05
_HELD_LOCKS = 3
_JOB_THREADS = 8
_JOBS_PER_THREAD = 16
_BURST_JOBS = 500
_HOLDER_TTL = 86_400  # of the key that the waiter waits for: without a lease, it would not be in the queue
QUIET_KEY = f"{HOME}quiet"


class Application:
    """Each role is a thread. With a `BlockingAsyncClient`, all their requests run on one event loop.

    `holders` is shared by the applications: the last holder of the contended lock and of the election.
    """

    def __init__(self, kind, deployment, ttl, holders):
        self.name = kind.__name__
        self.problems = []
        self.events = []
        self.outcomes = {}  # of each value that was put: its revision, or the class of its error
        self.revision = 0  # of the last acknowledged put
        self.turns = Counter()
        self.locks = []
        self._ttl = ttl
        self._job_threads = _JOB_THREADS if "crowded" in deployment.conditions else 0
        self._job_numbers = itertools.count()
        self._holders = holders
        self._key = f"{HOME}written/{self.name}"
        self._is_over = threading.Event()
        options = {**LOGIN, **deployment.tls, "auto_sync_interval": None if deployment.proxy else 1}
        # The reader makes few requests, so its token expires.
        self.client, self.reader = (kind(deployment.endpoints, **options) for _ in range(2))

    def __enter__(self):
        self._watch = self.reader.watch(self._key).__enter__()
        self._mirror = self.reader.mirror(prefix(f"{HOME}written/")).__enter__()
        self.quiet = self.reader.mirror(QUIET_KEY).__enter__()
        self.client.idempotent().put(f"{HOME}taken/{self.name}/0", "", ttl=_HOLDER_TTL)
        self.hold_locks()
        roles = (self._write, self._follow, self._contend, self._campaign, self._observe, self._wait_in_queue)
        roles += (self._do_jobs,) * self._job_threads
        self._threads = [threading.Thread(target=self._run, args=[role], daemon=True) for role in roles]
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self._is_over.set()
        self.client.close()
        self.reader.close()
        for thread in self._threads:
            thread.join(PATIENCE_SECONDS)

    def hold_locks(self):
        """Replaces the locks that are lost, and returns why they were."""
        lost = [lock for lock in self.locks if lock.lost]
        self.locks = [lock for lock in self.locks if lock not in lost]
        while len(self.locks) < _HELD_LOCKS:
            self.turns["held"] += 1
            self.locks.append(self.client.lock(f"{HOME}held/{self.name}/{self.turns['held']}", ttl=self._ttl))
            self.locks[-1].acquire()
        return [lock.trouble for lock in lost]

    def burst_of_jobs(self):
        """Their keys are all due for a check while they end. With threads, each would need a connection."""

        async def job(number):
            async with self.client._part.lock(f"{HOME}burst/{number}", ttl=self._ttl) as lock:
                ttls = 0.2 + 0.03 * (number % 10) if number % 10 else 1.5
                assert not await lock.wait_lost(ttls * self._ttl), lock.trouble

        async def all_jobs():
            await asyncio.gather(*map(job, range(_BURST_JOBS)))

        if self._job_threads and not isinstance(self.client, Client):
            self.client._wrap(all_jobs())

    def free_the_waiter(self):
        self.client.idempotent().delete(f"{HOME}taken/{self.name}/0")

    def behind(self, revision):
        """Returns the names of the writer and the readers that have not passed a revision."""
        reached = {
            "writer": self.revision,
            f"watch ({self._watch.trouble})": self.events[-1].revision if self.events else 0,
            f"mirror ({self._mirror.trouble})": getattr(self._mirror.get(self._key), "mod_revision", 0),
        }
        return [f"{self.name}'s {name}" for name, last in reached.items() if last <= revision]

    def _run(self, role):
        try:
            role()
        except Exception:  # noqa: BLE001 (reported)
            if not self._is_over.is_set():
                self.problems.append(f"{self.name}: {traceback.format_exc()}")

    def _write(self):
        for value in map(str, itertools.count()):
            try:
                self.revision = self.outcomes[value] = self.client.within(2).put(self._key, value).revision
            except (OutcomeUnknownError, UnavailableError) as error:
                self.outcomes[value] = type(error)
            self._is_over.wait(_PAUSE_SECONDS)

    def _follow(self):
        while True:
            self.events += self._watch.read()

    def _contend(self):
        self._take_turns("lock", lambda: self.client.lock(f"{HOME}contended", ttl=self._ttl))

    def _campaign(self):
        self._take_turns(
            "election", lambda: self.client.election(f"{HOME}led").campaign(self.name, ttl=self._ttl)
        )

    def _take_turns(self, name, make):
        while True:
            with contextlib.suppress(LeaseExpiredError, UnavailableError), make() as place:
                earlier, self._holders[name] = self._holders.get(name), place
                if earlier is not None and (not earlier.lost or earlier.token >= place.token):
                    assert place.lost, f"the {name} has two holders: {earlier.key} and {place.key}"
                self.turns[name] += 1
                place.wait_lost(4 * _PAUSE_SECONDS)

    def _do_jobs(self):
        """Each has a lock, for a few seconds: long enough for its key to be checked."""
        locks = deque()
        while not self._is_over.wait(2 * _PAUSE_SECONDS):
            with contextlib.suppress(LeaseExpiredError, UnavailableError):
                lock = self.client.lock(f"{HOME}jobs/{self.name}/{next(self._job_numbers)}", ttl=self._ttl)
                lock.acquire()
                locks.append(lock)
                if len(locks) > _JOBS_PER_THREAD:
                    locks.popleft().release()

    def _observe(self):
        with self.reader.election(f"{HOME}led").observe() as leaders:
            while leaders.next():
                self.turns["observer"] += 1

    def _wait_in_queue(self):
        with self.client.lock(f"{HOME}taken/{self.name}", ttl=self._ttl):
            self.turns["waiter"] += 1


def history_problems(events, outcomes):
    """Compares the events of one key with what its writer was told."""
    if [event.pair.version for event in events] != list(range(1, len(events) + 1)):
        yield "the watch missed or repeated an event"
    revisions = {event.text: event.revision for event in events}
    if len(revisions) < len({event.revision for event in events}):
        yield "a put was applied twice"
    for value, outcome in outcomes.items():
        if outcome is UnavailableError and value in revisions:
            yield f"the put of {value} was applied, although it raised UnavailableError"
        elif isinstance(outcome, int) and outcome <= events[-1].revision and revisions.get(value) != outcome:
            yield f"the put of {value} has no event at revision {outcome}"
