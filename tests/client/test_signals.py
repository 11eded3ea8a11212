"""A blocking wait lets the main thread handle a signal that the kernel has given to another thread."""

import signal
import sys
import threading
from contextlib import contextmanager

import pytest

from miniraft.cli.parallel import in_parallel
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


class Interrupted(BaseException):
    pass


@contextmanager
def interrupted_in(*functions):
    """Once the main thread waits in one of the functions, another thread gets a signal. Yields an event.

    The event is set by the handler, which also ends the block.
    """
    handled = threading.Event()
    in_time = []

    def handle(*_):
        handled.set()
        raise Interrupted

    def receive_signal():
        main_id = threading.main_thread().ident
        until(lambda: sys._current_frames()[main_id].f_code.co_name in functions, "the main thread's wait")
        signal.raise_signal(signal.SIGUSR1)  # in this thread
        in_time.append(handled.wait(PATIENCE_SECONDS))
        if not handled.is_set():
            signal.pthread_kill(main_id, signal.SIGUSR1)

    previous = signal.signal(signal.SIGUSR1, handle)
    thread = threading.Thread(target=receive_signal)
    try:
        with pytest.raises(Interrupted):  # noqa: PT012
            thread.start()
            yield handled
    finally:
        thread.join()
        signal.signal(signal.SIGUSR1, previous)
    assert in_time == [True]


def test_the_holder_of_a_lock(etcd):
    with etcd.client.lock("held", ttl=3600) as lock, interrupted_in("_block"):
        lock.wait_lost()


def test_a_watch(etcd):
    with etcd.client.watch("quiet") as watch, interrupted_in("wait_for_socket"):
        watch.next()


def test_a_command_that_waits_for_its_threads():
    with interrupted_in("join", "_wait_for_tstate_lock") as handled:
        in_parallel(handled.wait, [0, None])
