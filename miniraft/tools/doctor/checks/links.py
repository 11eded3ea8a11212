"""Checks of the connections between members that work.

Raft gets by on the connections of one side, but lease renewals and snapshots need their own. Only metrics are
read, so that asking leaves nothing in the members' logs.
"""

from __future__ import annotations

from itertools import permutations
from typing import TYPE_CHECKING

from miniraft.common.deployment import Deployment
from miniraft.tools.doctor.checks.common import check, healing_partition, listed, url_update
from miniraft.tools.doctor.report import Finding

if TYPE_CHECKING:
    from miniraft.tools.doctor.checks.common import Results
    from miniraft.tools.doctor.facts import Answering, Facts
    from miniraft.tools.doctor.report import Command

    Faults = dict[tuple[int, int], str]  # by the ids of the member that reports it and of its peer

_CONNECTING_SECONDS = 5  # after a start
_PROBING_SECONDS = 30  # etcd probes a peer that fails every 4 s, and records the result every 5 s
_ROUND_TRIPS = "etcd_network_peer_round_trip_time_seconds"


def _fault(facts: Facts, observer: Answering, peer: Answering) -> str:
    """Returns a sentence if the observer's metrics show that its link to a peer fails; else empty."""
    peer_id = f"{peer.id:x}"
    seconds = min(facts.uptime_seconds(member) or 0 for member in (observer, peer))
    count, total = (observer.metrics.value(f"{_ROUND_TRIPS}_{part}", To=peer_id) for part in ("count", "sum"))
    if seconds >= _PROBING_SECONDS and count and total == 0:
        return f"{peer.name} has answered none of {observer.name}'s probes since {observer.name} started"
    active = [
        look.metrics.value("etcd_network_active_peers", Remote=peer_id)
        for look in (observer.first, observer.last)
    ]
    if seconds >= _CONNECTING_SECONDS and active == [0, 0]:
        return f"{observer.name} reports no connection with {peer.name}"
    return ""


@check
def links(facts: Facts) -> Results:
    """Reports failing connections between members that nevertheless keep up with the leader."""
    working = [member for member in facts.answering if not facts.is_behind(member)]
    faults = {
        (observer.id, peer.id): fault
        for observer, peer in permutations(working, 2)
        if (fault := _fault(facts, observer, peer))
    }
    for member in facts.members:
        witnesses = [witness.id for witness in working if witness.id != member.ID]
        if len(witnesses) > 1 and all((witness, member.ID) in faults for witness in witnesses):
            if_moved = " If it has moved, new flags are not enough: also run " + url_update(facts, member.ID)
            yield Finding(
                "peer-url",
                True,
                f"The other members cannot connect to {member.name}, so a long pause would cut it off.",
                (f"the member list has it at {', '.join(member.peerURLs)}",),
                "Check its --listen-peer-urls, its peer certificate and the firewall."
                + _other_causes(facts, if_moved + "."),
            )
            faults = {pair: fault for pair, fault in faults.items() if member.ID not in pair}
    if faults:
        yield _failing_links(facts, faults)


def _other_causes(facts: Facts, if_moved: str) -> str:
    """Returns the advice for a partition, and `if_moved` unless Compose gives the members their URLs."""
    return healing_partition(facts) + ("" if facts.deployment is Deployment.COMPOSE else if_moved)


def _failing_links(facts: Facts, faults: Faults) -> Finding[Command]:
    """Returns the `peer-link` finding, which names the members at the ends of the failing links.

    etcd's metric follows the last event of either direction, so it does not say which end has the problem.
    """
    ends = dict.fromkeys(member_id for pair in faults for member_id in pair)
    common = [member_id for member_id in ends if all(member_id in pair for pair in faults)]
    between = listed(sorted(map(facts.name_of, ends)))
    if len(common) == 1:
        others = sorted(facts.name_of(member_id) for member_id in ends if member_id not in common)
        between = f"{facts.name_of(common[0])} and its peers {listed(others)}"
    places = (
        f"the member list has {member.name}, {member.ID:x}, at {', '.join(member.peerURLs)}"
        for member in facts.members
        if member.ID in ends
    )
    update = url_update(facts, None)
    return Finding(
        "peer-link",
        True,
        f"Connections between {between} fail in at least one direction, so lease renewals and snapshots may"
        " fail too.",
        (*faults.values(), *places),
        "The member that cannot call says why in its log: look for 'prober detected unhealthy status' or"
        " 'cannot connect to peer'. Check the firewall, the name resolution and the peer certificate of that"
        " machine." + _other_causes(facts, " If a peer has moved, run " + update + "."),
    )
