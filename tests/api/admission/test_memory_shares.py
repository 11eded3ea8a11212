"""Whose requests are refused when memory is short, at the exact bounds of `api/admission/memory.py`."""

import weakref

import pytest

from miniraft.api.admission.clients import Client
from miniraft.api.admission.memory import RequestMemory, Upload
from miniraft.errors import TooManyRequests
from miniraft.http.exchange import RemoteAddress
from tests.api.admission.rig import KIB


def new_client():
    return Client(RemoteAddress("127.0.0.1", 1, is_secure=False), 0)


class Memory(RequestMemory):
    def __init__(self):
        self.now_ms = 0
        self.refused = []
        super().__init__(900 * KIB, lambda: self.now_ms, lambda: None)

    def upload(self, size_bytes):
        upload = Upload(new_client(), lambda _: self.refused.append(upload))
        self.resize(upload, size_bytes)
        return upload

    def admits(self, size_bytes):
        try:
            self.require(new_client(), size_bytes)
        except TooManyRequests:
            return False
        return True


@pytest.fixture
def memory():
    return Memory()


def test_a_connection_may_hold_eight_times_what_is_free(memory):
    assert memory.admits(800 * KIB)
    assert not memory.admits(800 * KIB + 1)


def test_an_upload_gives_way_to_a_connection_that_holds_less_than_half_as_much(memory):
    heavy = memory.upload(700 * KIB)
    assert not memory.admits(350 * KIB)
    assert memory.admits(350 * KIB - 1)
    assert (memory.refused, memory.used_bytes) == ([heavy], 0)


@pytest.mark.parametrize("progress_bytes", [64 * KIB, -1], ids=["grows", "is-processed"])
def test_an_upload_gives_way_if_it_grows_by_less_than_64_kib_in_3_seconds(memory, progress_bytes):
    moving, stalled = memory.upload(200 * KIB), memory.upload(200 * KIB)
    memory.now_ms = 2999
    memory.resize(moving, 200 * KIB + progress_bytes)
    memory.resize(stalled, 264 * KIB - 1)
    assert not memory.admits(500 * KIB)
    memory.now_ms = 3000
    assert not memory.admits(800 * KIB)
    assert memory.refused == [stalled]


def test_a_refused_upload_displaces_no_other_and_its_connection_is_forgotten(memory):
    older = memory.upload(100 * KIB)
    memory.add(older.client, 750 * KIB)  # complete requests
    memory.resize(Upload(older.client, lambda _: None), KIB)
    assert memory.refused == []
    memory.release(older)
    memory.add(older.client, -750 * KIB)
    client = weakref.ref(older.client)
    older.client = None
    assert client() is None


def test_an_upload_that_does_not_grow_displaces_nothing(memory):
    upload = memory.upload(300 * KIB)
    memory.add(new_client(), 600 * KIB)
    memory.resize(upload, 300 * KIB)
    memory.resize(upload, 299 * KIB)
    assert memory.refused == []
