"""Which responses wait and which clients are cut off, at the bounds of `api/responses/memory.py`."""

from unittest.mock import Mock

import pytest

from miniraft.api.responses.memory import Holder, ResponseMemory
from miniraft.server.config.settings import ServerConfig
from tests.api.admission.rig import KIB, MIB
from tests.support.memory_service import VirtualHost


class Response(Holder):
    route = Mock()
    unsent_bytes = 0
    is_cut_off = False

    def cut_off(self, _reason):
        self.unsent_bytes, self.is_cut_off = 0, True


def test_an_eighth_of_the_memory_is_for_medium_responses_and_small_ones_never_wait():
    memory = ResponseMemory(VirtualHost(), ServerConfig().max_response_memory_bytes)
    assert memory.reserve(Response(), 224 * MIB)
    assert not memory.reserve(Response(), 4 * MIB + 1)
    assert all(memory.reserve(Response(), 4 * MIB) for _ in range(8))
    assert not memory.reserve(Response(), 16 * KIB + 1)
    assert memory.reserve(Response(), 16 * KIB)


def test_medium_responses_that_have_waited_stay_within_their_eighth():
    host, holders = VirtualHost(), [Response() for _ in range(8)]
    memory = ResponseMemory(host)
    assert memory.reserve(Response(), 224 * MIB)
    assert all(memory.reserve(holder, 4 * MIB) for holder in holders)
    waits = [memory.wait(Response(), 4 * MIB) for _ in range(2)]
    memory.ended(holders[0])
    host.pass_time(0)
    assert [wait.is_done for wait in waits] == [True, False]


def test_only_one_large_response_may_exceed_the_limit():
    memory, first = ResponseMemory(VirtualHost()), Response()
    assert memory.reserve(other := Response(), 200 * MIB)
    assert memory.reserve(first, 100 * MIB)
    assert not memory.reserve(other, 201 * MIB)
    assert memory.reserve(first, 1000 * MIB)


@pytest.mark.parametrize(("read_bytes", "is_cut_off"), [(10 * MIB, False), (10 * MIB - 1, True)])
def test_a_client_has_ten_seconds_to_read_a_64th_of_its_response(read_bytes, is_cut_off):
    host, response = VirtualHost(), Response()
    memory = ResponseMemory(host)
    response.unsent_bytes = 640 * MIB
    memory.written(response)
    memory.wait(Response(), 100 * MIB)
    host.pass_time(9999)
    assert not response.is_cut_off
    response.unsent_bytes -= read_bytes
    host.pass_time(1)
    assert response.is_cut_off is is_cut_off


def unread(memory, size_bytes):
    """Returns a response that was written, and that its client has not begun to read."""
    response = Response()
    assert memory.reserve(response, size_bytes)
    response.unsent_bytes = size_bytes
    memory.written(response)
    return response


def test_only_as_many_unread_responses_are_cut_off_as_the_waiting_one_needs():
    host = VirtualHost()
    memory = ResponseMemory(host)
    first = unread(memory, 224 * MIB)
    medium = unread(memory, MIB)
    first.unsent_bytes = 0
    host.pass_time(1000)
    large = [unread(memory, 112 * MIB) for _ in range(2)]
    host.pass_time(60_000)
    assert memory.cut_off_count == 0
    admitted = memory.wait(Response(), 100 * MIB)
    host.pass_time(0)
    assert admitted.is_done
    assert [response.is_cut_off for response in (medium, *large)] == [False, True, False]


def test_a_response_that_takes_long_to_build_is_not_cut_off():
    host = VirtualHost()
    memory = ResponseMemory(host)
    assert memory.reserve(Response(), 224 * MIB)
    memory.wait(Response(), 100 * MIB)
    host.pass_time(11_000)
    assert memory.cut_off_count == 0


@pytest.mark.parametrize("size_bytes", [4 * MIB, 100 * MIB])
def test_a_new_response_does_not_overtake_those_that_wait(size_bytes):
    memory = ResponseMemory(VirtualHost())
    memory.wait(Response(), 100 * MIB)
    memory.wait(Response(), 4 * MIB)
    assert not memory.reserve(Response(), size_bytes)


def test_large_responses_that_have_waited_are_built_one_at_a_time():
    host, responses = VirtualHost(), [Response(), Response()]
    memory = ResponseMemory(host)
    waits = [memory.wait(response, 10 * MIB) for response in responses]
    host.pass_time(0)
    memory.ended(Response())
    host.pass_time(0)
    assert ([wait.is_done for wait in waits], memory.used_bytes) == ([True, False], 10 * MIB)
    memory.written(responses[0])
    host.pass_time(0)
    assert waits[1].is_done


def test_medium_responses_that_have_waited_may_use_all_the_memory_while_no_large_one_waits():
    host = VirtualHost()
    memory = ResponseMemory(host)
    waits = [memory.wait(Response(), 4 * MIB) for _ in range(70)]
    host.pass_time(0)
    assert sum(wait.is_done for wait in waits) == 64


def test_what_a_stream_has_sent_is_released_and_forgotten():
    host = VirtualHost()
    memory = ResponseMemory(host)
    memory.add(Response(), MIB)
    assert memory.used_bytes == MIB
    host.pass_time(1000)
    assert (memory.used_bytes, host.timers) == (0, [])
