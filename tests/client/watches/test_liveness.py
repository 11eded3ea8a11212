"""Watches notice silence, and end only with a permanent error."""

import asyncio

import pytest

from miniraft import errors
from miniraft.client import PermissionDeniedError, prefix
from miniraft.client import messages as pb
from miniraft.client.transport.interfaces import LimitedStream, RpcFailure
from miniraft.client.watches import liveness
from miniraft.client.watches.currency import Currency
from miniraft.errors import Code
from tests.client import virtual


@pytest.mark.parametrize("version", ["3.5.13", "3.4.23"])
def test_a_silent_stream_is_noticed_within_nine_seconds_and_an_idle_one_is_kept(version):
    async def main(runtime):
        cluster = virtual.VirtualCluster(1)
        cluster.version, cluster.notifies = version, False
        async with virtual.client(cluster, runtime).mirror(prefix("w/")) as mirror:
            await asyncio.sleep(1)
            streams = set(cluster.streams)
            await asyncio.sleep(60)
            assert (cluster.streams, mirror.trouble) == (streams, "")
            cluster.down = dict.fromkeys(virtual.ADDRESSES, "silent")
            await asyncio.sleep(9)
            assert "no answer within 3 s" in mirror.trouble

    virtual.run(main, 1)


def reader_of_a_new_stream(runtime):
    connection = virtual.client(virtual.VirtualCluster(1), runtime)._connection
    reader = liveness.Liveness(b"key", runtime, Currency(connection, b"key"))
    reader.begin(pb.ResponseHeader())
    return reader


def test_a_response_that_takes_a_minute_to_arrive_is_not_silence():
    class SlowStream(virtual.StreamOfCalls, LimitedStream):
        received_bytes = property(lambda _: int(asyncio.get_running_loop().time()))

    async def main(runtime):
        response = pb.WatchResponse(events=[{}])
        stream = SlowStream(lambda _: asyncio.sleep(60, response.SerializeToString()))
        assert await reader_of_a_new_stream(runtime).receive(stream, 100) == response

    virtual.run(main, 1)


def test_a_response_that_stops_arriving_is_silence():
    class StalledStream(virtual.StreamOfCalls, LimitedStream):
        received_bytes = 1000

    async def main(runtime):
        reader = reader_of_a_new_stream(runtime)
        for _ in range(2):
            reader.begin(pb.ResponseHeader())
            with pytest.raises(RpcFailure, match="no answer within 3 s"):
                await reader.receive(StalledStream(lambda _: asyncio.sleep(60)), 9.1)

    virtual.run(main, 1)


def test_only_a_permanent_error_ends_a_mirror():
    async def main(runtime):
        async def fail(code, message):
            await asyncio.sleep(1)
            (stream,) = cluster.streams
            stream.fail(RpcFailure(code, message))
            await asyncio.sleep(1)

        cluster = virtual.VirtualCluster(1)
        async with virtual.client(cluster, runtime).mirror(prefix("w/")) as mirror:
            await fail(Code.UNKNOWN, "something new")
            await fail(Code.PERMISSION_DENIED, "answered with HTTP status 403 instead of gRPC")
            assert mirror.trouble == ""
            await fail(errors.PermissionDenied.code, errors.PermissionDenied.message)
            with pytest.raises(PermissionDeniedError):
                len(mirror)

    virtual.run(main, 1)
