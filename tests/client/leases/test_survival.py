"""Leases and locks among slow, paused and refusing members: a seeded sweep in virtual time."""

import asyncio
import os
import random
from typing import NamedTuple

import pytest

from tests.client.faulty_members import BALANCER, FAULTS, FaultyMembers
from tests.client.tap import now, tapped

SEEDS = int(os.environ.get("MINIRAFT_SURVIVAL_SEEDS", "6"))
TTLS_WATCHED = 2.5


class Situation(NamedTuple):
    size: int
    faulty: int
    answers_per_ttl: float  # of the other members
    outdates_token: bool = False
    is_balanced: bool = False


SITUATIONS = {
    "all are slow": Situation(3, 0, 3),
    "a minority fails": Situation(5, 2, 3),
    "one of three answers": Situation(3, 2, 4),
    "one of five answers": Situation(5, 4, 4),
    "the token is refused late": Situation(1, 0, 5, outdates_token=True),
    "a minority fails and the token is refused": Situation(3, 1, 8, outdates_token=True),
    "one answers and refuses the token": Situation(5, 4, 12, outdates_token=True),
    "one fails behind a balancer": Situation(3, 1, 12, is_balanced=True),
    "all fail": Situation(3, 3, 4),
}


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(SEEDS))
@pytest.mark.parametrize("name", SITUATIONS)
@tapped
async def test_it_is_lost_only_if_no_member_answers_and_never_late(operator, name, seed):
    situation, chance = SITUATIONS[name], random.Random(f"{name} {seed}")
    ttl = chance.choice((6, 10, 15))
    network = FaultyMembers(operator, situation.size)
    members = list(network.members.values())
    if not situation.is_balanced:  # or the client would mostly be connected to a healthy one
        chance.shuffle(members)
    common_seconds = chance.choice((0, chance.uniform(0.2, ttl)))

    def some_time(action, *arguments):
        asyncio.get_running_loop().call_later(common_seconds or chance.uniform(0.2, ttl), action, *arguments)

    async with network.client([BALANCER] if situation.is_balanced else [*network.members]) as client:
        held = await (client.lock("L", ttl=ttl) if seed % 2 else client.lease(ttl)).__aenter__()
        for number, member in enumerate(members):
            if number < situation.faulty:
                some_time(member.suffer, chance.choice(FAULTS) if number else FAULTS[seed % len(FAULTS)])
            else:
                some_time(setattr, member, "delay_seconds", ttl / situation.answers_per_ttl)
        if situation.outdates_token:
            some_time(setattr, network, "token", "second")

        is_lost = await held.wait_lost(TTLS_WATCHED * ttl)
        assert is_lost == (situation.faulty == situation.size), held.trouble
        assert now() <= network.renewed_at + ttl + 0.001, "the cluster may have let the lease expire"
        assert sum(len(tap.requests) for tap in network.taps) <= 100 * TTLS_WATCHED
        assert network.reconnections <= 20 * TTLS_WATCHED
        assert network.most_open <= 24
