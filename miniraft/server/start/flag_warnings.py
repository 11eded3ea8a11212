"""Warns if a member's flags contradict its member list, for example because the member has moved."""

from __future__ import annotations

from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from miniraft.common.deployment import by_hand
from miniraft.common.procedures import ADD_RECIPE, REPLACE_THIS, join, worded
from miniraft.member.identity import remedies
from miniraft.member.identity.new_address import Move, find_move
from miniraft.member.membership.member_list import MemberInfo
from miniraft.server.config.settings import DEFAULT_PEER_URLS
from miniraft.server.network.names import find_match
from miniraft.server.reporting import log
from miniraft.server.start.presence import describe_running

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.member.member import Member
    from miniraft.server.config.settings import ServerConfig
    from miniraft.server.node import Node
    from miniraft.server.start.placement import Placement

MOVED = "the member list has another peer address for this member, at which the others look for it"


def find_own_move(member: Member, config: ServerConfig) -> Move | None:
    """Returns how the flags differ from the member list, if they give this member another peer address."""
    urls = config.initial_advertise_peer_urls
    if urls == DEFAULT_PEER_URLS and not config.initial_cluster:
        return None  # a restart needs neither flag
    if config.statefulset:
        return None  # the leader corrects the member list
    return find_move(member.cluster.members(), member.member_id, urls, config.initial_members)


async def warn_of_flags(node: Node, config: ServerConfig, placement: Placement, *, is_forced: bool) -> None:
    """Logs how to proceed if the member list of a ready member contradicts its flags."""
    member, own_urls = node.member, set(config.initial_advertise_peer_urls)
    others = [
        MemberInfo(0, name, urls, (), is_learner=False)
        for name, urls in sorted(config.initial_members.items())
        if name not in ("", config.name) and own_urls.isdisjoint(urls)
    ]
    if others and placement.ignores_flags_at_restart:
        _warn_of_dropped(member, config)
    if not others or len(member.cluster.members()) > 1 or is_forced:
        await warn_of_move(node, config)
    elif placement.ignores_flags_at_restart and member.cluster.removed_ids():
        # It is alone on purpose, as after a forced start, so no advice may suggest giving up its data.
        await warn_of_move(node, config)
        names = ", ".join(other.name for other in others)
        log.event("info", f"this is the only member left; to add {names}, see {ADD_RECIPE}")
    elif placement.ignores_flags_at_restart:
        _warn_of_left_out(others, await remedy_for_move(node, config))
    else:
        await warn_of_move(node, config)
        await _warn_of_other_clusters(node, others)


def _warn_of_dropped(member: Member, config: ServerConfig) -> None:
    """Logs each initial member that has never run, and that --initial-cluster no longer lists."""
    listed_urls = {url for urls in config.initial_peer_urls.values() for url in urls}
    for other in member.cluster.members():
        is_listed = other.name in config.initial_members or not listed_urls.isdisjoint(other.peer_urls)
        if other.name and not other.has_run and not is_listed:
            log.event(
                "warn",
                f"{other.name} has never run and is not in --initial-cluster, but still counts for quorum",
                cause="doubtful-setting",
                fix="new flags do not change the member list. Check that no member is to run at "
                f"{','.join(other.peer_urls)}, and then run 'etcdctl member remove {other.id:x}'",
            )


def _warn_of_left_out(others: Sequence[MemberInfo], update: str) -> None:
    """Logs that a cluster of one lacks `others`. `update` corrects its own URL, if that has changed."""
    names = ", ".join(other.name for other in others)
    first = f"{update}. Then " if update else ""
    add = worded(join(by_hand(others[0].name, others[0].peer_urls), "each other member in turn"))
    log.event(
        "warn",
        f"the data directory holds a cluster of one, and --initial-cluster does not add {names}",
        cause="doubtful-setting",
        fix=f"only one cluster's data can be kept. {remedies.WHICH_TO_KEEP}. "
        f"To keep this member's data and give up theirs, use it as the endpoint, and {first}{add}. "
        "To form an empty cluster instead, stop all members, move their data directories away, and start "
        "them again",
    )


async def _warn_of_other_clusters(node: Node, others: Sequence[MemberInfo]) -> None:
    """Logs which of `others` a self-healing cluster of one will not add, because they are not empty."""
    answers = await describe_running(others, node.transport.tls)
    names = [other.name for other, answer in answers.items() if answer.cluster_id != node.member.cluster_id]
    if names:
        log.event(
            "warn",
            f"the data directory holds a cluster of one, and another cluster runs at {', '.join(names)}",
            cause="doubtful-setting",
            fix=f"{remedies.WHICH_TO_KEEP}. To give up this member's data and join them, " + REPLACE_THIS,
        )


async def warn_of_move(node: Node, config: ServerConfig) -> None:
    """Logs how to correct the member list if this member has moved."""
    if fix := await remedy_for_move(node, config):
        log.event(
            "warn",
            MOVED,
            cause="peer-url-changed",
            advertised=",".join(config.initial_advertise_peer_urls),
            fix=fix,
        )


async def remedy_for_move(node: Node, config: ServerConfig) -> str:
    """Returns what to do if the member list has other peer URLs for this member; "" if it has not moved.

    It has not moved if the list only has another name for the advertised address. If DNS does not answer,
    that is assumed.
    """
    member = node.member
    move, own = find_own_move(member, config), member.cluster.member(member.member_id)
    if move is None or own is None:
        return ""
    match = await find_match(config.initial_advertise_peer_urls, [own.peer_urls])
    if match.position is not None or not match.unresolved.keys().isdisjoint(_hosts(config)):
        return ""
    if await _runs_under_another_name(node, own, config.name):
        return (
            f"{own.name} still runs at {','.join(own.peer_urls)}, and this data directory is a copy of its "
            f"own. Stop {config.name}, move the copy away, and start it as a new member, with 'member add' "
            f"unless you have already run that: see {ADD_RECIPE}"
        )
    moved = [own, *(peer for peer in member.cluster.members() if peer.id in move.other_urls)]
    places = ", ".join(f"{each.name or config.name} from {','.join(each.peer_urls)}" for each in moved)
    return (
        f"first check that the move is real ({places}): if the original still runs there, the flags are "
        f"wrong, or this data directory is a copy. If it is real, run '{'; '.join(move.commands)}'"
    )


async def _runs_under_another_name(node: Node, own: MemberInfo, name: str) -> bool:
    """Whether another process has this member's ids at its listed URL.

    Only its name tells it from this process, to which that URL may still lead.
    """
    answer = (await describe_running([own], node.transport.tls)).get(own)
    if answer is None or answer.member_name == name:
        return False
    return (answer.cluster_id, answer.member_id) == (node.member.cluster_id, own.id)


def _hosts(config: ServerConfig) -> list[str]:
    return [urlsplit(url).hostname or "" for url in config.initial_advertise_peer_urls]
