"""Every majority that the manual names elects a leader by itself, from any state."""

from functools import cache
from itertools import combinations
from types import SimpleNamespace

from miniraft.common.tasks import InlineTask
from miniraft.member.membership import confirmation
from miniraft.member.membership.member_list import MemberInfo
from miniraft.pb.peer_pb2 import SpaceAnswer
from miniraft.raft.quorum import majority
from tests.search.history import Violation
from tests.search.member import names_of
from tests.support.memory_service import resolved

_ROUNDS = 3  # in each, every member times out once


def note_answers(cluster, state):
    """Notes the last change as answered if a member that has applied it would tell its client so."""
    history = cluster.histories[state.history]
    last = len(history.configs) - 1
    if history.answered_changes < last:
        applied = tuple(
            (member_id, cluster.views[state.members[member_id]].applied) for member_id in cluster.ids
        )
        if is_answered(*history.configs[-2:], applied):
            return cluster.note(state, "answered", last)
    return state


@cache
def is_answered(before, after, applied):
    index, config = after
    lists = [
        [MemberInfo(member_id, "", (), (), member_id in known.learners) for member_id in known.members]
        for known in (before[1], config)
    ]
    if config.voters == before[1].voters:
        return False  # that says nothing about the change before it
    return any(
        not confirmation.needs_confirmation(*lists, own) or _is_confirmed(own, index, config, dict(applied))
        for own, own_index in applied
        if own_index >= index and own in config.members
    )


def _is_confirmed(own, index, config, applied):
    raft, errors = SimpleNamespace(applied=index, config=config), []
    member = SimpleNamespace(member_id=own, raft=raft, requests=SimpleNamespace(timeout_ms=2))
    host = SimpleNamespace(
        now_ms=iter(range(3)).__next__,
        sleep=resolved,
        call_peer=lambda peer, *_: resolved(SpaceAnswer(applied_index=applied[peer]).SerializeToString()),
    )
    InlineTask(confirmation.confirm_change(member, host), lambda _, error: errors.append(error))
    return errors == [None]


def voters_in_force(cluster, state, since):
    """Returns the voters of the memberships from position `since` on, and of those that a log may bring."""
    configs = [config for _, config in cluster.histories[state.history].configs[since:]]
    changes = [
        change for member_id in cluster.ids for change in cluster.views[state.members[member_id]].changes
    ]
    return frozenset(
        config.voters for config in (*configs, *(configs[-1].changed(*change) for change in changes))
    )


@cache
def _bare_majorities(whole, choices):
    found = []
    for size in range(1, len(whole) + 1):
        for group in map(set, combinations(whole, size)):
            is_enough = all(len(group.intersection(voters)) >= majority(len(voters)) for voters in choices)
            if is_enough and not any(group.issuperset(smaller) for smaller in found):
                found.append(tuple(sorted(group)))
    return found


def check(cluster, state):
    """Raises Violation if a bare majority elects no leader, or stale members do not recover among all."""
    history = cluster.histories[state.history]
    choices = voters_in_force(cluster, state, history.answered_changes)
    whole = tuple(member_id for member_id in cluster.ids if member_id not in history.forgetful)
    groups = _bare_majorities(whole, choices)
    is_settled = _is_settled(cluster, state)
    if history.forgetful and (groups or (is_settled and min(map(len, choices)) > 1)):
        groups = [*groups, history.configs[-1][1].members if is_settled else cluster.ids]
    for group in groups:
        key = tuple(state.members[member_id] for member_id in group)
        key += (_disturbances(cluster, state, group),)
        if key not in cluster.elections:
            cluster.elections[key] = _elects(cluster, state, group)
        if not cluster.elections[key]:
            names = names_of(group)
            raise Violation(f"no progress: {names} elect no leader that all of them follow with a vote")


def _is_settled(cluster, state):
    """Whether no change is pending, and one of the current members still knows of the last one.

    After a rollback, a removal may be left only on the removed member: see reliability.md.
    """
    views = {member_id: cluster.views[state.members[member_id]] for member_id in cluster.ids}
    index, config = cluster.histories[state.history].configs[-1]
    is_known = any(views[member_id].applied >= index for member_id in config.members)
    return is_known and not any(view.changes for view in views.values())


def _disturbances(cluster, state, group):
    """Returns the messages with which members that can send, but not receive, keep disturbing a group."""
    kept = sorted(state.kept) if cluster.scenario.is_disturbed else ()
    messages = {number: cluster.messages[number][0] for number in kept}
    return tuple(
        number
        for number, message in messages.items()
        if message.sender not in group and message.receiver in group
    )


def _elects(cluster, state, group):
    disturbances = _disturbances(cluster, state, group)

    def run(own, *event):
        nonlocal state
        state, sent = cluster.happen(state, own, *event)
        state, _ = cluster.wave(state, disturbances, cluster.ids)
        *_, state = state, *cluster.waves(state, sent, group)

    def view(viewed_id):
        return cluster.views[state.members[viewed_id]]

    def is_in_office(leader, follower):
        return view(leader).leads and view(leader).term == view(follower).term

    def is_led_by(own):
        for event in ("tick", *["check_quorum"] * 3):  # enough heartbeats for a recovery
            if view(own).leads:
                run(own, event)
        leader = view(own)
        others = [view(member_id) for member_id in group if member_id in leader.acknowledged]
        is_followed = all(
            follower.applied == leader.applied and not follower.disk.is_catching_up for follower in others
        )
        return leader.leads and leader.is_idle and is_followed

    for own in group:
        run(own, "stall", False)
    for own in group * _ROUNDS:
        if (leader := view(own).leader) not in group or not is_in_office(leader, own):
            run(own, "time_out")
        if is_led_by(own):
            return True
    return False
