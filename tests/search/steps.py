"""The state of a cluster, and the steps that lead on from it.

A step is an action of one member, and then waves of messages within a group: the first wave is what the
action has sent, the next what that has caused. All other messages are lost, unless the scenario keeps them,
to arrive at any later time and any number of times. In words, for members a, b, c:

    b times out; 2 waves in ab      b asks a for a pre-vote, and gets its reply
    a takes a write; all in ac      until no message between a and c is left
    c crashes                       no message arrives
"""

import re
from functools import cache
from itertools import combinations
from typing import NamedTuple

from miniraft.raft.log import commit_at_start
from miniraft.raft.message import Heartbeat
from miniraft.raft.quorum import majority
from miniraft.raft.state import ConfigChangeKind, ConfigState
from tests.search import progress
from tests.search.history import History, Violation
from tests.search.member import NAMES, Member, names_of
from tests.search.numbering import Numbering

_REQUESTS = ("write", "read", "report", "change")
_MAX_WAVES = 40


class State(NamedTuple):
    members: tuple  # their numbered states, by member id; the first is unused
    history: int
    kept: frozenset = frozenset()  # the numbers of messages that may still arrive


def ids_of(names):
    return tuple(map(NAMES.index, names))


class SearchedCluster:
    def __init__(self, scenario):
        self.scenario, self.numbering = scenario, Numbering()
        self.views, self.messages = self.numbering.views, self.numbering.messages
        config = ConfigState(ids_of(scenario.voters), ids_of(scenario.learners))
        self.ids = tuple(sorted(config.members + ids_of(scenario.joining)))
        self.histories, self._history_numbers = [], {}
        self._follow = cache(self._follow)
        self._is_in_scenario = cache(lambda words: re.search(scenario.actions, words) is not None)
        self.elections = {}  # see `progress.py`
        members = [
            self.numbering.state_of(Member(member_id, config, **scenario.settings)) for member_id in self.ids
        ]
        self.first = State((0, *members), self._number_of(History(((1, config),))))

    def _number_of(self, history):
        number = self._history_numbers.setdefault(history, len(self.histories))
        if number == len(self.histories):
            self.histories.append(history)
        return number

    def _follow(self, number, facts):
        history = self.histories[number]
        for name, *arguments in facts:
            history = getattr(history, name)(*arguments)
        return self._number_of(history)

    def note(self, state, *fact):
        return state._replace(history=self._follow(state.history, (fact,)))

    def happen(self, state, member_id, *event):
        """Returns the state after an event of one member, and the messages that it has sent."""
        members, history, kept = state
        after, sent, facts = self.numbering.after(members[member_id], *event)
        if facts:
            history = self._follow(history, facts)
        if sent and self.scenario.keeps:
            kept = kept.union(
                number for number in sent if isinstance(self.messages[number][0], self.scenario.keeps)
            )
        return State((*members[:member_id], after, *members[member_id + 1 :]), history, kept), sent

    def wave(self, state, sent, group):
        """Delivers the messages within a group. Members introduce themselves before any message."""
        caused = ()
        for number in sent:
            message = self.messages[number][0]
            ends = (message.sender, message.receiver)
            if message.sender in group and message.receiver in group:
                for one, other in (ends, ends[::-1]):
                    if self.numbering.is_told(state.members[one], state.members[other]):
                        introduction = self.views[state.members[other]].introduction
                        state, _ = self.happen(state, one, "meet", introduction)
                state, more = self.happen(state, message.receiver, "receive", number)
                caused += more
        return state, caused

    def waves(self, state, sent, group, *, may_overtake=False):
        """Yields the state after each wave, until none is left."""
        for _ in range(_MAX_WAVES):
            if may_overtake:
                sent = self._in_time(sent)
            if not sent:
                return
            state, sent = self.wave(state, sent, group)
            yield state
        raise Violation("the members never stop sending")

    def _in_time(self, sent):
        """Returns the messages that the next wave delivers."""
        if not self.scenario.is_overtaken:
            return sent
        return [number for number in sent if not isinstance(self.messages[number][0], self.scenario.keeps)]

    # Actions ------------------------------------------------------------------------------------
    def actions(self, state, *, is_in_scenario=True):
        """Yields words, member id and event of each action.

        With `is_in_scenario`, only those that the scenario allows and that keep to the manual's limits.
        """
        history = self.histories[state.history]
        for own in self.ids:
            for words, *event in self._actions_of(state, own, history, is_in_scenario):
                if not is_in_scenario or self._is_in_scenario(f"{NAMES[own]} {words}"):
                    yield f"{NAMES[own]} {words}", own, event
        for number in sorted(state.kept):
            message = self.messages[number][0]
            yield self._describe(number), message.receiver, ("late", number)

    def _describe(self, number):
        message = self.messages[number][0]
        return f"{NAMES[message.receiver]} receives {message}"

    def _actions_of(self, state, own, history, is_in_scenario):
        view = self.views[state.members[own]]
        if not view.leads:
            yield "times out", "time_out"
        if view.leader not in (0, own):
            yield "sees a disconnect", "lose_leader"
            yield "waits in vain", "miss_leader"
        yield "sends heartbeats" if view.leads else "retries", "tick"
        yield "crashes", "start"
        yield "syncs" if view.is_stalled else "stops syncing", "stall", not view.is_stalled
        yield "compacts its log", "compact"
        yield "is copied", "copy"
        if own in dict(history.copies):
            yield from self._rollbacks(state, own, history, is_in_scenario)
        for other in self.ids if not is_in_scenario else ():
            yield f"meets {NAMES[other]}", "meet", self.views[state.members[other]].introduction
        may_ask = history.requests < self.scenario.max_requests and (
            view.leads or self.scenario.has_forwarding
        )
        if not view.leader or (is_in_scenario and not may_ask):
            return
        yield from (("takes a write", "write"), ("takes a read", "read"), ("reports", "report"))
        for other in ids_of(self.scenario.joining):
            yield f"adds the voter {NAMES[other]}", "change", ConfigChangeKind.ADD_VOTER, other
            yield f"adds the learner {NAMES[other]}", "change", ConfigChangeKind.ADD_LEARNER, other
        for other in self.ids:
            yield f"removes {NAMES[other]}", "change", ConfigChangeKind.REMOVE, other
            if other not in view.voters:
                yield f"promotes {NAMES[other]}", "change", ConfigChangeKind.PROMOTE, other
            elif view.leads and other != own:
                yield f"hands over to {NAMES[other]}", "hand_over", other

    def _rollbacks(self, state, own, history, is_in_scenario):
        """Yields the rollbacks of a member: only of a minority, and detectable in a way the manual names."""
        disk, forgetful = dict(history.copies)[own], history.forgetful | {own}
        views = {member_id: self.views[state.members[member_id]] for member_id in self.ids}
        choices = progress.voters_in_force(self, state, since=0)
        if is_in_scenario and any(
            len(forgetful.intersection(voters)) >= majority(len(voters)) for voters in choices
        ):
            return
        committed = commit_at_start(disk.hard_state.commit, disk.keyspace.position.index, disk.entries)
        records = [views[other].introduction.record_of(own) for other in self.ids if other != own]
        if not is_in_scenario or all(record and record.held_index > committed for record in records):
            yield "is rolled back", "roll_back", 0
        held = {(entry.index, entry.term) for entry in disk.entries}
        for leader, view in views.items():
            index, term = view.acknowledged.get(own, (0, 0))
            is_missing = index > disk.snapshot.index and term and (index, term) not in held
            if is_missing and view.term >= disk.hard_state.term:
                yield f"is rolled back, and hears {NAMES[leader]}", "roll_back", leader

    def act(self, state, own, event):
        """Returns the state after an action, and the messages sent."""
        name, *arguments = event
        history = self.histories[state.history]
        if name == "late":
            return self.wave(state, arguments, self.ids)
        if name == "copy":
            return self.note(state, "copied", own, self.views[state.members[own]].disk), ()
        if name == "roll_back":
            state = self.note(state, "rolled_back", own)
            state, sent = self.happen(state, own, "start", dict(history.copies)[own])
            if leader := arguments[0]:
                state, sent = self.happen(state, leader, "tick")
                heartbeats = [number for number in sent if isinstance(self.messages[number][0], Heartbeat)]
                return self.wave(state, heartbeats, (own, leader))
            return state, sent
        if name in _REQUESTS:
            state = self.note(state, "requested", name == "read")
            arguments.insert(0, history.requests + 1)
        return self.happen(state, own, name, *arguments)

    # Steps --------------------------------------------------------------------------------------
    def steps(self, state):
        """Yields each step as (words, group, number of waves), with the next state or a Violation."""
        for words, own, event in self.actions(state):
            step = (words, (), 0)
            try:
                begun, sent = self.act(state, own, event)
                yield step, progress.note_answers(self, begun)
                for group in _groups(self.ids, own) if sent and self.scenario.has_waves else ():
                    step = (words, group, 1)
                    for after in self.waves(begun, sent, group, may_overtake=True):
                        yield step, progress.note_answers(self, after)
                        step = (words, group, step[2] + 1)
            except Violation as violation:
                yield step, violation

    def replay(self, lines):
        """Returns the state after these steps, in words. Raises Violation."""
        state = self.first
        for position, line in enumerate(lines):
            words, waves, group = re.fullmatch(r"(.*?)(?:; (\d+|all)(?: waves?)? in (\w+))?", line).groups()
            possible = {words: action for words, *action in self.actions(state, is_in_scenario=False)}
            if words not in possible:
                raise ValueError(f"{line!r} is not possible here, only {[*possible]}")
            state, sent = self.act(state, *possible[words])
            for _ in range(_MAX_WAVES if waves == "all" else int(waves or 0)):
                if position >= len(self.scenario.beginning):
                    sent = self._in_time(sent)
                state, sent = self.wave(state, sent, ids_of(group))
            state = progress.note_answers(self, state)
        return state


def in_words(step):
    words, group, waves = step
    return f"{words}; {waves} wave{'s' * (waves > 1)} in {names_of(group)}" if waves else words


@cache
def _groups(ids, own):
    return [group for size in range(2, len(ids) + 1) for group in combinations(ids, size) if own in group]
