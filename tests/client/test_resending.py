"""Which transactions `client.call` sends again, and the time that it reports to `before_retry`."""

import asyncio

import pytest

from miniraft.client import OutcomeUnknownError
from miniraft.client import messages as pb
from miniraft.client.rpcs import RANGE, TXN
from tests.client.tap import BROKEN, fail, once, tapped

READ = {"request_range": {"key": b"a"}}
WRITES = [
    {"request_put": {"key": b"a"}},
    {"request_delete_range": {"key": b"a"}},
    {"request_txn": {"success": [{"request_put": {"key": b"a"}}]}},
]


@pytest.mark.parametrize("branch", ["success", "failure"])
@tapped
async def test_a_transaction_is_sent_again_only_if_it_just_reads(client, tap, branch):
    tap.on_response[TXN] = once(fail(BROKEN))
    await client.call(TXN, pb.TxnRequest(**{branch: [READ]}))
    assert len(tap.sent(TXN)) == 2
    for write in WRITES:
        tap.on_response[TXN] = once(fail(BROKEN))
        with pytest.raises(OutcomeUnknownError):
            await client.call(TXN, pb.TxnRequest(**{branch: [READ, write]}))


@tapped
async def test_the_time_of_a_request_includes_its_first_attempt(client, tap):
    async def fail_late(request):
        await asyncio.sleep(3)
        await fail(BROKEN)(request)

    attempts = []
    tap.on_request[RANGE] = once(fail_late)
    await client._with(before_retry=attempts.append).get("a")
    assert [round(attempt.elapsed_seconds) for attempt in attempts] == [3]
