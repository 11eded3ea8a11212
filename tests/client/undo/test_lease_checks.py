"""How a revert finds out which leases have ended, on a real member in virtual time."""

import asyncio
import itertools

import pytest

from miniraft import errors
from miniraft.client import PermissionDeniedError, prefix, put
from miniraft.client.rpcs import LEASE_TIME_TO_LIVE
from tests.client.tap import background_tasks, delay, fail, pending, tapped

COUNT = 128


async def delete_keys_with_leases(operator):
    """Returns the revision before the deletion, and the keys whose leases have ended since."""
    leases = {b"k/%03d" % n: int(await operator.leases.grant(1000)) for n in range(COUNT)}
    past = await operator.transaction(then=[put(key, "", lease=lease) for key, lease in leases.items()])
    await operator.delete(prefix("k/"))
    expired = list(leases)[::9]
    for key in expired:
        await operator.leases.revoke(leases[key])
    return past.revision, expired


@tapped
async def test_a_plan_without_work_reports_no_total_of_zero(client, tap, operator):
    now, totals = (await operator.put("k/a", "1")).revision, []
    await client.plan_revert(prefix("k/"), now, progress=lambda _, total: totals.append(total))
    assert 0 not in totals


@tapped
async def test_eight_leases_are_checked_at_a_time_and_count_as_progress(client, tap, operator):
    async def note_concurrency(request):
        waiting.add(request.ID)
        concurrency.append(len(waiting))
        await asyncio.sleep(0.1)
        waiting.remove(request.ID)

    def note_progress(done, total):
        reports.append((len(concurrency), done / total))

    past, expired = await delete_keys_with_leases(operator)
    waiting, concurrency, reports = set(), [], []
    tap.on_request[LEASE_TIME_TO_LIVE] = note_concurrency
    plan = await client.plan_revert(prefix("k/"), past, progress=note_progress)
    assert (sorted(plan.expired), len(plan.steps)) == (expired, COUNT - len(expired))
    assert (len(concurrency), max(concurrency)) == (COUNT, 8)
    assert not background_tasks()
    requests, shares = zip(*reports, strict=True)
    assert max(later - earlier for earlier, later in itertools.pairwise(requests)) <= 16
    assert list(shares) == sorted(shares)
    assert shares.index(1) == len(shares) - 1, "only the last report says that it is complete"


@tapped
async def test_progress_ends_complete_without_leases(client, operator):
    past = (await operator.put("k", "1")).revision
    await operator.delete("k")
    reports = []
    await client.plan_revert("k", past, progress=lambda *report: reports.append(report))
    assert reports[-1] == (1, 1)


@tapped
async def test_the_lease_of_a_helper_that_fails_is_still_checked(client, tap, operator):
    past, expired = await delete_keys_with_leases(operator)
    tap.on_request[LEASE_TIME_TO_LIVE] = fail(
        errors.PermissionDenied, when=lambda _: asyncio.current_task() in background_tasks()
    )
    assert sorted((await client.plan_revert(prefix("k/"), past)).expired) == expired


@tapped
async def test_a_refusal_ends_the_plan(client, tap, operator):
    past, _ = await delete_keys_with_leases(operator)
    tap.on_request[LEASE_TIME_TO_LIVE] = fail(errors.PermissionDenied)
    with pytest.raises(PermissionDeniedError):
        await client.plan_revert(prefix("k/"), past)
    await asyncio.sleep(1)
    assert len(tap.sent(LEASE_TIME_TO_LIVE)) <= 8


@tapped
async def test_a_cancelled_plan_sends_no_more_requests(client, tap, operator):
    past, _ = await delete_keys_with_leases(operator)
    tap.on_request[LEASE_TIME_TO_LIVE] = delay(2)
    planning = await pending(client.plan_revert(prefix("k/"), past))
    planning.cancel()
    await asyncio.sleep(10)
    assert (len(tap.sent(LEASE_TIME_TO_LIVE)), background_tasks()) == (8, [])


@tapped
async def test_a_key_without_a_lease_is_restored_although_another_lease_ends_after_the_plan(client, operator):
    lease = await operator.leases.grant(1000)
    past = await operator.transaction(then=[put("k/leased", "1", lease=lease), put("k/plain", "1")])
    await operator.delete(prefix("k/"))
    plan = await client.plan_revert(prefix("k/"), past.revision)
    await operator.leases.revoke(lease)
    assert (await plan.apply()).expired == (b"k/leased",)
    assert [pair.key for pair in await operator.get_range(prefix("k/"))] == [b"k/plain"]
