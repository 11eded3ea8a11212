"""Counts the members after a request has failed, to explain why there is no leader."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from miniraft.client import EtcdError, rpcs
from miniraft.client import messages as pb
from miniraft.client.inspection import read_page
from miniraft.common.terminal import printable

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable, Sequence

    from miniraft.client import Client

_ACTIVE_PEER = re.compile(r'^etcd_network_active_peers\{.*Remote="([0-9a-f]+)".*\} 1', re.MULTILINE)


class MemberReport(NamedTuple):
    """What one member knows of its cluster."""

    status: pb.StatusResponse
    voters: dict[int, str]  # names by ID
    connected_ids: frozenset[int] | None  # None if it serves no metrics

    @property
    def has_leader(self) -> bool:
        """Whether it names a leader that may be alive. A dead one is still named for an election timeout."""
        if self.connected_ids is None:
            return bool(self.status.leader)
        return self.status.leader in {self.status.header.member_id, *self.connected_ids}


class LostQuorum(NamedTuple):
    """Why the endpoints have no leader, as three lines to print."""

    seen: str
    causes: str  # from outside, a member that is down looks like one behind a broken network
    next_step: str


def count_words(count: int, voters: int) -> str:
    """Returns "2 of 5 members are reachable from here; 3 are needed"."""
    verb = "is" if count == 1 else "are"
    return f"{count} of {voters} members {verb} reachable from here; {voters // 2 + 1} are needed"


def ask(
    client: Client, make_context: Callable[[], ssl.SSLContext], timeout_seconds: float, url: str
) -> MemberReport | None:
    """Returns the report of the member at a URL, or None if it gives none."""
    member = client.at(url).within(timeout_seconds, wait_for_ready=False)
    try:
        status = member.call(rpcs.STATUS, pb.StatusRequest())
        listed = member.call(rpcs.MEMBER_LIST, pb.MemberListRequest()).members
    except EtcdError:
        return None
    voters = {voter.ID: printable(voter.name) or f"{voter.ID:x}" for voter in listed if not voter.isLearner}
    connected_ids = None
    with suppress(OSError, ValueError):
        metrics = read_page(url, "/metrics", timeout_seconds, make_context)
        if "etcd_server_has_leader" in metrics:
            connected_ids = frozenset(int(peer_id, 16) for peer_id in _ACTIVE_PEER.findall(metrics))
    return MemberReport(status, voters, connected_ids)


def explain(by_endpoint: Sequence[MemberReport | None]) -> LostQuorum | None:
    """Explains why there is no leader. Returns None if there is one, or if the reports do not tell."""
    reports = [report for report in by_endpoint if report]
    cluster_ids = {report.status.header.cluster_id for report in reports}
    if len(cluster_ids) != 1 or any(report.has_leader for report in reports):
        return None
    voters = max(reports, key=lambda report: report.status.raftIndex).voters
    present_ids = {report.status.header.member_id for report in reports}
    asked = ", ".join(sorted(voters.get(member_id, f"{member_id:x}") for member_id in present_ids))
    is_one = len(present_ids) == 1
    are_all_asked = len(by_endpoint) >= len(voters)
    if not are_all_asked:  # of the others, only their peers can tell
        for report in reports:
            if report.connected_ids is None:
                return None
            present_ids |= report.connected_ids
    missing = sorted(name for voter_id, name in voters.items() if voter_id not in present_ids)
    count = len(voters) - len(missing)
    if count > len(voters) // 2:
        return _partition(reports, voters) or LostQuorum(
            f"{asked} {'has' if is_one else 'have'} no leader, although {count} of {len(voters)} members "
            "seem to be up.",
            "An election may be under way, members may be paused, or the network may be partitioned.",
            "Try again. If it lasts, 'miniraft doctor' checks the members.",
        )
    names = ", ".join(missing)
    if not are_all_asked:
        return LostQuorum(
            f"{asked} {'reaches' if is_one else 'reach'} {count} of {len(voters)} members, counting "
            f"{'itself' if is_one else 'themselves'}; {len(voters) // 2 + 1} are needed.",
            f"{names} may be down or paused, or a network partition may have cut {asked} off.",
            "To see which members answer, run 'etcdctl-py endpoint status' with all their endpoints.",
        )
    # A member that waits, as on an empty data directory, answers no client.
    logs = "If it is running, read its log." if len(missing) == 1 else "If they are running, read their logs."
    return LostQuorum(
        f"{count_words(count, len(voters))}.",
        f"{names} may be down, paused, or behind a network partition.",
        f"Start or reconnect {names}. {logs}",
    )


def _partition(reports: Sequence[MemberReport], voters: dict[int, str]) -> LostQuorum | None:
    """Explains that no reporting member is connected to a majority. Returns None if one is, or may be."""
    reach = 0
    for report in reports:
        if report.connected_ids is None:
            return None
        reach = max(reach, len(voters.keys() & {report.status.header.member_id, *report.connected_ids}))
    if reach > len(voters) // 2:
        return None
    return LostQuorum(
        f"no endpoint reaches more than {reach} of {len(voters)} members; {len(voters) // 2 + 1} are needed.",
        "The network may be partitioned.",
        "'miniraft doctor' checks the members.",
    )
