"""A leader accepts only one learner, and another pod waits for its turn."""

import asyncio
from types import SimpleNamespace

import pytest

from miniraft.common.tasks import InlineFuture
from miniraft.member.healing.decisions import Sighting, pods
from miniraft.member.healing.healer import Healer
from miniraft.member.membership.member_list import MemberInfo
from miniraft.pb.log_pb2 import ConfigChange

DESIRED = pods("db", ("db-0", ("https://db-0.db:2380",)), 3)
LEADER = MemberInfo(10, "db-0", DESIRED.members["db-0"], (), False, 1 << 63)
LEARNER = MemberInfo(11, "db-1", DESIRED.members["db-1"], (), True, 0)


def resolved(value):
    future = InlineFuture()
    future.resolve(value)
    return future


@pytest.mark.real_time
@pytest.mark.parametrize(("is_connected", "removed"), [(True, []), (False, [LEARNER.id])])
def test_a_learner_keeps_its_place_while_it_receives_its_data(is_connected, removed):
    changes = []
    around = SimpleNamespace(
        now_ms=lambda: 0,
        log=lambda *_, **__: None,
        read_desired=lambda: resolved(DESIRED),
        look_at=lambda name, _: resolved(Sighting(is_empty=True) if name == "db-2" else None),
    )
    member = SimpleNamespace(
        member_id=LEADER.id,
        cluster=SimpleNamespace(members=lambda: (LEADER, LEARNER)),
        raft=SimpleNamespace(progress=lambda: [SimpleNamespace(member_id=LEARNER.id, match=0)], barriers=()),
        config=SimpleNamespace(max_learners=1),
    )
    service = SimpleNamespace(
        leads=True,
        member=member,
        host=SimpleNamespace(connected_since_ms=lambda _: 0 if is_connected else None),
        changes=SimpleNamespace(make_planned=lambda change: resolved(changes.append(change))),
    )
    healer = Healer("db-0", around)
    asyncio.run(healer._lead(service, committed=50))
    assert changes == [], "one that has just been added may still be starting"
    around.now_ms = lambda: 30_000
    asyncio.run(healer._lead(service, committed=50))
    assert changes == [ConfigChange(kind=ConfigChange.REMOVE, member_id=member_id) for member_id in removed]
