"""What members with --self-heal mend by themselves. The operator only waits."""

from dataclasses import dataclass

from miniraft.client import messages as pb
from miniraft.client import rpcs
from tests.lifecycle.actions.base import Action


class _Healed(Action):
    @staticmethod
    def weight(shape):
        return 8 if len(shape.voters) >= 3 else 0

    @classmethod
    def plan(cls, random, shape):
        return cls(random.choice(shape.voters))


def _members(operator, but):
    request = pb.MemberListRequest(linearizable=True)
    return operator.any_voter(but).call(rpcs.MEMBER_LIST, request).members


def _wait_for_new_voter(operator, member):
    def is_back():
        listed = _members(operator, member)
        return any(one.name == member.name and member.id != one.ID and not one.isLearner for one in listed)

    operator.request("healing", member, is_back)
    operator.wait_until_serving(member)


@dataclass
class LoseVolume(_Healed):
    name: str
    steps = ("start", "healing")

    def __str__(self):
        return f"wipe {self.name}, start it, let it heal"

    def run(self, operator):
        member = operator.cluster.members[self.name]
        with operator.traffic.avoiding(member):
            operator.cluster.stop([member])
            member.wipe()
            operator.start(member)
            _wait_for_new_voter(operator, member)


@dataclass
class RemoveWanted(_Healed):
    name: str
    steps = ("removal", "healing")

    def __str__(self):
        return f"remove {self.name}, which is wanted, let it join anew"

    def run(self, operator):
        member = operator.cluster.members[self.name]

        def is_removed():
            if all(member.id != one.ID for one in _members(operator, member)):
                return True
            return operator.any_voter(member).call(rpcs.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=member.id))

        with operator.traffic.avoiding(member):
            operator.request("removal", member, is_removed)
            _wait_for_new_voter(operator, member)
