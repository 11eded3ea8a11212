"""The load generators for locks find a second holder, and leave nothing behind."""

import base64
import socket
from itertools import permutations

import pytest

from benchmarks.clusters import make_certificate
from benchmarks.environment import systems
from benchmarks.loads import Generated, all_loads
from benchmarks.locks import PREFIX, PREFIX_END, Service
from benchmarks.measure import measure
from miniraft.pb.lock_pb2 import LockResponse, UnlockResponse

pytestmark = pytest.mark.real_time


UNAVAILABLE = 14


@pytest.fixture
def contenders():
    """Two contenders whose server never answers, so that a test can."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        generator = Service(listener.getsockname()[1], 2, 1)
        generator.start()
        yield generator
        for connection in generator.connections:
            connection.close()


def answer(generator, contender, response, status=0):
    connection = generator.connections[contender]
    stream = connection._streams.popitem()[1]
    generator.on_message(connection, stream, response.SerializeToString())
    generator.on_end(connection, stream, status)


@pytest.mark.parametrize(("acquired", "errors"), [(6, 1), (7, 0), (8, 0)])
@pytest.mark.parametrize("order", list(permutations([0, 1])))
def test_a_second_holder_is_an_error_whichever_response_arrives_first(contenders, order, acquired, errors):
    answer(contenders, 0, LockResponse(header={"revision": 5}))
    assert not contenders.is_open()
    responses = [UnlockResponse(header={"revision": 7}), LockResponse(header={"revision": acquired})]
    for contender in order:
        answer(contenders, contender, responses[contender])
    assert (contenders.succeeded, contenders.errors, contenders.is_open()) == (2, errors, True)


def test_a_contender_tries_again_after_an_error(contenders):
    answer(contenders, 0, LockResponse(), UNAVAILABLE)
    assert (contenders.succeeded, contenders.errors) == (0, 1)
    answer(contenders, 0, LockResponse(header={"revision": 5}))
    assert (contenders.succeeded, contenders.errors) == (1, 1)


def test_no_call_is_cancelled_at_the_end(contenders):
    contenders.is_over = True
    for contender in (0, 1):
        answer(contenders, contender, LockResponse(header={"revision": 5 + contender}))
        assert not contenders.may_disconnect()
        answer(contenders, contender, UnlockResponse(header={"revision": 6 + contender}))
    assert contenders.may_disconnect()


@pytest.mark.slow
def test_the_rows_on_real_members(tmp_path):
    loads = [
        load for load in all_loads() if isinstance(load, Generated) and load.module == "benchmarks.locks"
    ]
    contended = [load for load in loads if load.connections == 20]
    assert [load.workload for load in contended] == ["recipe", "service", "election"]
    keys = {"key": base64.b64encode(PREFIX).decode(), "range_end": base64.b64encode(PREFIX_END).decode()}
    with systems(None, make_certificate(tmp_path))["miniraft"]() as cluster:
        cluster.start()
        for load in contended:
            revision = cluster.revision()
            assert measure(load, cluster, cluster.process_ids(), 0.0, 0.5).errors == 0
            assert cluster.revision() >= revision + 2 * load.connections
            assert "kvs" not in cluster.post(0, "/v3/kv/range", keys)
            assert "leases" not in cluster.post(cluster.leader(), "/v3/lease/leases", {})
