"""What members with --self-heal repair by themselves. The operator waits, or does what their log says."""

from dataclasses import dataclass

from miniraft.client import messages as pb
from miniraft.client import rpcs
from tests.lifecycle.actions.base import Action
from tests.lifecycle.cluster import initial_cluster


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


def _is_undesired_by_some(operator, member):
    return any(member.peer_url not in " ".join(other.flags) for other in operator.cluster.members.values())


def _asks_to_be_added(member):
    last_wait = member.process.output().rpartition("self-heal waits")[2] if member.process else ""
    return f"etcdctl-py member add {member.name}" in last_wait


def _wait_for_new_voter(operator, member):
    def is_back():
        listed = _members(operator, member)
        is_listed = any(member.peer_url in entry.peerURLs for entry in listed)
        # If the leader's flags lack the member, and that leader has not removed it itself
        if not is_listed and _is_undesired_by_some(operator, member) and _asks_to_be_added(member):
            request = pb.MemberAddRequest(peerURLs=[member.peer_url])
            operator.any_voter(member).call(rpcs.MEMBER_ADD, request)
        return any(
            entry.name == member.name and member.id != entry.ID and not entry.isLearner for entry in listed
        )

    operator.request("healing", member, is_back)
    operator.wait_until_serving(member)


@dataclass
class OutdateFlags(Action):
    """Gives the members the flags that they would have if the cluster had grown from one by `member add`."""

    @staticmethod
    def weight(shape):
        return 0 if shape.has_outdated_flags else 15

    @classmethod
    def plan(cls, _random, shape):
        shape.has_outdated_flags = True
        return cls()

    def __str__(self):
        return "restart all with flags that list only the members before them"

    def run(self, operator):
        members = list(operator.cluster.members.values())
        operator.cluster.stop(members)
        for count, member in enumerate(members, 1):
            state = "new" if count == 1 else "existing"
            member.flags = (
                f"--initial-cluster={initial_cluster(members[:count])}",
                f"--initial-cluster-state={state}",
            )
            member.start()
        for member in members:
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
class RemoveDesired(_Healed):
    name: str
    steps = ("removal", "healing")

    def __str__(self):
        return f"remove {self.name}, which is desired, let it join anew"

    def run(self, operator):
        member = operator.cluster.members[self.name]

        def is_removed():
            if all(member.id != entry.ID for entry in _members(operator, member)):
                return True
            return operator.any_voter(member).call(rpcs.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=member.id))

        with operator.traffic.avoiding(member):
            operator.request("removal", member, is_removed)
            _wait_for_new_voter(operator, member)
