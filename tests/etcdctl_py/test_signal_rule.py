"""Who gets which signal under `lock`, and whom the lock waits for, without processes."""

from collections import defaultdict
from signal import SIGHUP, SIGINT, SIGKILL, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2

import pytest

from etcdctl_py.signal_rule import WORKERS_GRACE_SECONDS, GroupSignal, SignalRule

LOCK, COMMAND, WORKER, BACKGROUND_JOB, DAEMON, CLEANUP = range(1, 7)
REQUESTS_TO_STOP = [SIGINT, SIGQUIT, SIGTERM, SIGHUP]
SIGNALS = [*REQUESTS_TO_STOP, SIGUSR1, SIGUSR2]
# To the rule, a terminal, `timeout` and `kill -- -GROUP` are the same. test_locked_command.py has each.
each_arrival = pytest.mark.parametrize("to_group", [True, False], ids=["to the group", "to lock alone"])


def each_of(numbers):
    return pytest.mark.parametrize("number", numbers, ids=lambda number: number.name)


class Job:
    """A command with children. It records the signals that each process gets and does not ignore."""

    def __init__(self, *children, outside_the_group=(DAEMON,)):
        self.running = {COMMAND: LOCK} | dict.fromkeys(children, COMMAND)
        self.got = defaultdict(list)
        self._outside = set(outside_the_group)
        self._rule = SignalRule(COMMAND)

    def signal(self, number, to_group):
        group = GroupSignal()
        if to_group:
            reached = frozenset(self.running.keys() - self._outside)
            ignoring = reached & {BACKGROUND_JOB} if number in (SIGINT, SIGQUIT) else frozenset()
            group = GroupSignal(reached, ignoring)
            self._deliver(reached - ignoring, number)
        self._deliver(*self._rule.pass_on(number, self.running, group, self.running.keys() - {DAEMON}))

    def end(self, process, exit_code=0):
        """Ends a process. Returns those for which the lock is then held."""
        del self.running[process]
        self.running |= {child: LOCK for child, parent in self.running.items() if parent == process}
        if process == COMMAND:
            self._rule.command_ended(exit_code)
        return self.wait(0)

    def wait(self, seconds):
        for _ in range(2):  # `lock` asks again and again
            self._deliver(*self._rule.tell_the_unaware(self.running, seconds))
        return self._rule.awaited(self.running)

    def _deliver(self, receivers, number):
        for process in receivers:
            self.got[process].append(number)


@each_of(SIGNALS)
@each_arrival
@pytest.mark.parametrize("outside_the_group", [(), (COMMAND,)], ids=["same group", "own group"])
def test_a_program_gets_each_signal_exactly_once(number, to_group, outside_the_group):
    job = Job(outside_the_group=outside_the_group)
    for count in (1, 2, 3):
        job.signal(number, to_group)
        assert job.got == {COMMAND: [number] * count}
    assert job.end(COMMAND, -number) == set()


@each_of(SIGNALS)
@each_arrival
def test_the_worker_of_xargs_or_a_shell_that_dies_at_once_hears_of_it_once(number, to_group):
    job = Job(WORKER)
    job.signal(number, to_group)
    assert job.end(COMMAND, -number) == {WORKER}
    assert job.got == {COMMAND: [number], WORKER: [number if to_group else SIGTERM]}
    assert job.end(WORKER) == set()


@each_of(REQUESTS_TO_STOP)
@each_arrival
def test_a_script_whose_trap_exits_with_an_error_has_been_interrupted(number, to_group):
    job = Job(WORKER, DAEMON)
    job.signal(number, to_group)
    assert job.end(COMMAND, 1) == {WORKER, DAEMON}
    assert job.got == {COMMAND: [number], WORKER: [number if to_group else SIGTERM], DAEMON: [SIGTERM]}


@each_of([SIGINT, SIGQUIT])
def test_a_background_job_that_ignores_the_keyboard_gets_sigterm(number):
    job = Job(WORKER, BACKGROUND_JOB)
    job.signal(number, to_group=True)
    assert job.end(COMMAND, -number) == {WORKER, BACKGROUND_JOB}
    assert job.got == {COMMAND: [number], WORKER: [number], BACKGROUND_JOB: [SIGTERM]}


@each_of(SIGNALS)
@each_arrival
def test_a_daemon_outlives_a_command_that_handles_a_signal_and_succeeds(number, to_group):
    job = Job(DAEMON)
    job.signal(number, to_group)
    assert job.end(COMMAND, 0) == set()
    assert job.got == {COMMAND: [number]}


@pytest.mark.parametrize("numbers", [[], [SIGUSR1]])
@pytest.mark.parametrize("exit_code", [0, 1, 130])
def test_a_command_that_nobody_has_asked_to_stop_may_leave_anything_behind(numbers, exit_code):
    job = Job(WORKER, BACKGROUND_JOB, DAEMON)
    for number in numbers:
        job.signal(number, to_group=False)
    assert job.end(COMMAND, exit_code) == set()
    assert job.got.keys() <= {COMMAND}


@each_of(REQUESTS_TO_STOP)
def test_a_worker_that_is_stopping_is_awaited_even_if_the_command_succeeds(number):
    job = Job(WORKER, DAEMON)
    job.signal(number, to_group=True)
    assert job.end(COMMAND, 0) == {WORKER}
    assert job.got == {COMMAND: [number], WORKER: [number]}


@each_of([SIGINT, SIGQUIT, SIGTERM])
def test_a_worker_that_the_command_may_have_signalled_itself_is_awaited_without_a_signal(number):
    """As with `trap 'kill $!; exit 0' TERM`."""
    job = Job(WORKER, DAEMON)
    job.signal(number, to_group=False)
    assert job.end(COMMAND, 0) == {WORKER}
    assert job.got == {COMMAND: [number]}
    job.signal(number, to_group=False)
    assert job.got == {COMMAND: [number], WORKER: [SIGTERM]}


@each_of([SIGINT, SIGQUIT])
def test_so_is_a_background_job_that_has_ignored_the_keyboard(number):
    job = Job(BACKGROUND_JOB, DAEMON)
    job.signal(number, to_group=True)
    assert job.end(COMMAND, 0) == {BACKGROUND_JOB}
    assert job.got == {COMMAND: [number]}


@each_of([SIGINT, SIGQUIT, SIGTERM])
@each_arrival
def test_a_worker_that_has_not_ended_after_the_grace_period_gets_one_sigterm(number, to_group):
    """As with `trap 'exit 0' TERM; timeout 1h worker & wait`."""
    job = Job(WORKER, DAEMON, outside_the_group=(WORKER, DAEMON))
    job.signal(number, to_group)
    job.end(COMMAND, 0)
    assert job.wait(WORKERS_GRACE_SECONDS - 0.1) == {WORKER}
    assert job.got == {COMMAND: [number]}
    assert job.wait(WORKERS_GRACE_SECONDS) == {WORKER}
    assert job.got == {COMMAND: [number], WORKER: [SIGTERM]}


def test_the_end_of_the_grace_period_spares_a_program_that_a_workers_cleanup_runs():
    job = Job(WORKER)
    job.signal(SIGTERM, to_group=False)
    job.running[CLEANUP] = WORKER
    job.end(COMMAND, 0)
    assert job.wait(WORKERS_GRACE_SECONDS) == {WORKER, CLEANUP}
    assert job.got == {COMMAND: [SIGTERM], WORKER: [SIGTERM]}
    assert job.end(WORKER) == {CLEANUP}
    job.wait(WORKERS_GRACE_SECONDS)
    assert job.got[CLEANUP] == [SIGTERM]


@each_of(REQUESTS_TO_STOP)
def test_a_worker_that_has_heard_the_signal_may_clean_up_for_as_long_as_it_needs(number):
    job = Job(WORKER)
    job.signal(number, to_group=True)
    job.end(COMMAND, 0)
    assert job.wait(3600) == {WORKER}
    assert job.got[WORKER] == [number]


def test_a_background_job_outlives_a_command_that_has_only_been_asked_to_reload():
    job = Job(BACKGROUND_JOB)
    job.signal(SIGHUP, to_group=False)
    assert job.end(COMMAND, 0) == set()


def test_a_program_that_a_cleanup_runs_is_left_alone_until_it_is_left_behind():
    job = Job(WORKER)
    job.signal(SIGINT, to_group=True)
    job.running[CLEANUP] = WORKER
    assert job.end(COMMAND, -SIGINT) == {WORKER, CLEANUP}
    assert CLEANUP not in job.got
    assert job.end(WORKER) == {CLEANUP}
    assert job.got[CLEANUP] == [SIGTERM]


def test_an_earlier_harmless_signal_does_not_tell_a_worker_that_the_command_was_killed():
    job = Job(WORKER)
    job.signal(SIGUSR1, to_group=True)
    assert job.end(COMMAND, -SIGKILL) == {WORKER}
    assert job.got[WORKER] == [SIGUSR1, SIGTERM]


@pytest.mark.parametrize(
    ("second", "to_group", "got"),
    [
        (SIGINT, True, [SIGINT, SIGTERM]),
        (SIGINT, False, [SIGTERM]),
        (SIGTERM, True, [SIGTERM]),
        (SIGTERM, False, [SIGTERM]),
        (SIGUSR1, True, [SIGUSR1]),
        (SIGUSR1, False, [SIGUSR1]),
    ],
)
def test_a_second_request_to_stop_terminates_what_is_left(second, to_group, got):
    job = Job(WORKER)
    job.signal(SIGINT, to_group=True)
    job.end(COMMAND, -SIGINT)
    job.signal(second, to_group)
    assert job.got[WORKER] == [SIGINT, *got]
