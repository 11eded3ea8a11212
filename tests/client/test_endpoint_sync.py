"""Endpoints that are set by the program, or synced from the member list."""

import asyncio

import pytest

from miniraft.client import AsyncClient
from miniraft.client import messages as pb
from tests.client.virtual import StreamOfCalls, run, unavailable

A, B, C, D = (f"https://{name}:2379" for name in "abcd")


class Network:
    """`cluster_ids` has the cluster that answers at each URL."""

    def __init__(self, cluster_ids, voters, learners=()):
        self.cluster_ids = cluster_ids
        self.voters = voters
        self.learners = learners

    async def call(self, endpoint, path, *_):
        await asyncio.sleep(0.001)
        if endpoint not in self.cluster_ids:
            raise unavailable("Connection refused", sent=False)
        urls = (*self.voters, *self.learners)
        members = [{"clientURLs": [url], "isLearner": url in self.learners} for url in urls]
        header = {"cluster_id": self.cluster_ids[endpoint]}
        return pb.MemberListResponse(header=header, members=members).SerializeToString()

    def open(self, endpoint, path, metadata):
        async def answer(_):
            header = pb.MemberListResponse.FromString(await self.call(endpoint, path)).header
            return pb.WatchResponse(header=header, created=True, canceled=True).SerializeToString()

        assert not metadata
        return StreamOfCalls(answer)

    async def close(self):
        pass


CASES = {  # the client begins with A and B
    "a member was replaced": (Network({A: 1, C: 1}, [A, C]), (A, C)),
    "a member is down": (Network({A: 1}, [A, B]), (A, B)),
    "the advertised URLs are unreachable": (Network({A: 1, B: 1}, [C, D]), (A, B)),
    "another cluster answers there": (Network({A: 1, B: 1, C: 2}, [C]), (A, B)),
    "a learner": (Network({A: 1, C: 1}, [A, B], [C]), (A, B)),
    "no TLS, or no URL": (Network({A: 1, "http://c:1": 1}, [A, B, "http://c:1", "ftp://c"]), (A, B)),
    "etcd's gRPC proxy": (Network({A: 0, C: 0}, [C]), (A, B)),
}


@pytest.mark.parametrize("case", CASES)
def test_sync(case):
    network, expected = CASES[case]

    async def main(runtime):
        assert await AsyncClient([A, B], transport=network, runtime=runtime).sync_endpoints() == expected

    run(main, 1)


def test_a_client_with_one_endpoint_without_tls_accepts_others():
    urls = (A, "http://b:2379", "http://c:2379")

    async def main(runtime):
        network = Network(dict.fromkeys(urls, 1), urls)
        assert await AsyncClient(urls[:2], transport=network, runtime=runtime).sync_endpoints() == urls

    run(main, 1)


@pytest.mark.parametrize(("interval", "expected"), [(None, (A,)), (30, (C,))])
def test_an_idle_client_follows_replacements_only_if_asked(interval, expected):
    async def main(runtime):
        network = Network({A: 1}, [A])
        async with AsyncClient(A, transport=network, runtime=runtime, auto_sync_interval=interval) as client:
            await client.cluster.members()
            for voters in ([], [A, B], [B, C], [C]):
                network.voters, network.cluster_ids = voters, dict.fromkeys(voters, 1)
                await asyncio.sleep(60)
            assert client.endpoints == expected
        await asyncio.sleep(1)
        assert asyncio.all_tasks() == {asyncio.current_task()}

    run(main, 1)


def test_set_endpoints_reaches_a_request_in_progress():
    async def main(runtime):
        client = AsyncClient([A, B, C], transport=Network({D: 1}, [D]), runtime=runtime)
        request = asyncio.ensure_future(client.within(60).cluster.members())
        await asyncio.sleep(5)
        client.set_endpoints("d:2379")
        assert await request

    run(main, 1)


def test_bad_arguments_change_nothing():
    client = AsyncClient(A)
    for endpoints in ([], "b:2379,c:99999"):
        with pytest.raises(ValueError, match="endpoint"):
            client.set_endpoints(endpoints)
    assert client.endpoints == (A,)
    with pytest.raises(ValueError, match="auto_sync_interval must be above 0"):
        AsyncClient(A, auto_sync_interval=0)
    with pytest.raises(TypeError, match=r"^timeout must be a number, not None"):
        AsyncClient(A, timeout=None)
    with pytest.raises(TypeError, match=r"^seconds must be a number, not '5'"):
        client.within("5")
