"""What is logged about a link that cannot connect."""

import pytest

from miniraft.member.membership.member_list import MemberInfo
from miniraft.server.peers.link_reporter import LinkReporter, Outcome
from miniraft.server.tls.context import TlsOptions
from tests.support.waiting import run_with_timeout

pytestmark = pytest.mark.real_time

URL = "http://127.0.0.1:1"  # never called: only the diagnosis of an https URL connects


def reason_after(*failures):
    reporter = LinkReporter(lambda: MemberInfo(2, "m2", (URL,), (), False), None, TlsOptions())

    async def scenario():
        for failure in failures:
            await reporter.ended(Outcome(URL, failure))

    run_with_timeout(scenario())
    return reporter.reason


def test_a_peer_that_starts_late_and_then_closes_the_connection_is_diagnosed_at_once():
    assert "closed the connection immediately" in reason_after(
        ConnectionRefusedError(), ConnectionResetError()
    )


def test_failures_that_alternate_are_not_diagnosed_each_time():
    refused, reset = ConnectionRefusedError(), ConnectionResetError()
    assert "closed the connection immediately" in reason_after(refused, reset, refused)
