"""A member with a corrupt log is told of a replacement only if others can have a quorum without it."""

import pytest

from miniraft.server.server import StartError
from tests.support.damage import damage_value
from tests.support.servers import TestCluster, put
from tests.support.waiting import run_with_timeout


def lose_end(path, value):
    path.write_bytes(path.read_bytes().partition(value)[0])


@pytest.mark.real_time
@pytest.mark.parametrize("damage", [damage_value, lose_end])
@pytest.mark.parametrize("count", [1, 3])
def test_a_sole_member_is_told_only_of_rescue(tmp_path, count, damage):
    async def scenario():
        async with TestCluster(tmp_path, count, unsafe_no_fsync=True) as cluster:
            await put(cluster.servers["m1"], "key", "to be damaged")
            await cluster.stop("m1")
            (segment,) = tmp_path.glob("m1/member/wal/*.wal")
            damage(segment, b"to be damaged")
            with pytest.raises(
                StartError, match="miniraft rescue" if count == 1 else "member remove"
            ) as caught:
                await cluster.start("m1")
        assert ("replace this member" in str(caught.value)) == (count > 1)

    run_with_timeout(scenario())
