"""At which URL `doctor` examines each member, without processes."""

from itertools import cycle
from types import SimpleNamespace

import pytest

from miniraft.client import UnavailableError, rpcs
from miniraft.client import messages as pb
from miniraft.common.judgement import Judgement
from miniraft.errors import Code
from miniraft.tools.doctor import DoctorSettings, gather, judge
from tests.tools.doctor.healthy_facts import look

OWN = {f"http://n{number}:2379": [number] for number in (1, 2, 3)}
FORWARDED = {f"http://127.0.0.1:{number}2379": [number] for number in (1, 2, 3)}
PROXY = "http://proxy:2379"


class Network:
    """A client for three healthy members. `routes` has the members that answer at each URL, in turn."""

    def __init__(self, routes, url=None):
        self._routes, self._url = routes, url

    def at(self, url):
        return Network(self._routes, url)

    def within(self, *_, **__):
        return self

    def call(self, rpc, _request):
        if self._url not in self._routes:
            raise UnavailableError(Code.UNAVAILABLE, "connection refused")
        status = look(next(self._routes[self._url])).status
        if rpc is rpcs.MEMBER_LIST:
            members = [pb.Member(ID=n, name=f"n{n}", clientURLs=[url]) for url, (n,) in OWN.items()]
            return SimpleNamespace(header=status.header, members=members)
        return pb.HashKVResponse(header=status.header, hash=7) if rpc is rpcs.HASH_KV else status


def facts_at(endpoints, routes):
    settings = DoctorSettings(hashes=True, has_network=False, sleep=lambda _: None)
    return gather(Network({url: cycle(members) for url, members in routes.items()}), endpoints, settings)


@pytest.mark.parametrize(
    ("endpoints", "routes", "examined"),
    [
        (list(OWN)[:1], OWN, OWN),
        (FORWARDED, FORWARDED, FORWARDED),
        ([PROXY], OWN | {PROXY: [1]}, [PROXY, *list(OWN)[1:]]),
        ([PROXY], OWN | {PROXY: [1, 2, 3]}, OWN),
        ([PROXY], OWN | {PROXY: [2, 2, 2, 2, 2, 1, 3]}, OWN),
        ([PROXY, *OWN], OWN | {PROXY: [1, 2, 3]}, OWN),
    ],
    ids=[
        "one member",
        "forwarded ports",
        "a TCP proxy",
        "round robin",
        "weights",
        "a balancer and all members",
    ],
)
def test_a_healthy_cluster_is_found_healthy_however_it_is_reached(endpoints, routes, examined):
    facts = facts_at(endpoints, routes)
    assert [member.url for member in facts.answering] == list(examined)
    assert judge(facts).is_healthy is Judgement.YES


def test_if_only_a_balancer_can_be_reached_the_report_names_it_as_the_cause():
    report = judge(facts_at([PROXY], {PROXY: [1] + [2, 3] * 10}))
    assert "bad-endpoint" not in [finding.name for finding in report.findings]
    assert "If that is a proxy" in str(report.unchecked)
