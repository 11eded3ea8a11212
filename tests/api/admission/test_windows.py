"""Which writes a window admits, and the size to which it settles."""

import pytest

from miniraft.api.admission.fair_queue import Flow
from miniraft.api.admission.windows import Window, WriteWindow
from miniraft.common.tasks import InlineFuture
from miniraft.errors import TimedOut


class Writes:
    def __init__(self):
        self.now_ms = self.apply_ms = 0
        self.window = WriteWindow(
            512, 16_384, 0, lambda: None, lambda: self.now_ms, lambda: self.apply_ms / 1000
        )

    def batch(self, count, latency_ms, apply_ms=0.0, *, is_complete=True):
        self.window.hold(work := InlineFuture(), count)
        self.now_ms += latency_ms + count * apply_ms
        self.apply_ms += count * apply_ms
        if is_complete:
            work.resolve(None)
        else:
            work.fail(TimedOut())

    def flood(self, latency_ms, apply_ms):
        ticket = self.window.queue.add(Flow())
        for _ in range(20):
            self.batch(self.window.size, latency_ms, apply_ms)
        ticket.leave()
        return self.window.size


@pytest.mark.parametrize(
    ("alone_ms", "flooded_ms", "apply_ms", "size"),
    [
        (2, 2, 0.02, 750),  # as many as are applied in 15 ms
        (2, 2, 0.15, 100),
        (2, 2, 50, 64),  # never less than an eighth
        (2, 100, 0.02, 512),  # a disk that slows down under load
        (150, 150, 0.02, 3750),  # a slow link
        (150, 150, 0, 16_384),
    ],
)
def test_the_size_in_a_flood(alone_ms, flooded_ms, apply_ms, size):
    writes = Writes()
    writes.batch(1, alone_ms)
    assert writes.flood(flooded_ms, apply_ms) == pytest.approx(size, rel=0.02)
    writes.batch(1, alone_ms)
    assert writes.window.size == 512, "the next flood may be of another kind"


def test_one_slow_write_before_a_flood_does_not_count_as_a_slow_link():
    writes = Writes()
    writes.batch(1, 1500)
    assert writes.flood(2, 0.02) < 1000


def test_a_write_that_has_failed_says_nothing():
    writes = Writes()
    writes.window.queue.add(Flow())
    writes.batch(512, 1, is_complete=False)
    assert (writes.window.size, writes.window.used) == (512, 0)


def test_a_free_place_goes_to_the_queue_and_a_turn_admits_one_write():
    window, is_open = Window(1, 0, lambda: None), []

    def write():
        is_open.append(window.is_open())
        window.hold(InlineFuture(), 1)
        is_open.append(window.is_open())

    gives_up, writes = (window.queue.add(Flow()) for _ in range(2))
    assert not window.is_open()
    window.serve(gives_up)
    assert not window.is_open()
    writes.when_done(write)
    window.serve(writes)
    assert is_open == [True, False]


def test_a_write_that_has_failed_at_once_holds_no_place():
    window, refused = Window(1, 0, lambda: None), InlineFuture()
    refused.fail(TimedOut())
    window.hold(refused, 1)
    assert window.is_open()


def test_the_last_write_that_has_waited_can_time_out_but_not_early():
    window, work = Window(1, 0, lambda: None), InlineFuture()
    ticket = window.queue.add(Flow(), 100)
    ticket.leave()
    ticket.when_done(lambda: window.hold(work, 1))
    window.serve(ticket)
    assert window.has_delayed_work
    assert (window.delayed_work(99), window.delayed_work(100)) == ([], [(work, 100)])


def test_a_flood_of_writes_that_take_less_than_a_millisecond():
    assert Writes().flood(0, 0) == 16_384
