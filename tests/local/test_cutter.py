"""The order in which members are told of a partition, and what becomes of one that cannot be told."""

import pytest

from miniraft.client.runtime.threads import Threads
from miniraft.client.transport.interfaces import RpcFailure
from miniraft.errors import Code
from miniraft.local.partitions import Cutter, between
from miniraft.local.state import ClusterError

NAMES = ("a", "b", "c")
NOTHING, WITHOUT_A, WITHOUT_C = frozenset(), between([["a"]], NAMES), between([["c"]], NAMES)
run = Threads().run


class Members:
    """`paths` has, after each member was told, the pairs that could talk."""

    def __init__(self):
        self.cuts = {name: set() for name in NAMES}
        self.failures = {}
        self.paths = []
        self.cutter = Cutter(self.tell)

    async def tell(self, cuts):
        for name in cuts.keys() - self.failures.keys():
            self.cuts[name] = cuts[name]
            pairs = ("ab", "ac", "bc")
            self.paths.append({x + y for x, y in pairs if y not in self.cuts[x] and x not in self.cuts[y]})
        return {name: RpcFailure(code, "no") for name, code in self.failures.items() if name in cuts}


def test_between_two_partitions_nobody_is_a_bridge():
    members = Members()
    run(members.cutter.cut(WITHOUT_A, NOTHING, NAMES, ()))
    members.paths.clear()
    run(members.cutter.cut(WITHOUT_C, WITHOUT_A, NAMES, ()))
    assert set() in members.paths
    assert (max(map(len, members.paths)), members.paths[-1]) == (1, {"ab"})


def test_a_member_that_is_away_or_silent_is_told_when_it_is_back():
    members = Members()
    members.failures = {"b": Code.UNAVAILABLE}
    assert run(members.cutter.cut(WITHOUT_A, NOTHING, ("a", "b"), ("c",))) == {"a"}
    with pytest.raises(RpcFailure):
        run(members.cutter.catch_up("b", WITHOUT_A))
    members.failures = {}
    assert [run(members.cutter.catch_up(name, WITHOUT_A)) for name in "abcb"] == [False, True, True, False]
    assert members.cuts == {"a": {"b", "c"}, "b": {"a"}, "c": {"a"}}


@pytest.mark.parametrize(
    ("failures", "stays"),
    [({"b": Code.PERMISSION_DENIED}, True), ({"a": Code.UNAVAILABLE, "b": Code.UNAVAILABLE}, False)],
)
def test_a_change_that_cannot_hold_is_taken_back(failures, stays):
    members = Members()
    members.failures = failures
    with pytest.raises(ClusterError, match="taken back"):
        run(members.cutter.cut(WITHOUT_A, NOTHING, NAMES, (), stays=stays))
    assert not any(members.cuts.values())
