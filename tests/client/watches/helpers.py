"""Writes, refusals and idle time for watches on virtual members."""

import pytest

from miniraft.client import messages as pb
from tests.client.tap import (
    now,
)
from tests.client.virtual import ADDRESSES

DENIED = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"


def refuse(reason, watch_id=-1):
    async def hook(_):
        return pb.WatchResponse(created=True, canceled=True, cancel_reason=reason, watch_id=watch_id)

    return hook


async def idle(watch, seconds):
    began = now()
    with pytest.raises(TimeoutError):
        await watch.next(seconds)
    assert now() - began <= seconds + 1


def write(cluster, *keys):
    """One revision for each key; `-key` deletes it. All members apply them."""
    for name in keys:
        cluster.write(name.lstrip("-"))
        cluster.history[-1][0].type = "DELETE" if name.startswith("-") else "PUT"
    cluster.applied = dict.fromkeys(ADDRESSES, cluster.revision)
