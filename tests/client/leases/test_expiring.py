"""A `put(ttl=...)` that raises an error does not delete its key."""

import pytest

from miniraft import errors
from miniraft.client import EtcdError, PermissionDeniedError, rpcs
from miniraft.errors import Code
from tests.client.tap import BROKEN, fail, tapped


@pytest.mark.parametrize(
    "error",
    [
        errors.NoSpace,
        EtcdError(Code.RESOURCE_EXHAUSTED, "grpc: trying to send message larger than max"),
        EtcdError(Code.UNKNOWN, "an error that the client does not know"),
    ],
    ids=["quota", "large response", "unknown"],
)
@tapped
async def test_an_applied_put_keeps_its_key_despite_an_error(client, tap, error):
    tap.on_response[rpcs.PUT] = fail(error)
    with pytest.raises(EtcdError, match=error.message):
        await client.put("a", "1", ttl=600)
    assert await client.get("a")


@tapped
async def test_a_refused_retry_keeps_the_key_of_the_first_attempt(client, tap):
    tap.on_response[rpcs.PUT] = fail(BROKEN)
    tap.on_request[rpcs.PUT] = fail(errors.PermissionDenied, when=lambda _: len(tap.sent(rpcs.PUT)) > 1)
    with pytest.raises(PermissionDeniedError):
        await client.idempotent().put("a", "1", ttl=600)
    assert await client.get("a")
