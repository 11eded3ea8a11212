"""Which responses wait and which clients are cut off, at the exact bounds of docs/reference/limits.md."""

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
