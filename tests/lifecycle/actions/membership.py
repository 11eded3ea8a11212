"""Adding, promoting, moving, removing and replacing members."""

import signal
from dataclasses import dataclass

from miniraft.client import messages as pb
from miniraft.client import rpcs
from tests.lifecycle.actions.base import Action
from tests.lifecycle.cluster import initial_cluster

_MAX_MEMBERS = 5
_REMOVED = "(?i)removed"


def _change(operator, step, member, is_done, rpc, request):
    """Sends a change until the member list shows it: after a lost answer, the next attempt is refused."""

    def attempt():
        asked = operator.any_voter(but=member if len(operator.cluster.running_voters()) > 1 else None)
        listed = asked.call(rpcs.MEMBER_LIST, pb.MemberListRequest()).members
        if not is_done(listed):
            listed = asked.call(rpc, request).members
        return is_done(listed) and listed

    return operator.request(step, member, attempt)


def add(operator, member, as_learner):
    def find(listed):
        return next((entry for entry in listed if member.peer_url in entry.peerURLs), None)

    cluster, request = operator.cluster, pb.MemberAddRequest(peerURLs=[member.peer_url], isLearner=as_learner)
    listed = _change(operator, "addition", operator.any_voter(), find, rpcs.MEMBER_ADD, request)
    member.id, member.is_learner, member.excuse = find(listed).ID, as_learner, None
    if cluster.programs.is_etcd and len(cluster.running_voters()) > 1:
        # A new etcd exits if the first peer that it asks has not applied the addition yet.
        for other in cluster.running_voters():
            cluster.until(other.catch_up, f"{other.name} to apply the addition")
    cluster.members[member.name] = member
    member.flags = (
        f"--initial-cluster={initial_cluster(cluster.members.values())}",
        "--initial-cluster-state=existing",
    )
    operator.start(member)
    operator.wait_until_serving(member)


def remove(operator, member, returns=False):
    """Removes a member and wipes its disk. If it is running or `returns`, it must stop by itself."""

    def is_gone(listed):
        return all(member.id != entry.ID for entry in listed)

    cluster, member.excuse = operator.cluster, _REMOVED
    _change(operator, "removal", member, is_gone, rpcs.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=member.id))
    for other in cluster.running_voters():
        if other is not member:
            cluster.until(other.catch_up, f"{other.name} to apply the removal")
    if returns:
        member.start()
    cluster.until(lambda: not member.process, f"{member.name} to stop after its removal")
    del cluster.members[member.name]
    member.wipe()


@dataclass
class Add(Action):
    name: str
    as_learner: bool
    steps: tuple

    @staticmethod
    def weight(shape):
        return 0 if len(shape.members) == _MAX_MEMBERS else {1: 14, 2: 8}.get(len(shape.members), 2)

    @classmethod
    def plan(cls, random, shape):
        name, as_learner = shape.new_name(), not shape.learner and random.random() < 0.5
        # A second voter costs the majority until it runs. An etcd that restarts without one answers nobody,
        # so the operator could not find out whether the addition took place.
        steps = ("addition", "start") if as_learner or len(shape.voters) > 1 else ("start",)
        if as_learner:
            shape.learner = name
        else:
            shape.voters.append(name)
        return cls(name, as_learner, steps)

    def __str__(self):
        return f"add {self.name} as a {'learner' if self.as_learner else 'voter'}"

    def run(self, operator):
        add(operator, operator.cluster.machine(self.name), self.as_learner)


@dataclass
class Promote(Action):
    name: str
    steps = ("promotion",)

    @staticmethod
    def weight(shape):
        return 10 if shape.learner else 0

    @classmethod
    def plan(cls, random, shape):
        shape.voters, shape.learner = shape.members, None
        return cls(shape.voters[-1])

    def __str__(self):
        return f"promote {self.name}"

    def run(self, operator):
        member = operator.cluster.members[self.name]

        def votes(listed):
            return any(member.id == entry.ID and not entry.isLearner for entry in listed)

        _change(
            operator, "promotion", member, votes, rpcs.MEMBER_PROMOTE, pb.MemberPromoteRequest(ID=member.id)
        )
        member.is_learner = False


@dataclass
class Remove(Action):
    name: str
    state: str  # "running", "leading", "dead" or "down for a while"
    steps = ("removal",)

    @staticmethod
    def weight(shape):
        return {1: 0, 2: 1, 3: 2}.get(len(shape.members), 6)

    @classmethod
    def plan(cls, random, shape):
        action = cls(*cls._choose(random, shape))
        if action.name == shape.learner:
            shape.learner = None
        else:
            shape.voters.remove(action.name)
        return action

    @staticmethod
    def _choose(random, shape):
        name = random.choice(shape.members) if len(shape.voters) > 1 else shape.learner
        states = ["running"]
        if name in shape.voters:
            states.append("leading")
        if shape.can_spare(name):
            states += ["dead", "down for a while"]
        return name, random.choice(states)

    def __str__(self):
        return f"remove {self.name} while it is {self.state}"

    def run(self, operator):
        member = operator.cluster.members[self.name]
        if self.state == "leading":
            operator.make_leader(member)
        elif self.state != "running":
            operator.cluster.stop([member])
        remove(operator, member, returns=self.state == "down for a while")


class Replace(Remove):
    """The new member has the name and the addresses of the old one."""

    steps = ("removal", "start")

    @staticmethod
    def weight(shape):
        return 3 if len(shape.members) > 1 else 0

    @classmethod
    def plan(cls, random, shape):
        return cls(*cls._choose(random, shape))

    def __str__(self):
        return f"replace {self.name} while it is {self.state}"

    def run(self, operator):
        member = operator.cluster.members[self.name]
        super().run(operator)
        add(operator, member, member.is_learner)


@dataclass
class MoveLeader(Action):
    name: str
    steps = ("transfer",)

    @staticmethod
    def weight(shape):
        return 2 if len(shape.voters) > 1 else 0

    @classmethod
    def plan(cls, random, shape):
        return cls(random.choice(shape.voters))

    def __str__(self):
        return f"move the leadership to {self.name}"

    def run(self, operator):
        operator.make_leader(operator.cluster.members[self.name])


def _update(operator, member, url):
    def has_moved(listed):
        return any(url in entry.peerURLs for entry in listed)

    request = pb.MemberUpdateRequest(ID=member.id, peerURLs=[url])
    _change(operator, "update", member, has_moved, rpcs.MEMBER_UPDATE, request)


@dataclass
class MovePeerUrl(Action):
    name: str
    when: str  # the cluster is told: "before its stop", "before its start" or "after its start"
    why_etcd_fails: str | None = None
    steps = ("update", "start")

    @staticmethod
    def weight(shape):
        return 3

    @classmethod
    def plan(cls, random, shape):
        name = random.choice(shape.members)
        times = ["before its stop"]
        if shape.can_spare(name):
            times += ["before its start", "after its start"]
        bug = "it lists an updated learner as a voter (etcd issue 21694)" if name == shape.learner else None
        return cls(name, random.choice(times), bug)

    def __str__(self):
        return f"move {self.name} to a new peer URL, update the member list {self.when}"

    def run(self, operator):
        member, url = operator.cluster.members[self.name], operator.cluster.new_url()
        if self.when == "before its stop":
            _update(operator, member, url)
        operator.cluster.stop([member], signal.SIGTERM)
        if self.when == "before its start":
            _update(operator, member, url)
        member.flags = tuple(flag.replace(member.peer_url, url) for flag in member.flags)
        member.peer_url = url
        operator.start(member)
        if self.when == "after its start":
            _update(operator, member, url)


@dataclass
class MoveAll(Action):
    """The members find each other through --initial-cluster."""

    steps = ("update", "start")
    why_etcd_fails = "its members would not find each other"

    @staticmethod
    def weight(shape):
        return 1

    @classmethod
    def plan(cls, random, shape):
        return cls()

    def __str__(self):
        return "stop all, start them at new peer URLs, update the member list"

    def run(self, operator):
        members = operator.cluster.running()
        operator.cluster.stop(members, signal.SIGTERM)
        for member in members:
            member.peer_url = operator.cluster.new_url()
        for member in members:
            others = [flag for flag in member.flags if not flag.startswith("--initial-cluster=")]
            member.flags = (f"--initial-cluster={initial_cluster(members)}", *others)
            operator.start(member)
        for member in members:
            _update(operator, member, member.peer_url)
