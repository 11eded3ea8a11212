"""The bounds of the search: the members, the steps that every execution begins with, and what may follow.

A beginning leads to a fragile moment that lies too deep for a search from the start. `steps.py` explains
the words. The scenarios that combine a membership change with a rollback are generated from `CHANGES`.
"""

from itertools import product
from types import MappingProxyType
from typing import NamedTuple

from miniraft.raft import message as rpc


class Scenario(NamedTuple):
    actions: str  # a pattern for the words of the actions that the search may take
    beginning: tuple = ()
    quick_depth: int = 2  # the number of steps that `test_search.py` exhausts
    voters: str = "abc"
    learners: str = ""
    joining: str = ""  # may be added; each begins with the same first snapshot as the members
    keeps: tuple = ()  # the kinds of messages that may arrive late, and repeatedly
    is_overtaken: bool = False  # whether waves leave out the kept messages, so that all others overtake them
    has_waves: bool = True  # otherwise, each step delivers one kept message at most
    is_disturbed: bool = False  # whether kept messages from outside a majority arrive in each of its rounds
    max_requests: int = 99
    has_forwarding: bool = True  # otherwise, only leaders take requests
    settings: object = MappingProxyType({})  # of RaftConfig


def led(group):
    return (f"a times out; all in {group}",)


def reported(member, group):
    """The member is copied, and then all learn that it has got further."""
    return f"{member} is copied", f"a takes a write; all in {group}", f"{member} reports; all in {group}"


USUAL = "times out|heartbeats|write"
NO_PRE_VOTE = {"pre_vote": False}
FORWARDING = (rpc.ForwardProposals, rpc.ForwardRefusal)
VOTES = (rpc.RequestVote, rpc.RequestVoteReply)
COPY_OF_C = (*led("abc"), *reported("c", "abc"))
# a has been deposed without knowing it, and b has committed with c
DEPOSED = (*COPY_OF_C, "b times out; all in bc", "c is rolled back")
# c has the commit of its promotion, b only the entry
HALF_PROMOTED = (
    *led("abc"),
    *reported("a", "abc"),
    "a promotes c; 2 waves in ab",
    "a sends heartbeats; all in ac",
)
# a's copy ends with entries that b has replaced
LONG_TAIL = (
    *led("abc"),
    *["a takes a write"] * 5,
    "a is copied",
    "a crashes",
    "b times out; all in bc",
    "b sends heartbeats; all in abc",
)
TWO_AND_A_LEARNER = {"voters": "ab", "learners": "c"}
SLOW_ENTRIES = {"keeps": tuple(rpc.BULK_MESSAGES), "is_overtaken": True}

SCENARIOS = {
    # Raft itself
    "elections": Scenario(USUAL + "|crashes"),
    "elections without pre-vote": Scenario(USUAL + "|crashes", settings=NO_PRE_VOTE),
    "elections by single messages": Scenario(
        "[ab] times out|crashes", quick_depth=5, keeps=(rpc.Message,), has_waves=False, settings=NO_PRE_VOTE
    ),
    "late messages": Scenario(USUAL, led("abc"), keeps=(rpc.Message,)),
    "crashes around a sync": Scenario("times out|a takes a write|crashes|sync", led("abc")),
    "snapshots": Scenario(
        USUAL + "|compacts|crashes", (*led("abc"), "a takes a write; all in ab", "a compacts its log")
    ),
    "reads": Scenario("times out|heartbeats|read", (*led("abc"), "b times out; all in bc")),
    "late reads": Scenario("c takes a read|[ab] times out", led("abc"), keeps=(rpc.ReadIndex,)),
    "transfers": Scenario(USUAL + "|hands over", led("abc"), keeps=(rpc.TimeoutNow,)),
    "five voters": Scenario("[ab] times out|a takes a write", led("abcde"), voters="abcde"),
    # The leader's connections close
    "succession": Scenario(
        "disconnect|[bc] times out|[bc] retries|a sends|a takes a write|b stops", led("abc"), keeps=VOTES
    ),
    "a reset link": Scenario(
        "disconnect|b waits|c times out|a sends|b takes a",
        (*led("abc"), "b sees a disconnect"),
        settings=NO_PRE_VOTE,
    ),
    "a leader that all doubt": Scenario(
        "waits|[bc] times out|a sends|takes a read",
        (*led("abc"), "b sees a disconnect", "c sees a disconnect"),
    ),
    "a successor that is behind": Scenario(
        "disconnect|[bc] times out", (*led("abc"), "a takes a write; all in ac"), quick_depth=3
    ),
    "a successor that cannot receive": Scenario(
        "c times out",
        (*led("abcde"), *(f"{name} sees a disconnect" for name in "bcde")),
        quick_depth=1,
        voters="abcde",
        keeps=(rpc.RequestVote,),
        is_disturbed=True,
    ),
    # Control messages overtake entries
    "overtaken entries": Scenario(
        "b times out|heartbeats|[ab] takes a|hands over to b", led("abc"), **SLOW_ENTRIES
    ),
    "overtaken entries and a stale member": Scenario(
        "b times out|heartbeats|a takes a write|rolled back", COPY_OF_C, **SLOW_ENTRIES
    ),
    "probes without entries": Scenario(USUAL, led("ab"), settings={"max_probe_bytes": 0}),
    # Changes of members
    "two voters to three": Scenario(
        "times out|heartbeats|a promotes|crashes", led("abc"), **TWO_AND_A_LEARNER
    ),
    "a voter with the longest log that missed a promotion": Scenario(
        "times out",
        (*led("abc"), "a promotes c; 2 waves in abc", "b times out; 4 waves in ab"),
        **TWO_AND_A_LEARNER,
    ),
    "one voter to three": Scenario(
        "times out|a promotes|crashes|b stops", led("abc"), voters="a", learners="bc"
    ),
    "three voters to four": Scenario("times out|a promotes|a takes a write", led("abcd"), learners="d"),
    "a promoted learner with the longest log": Scenario(
        "a sends|b times out",
        (
            *led("abcd"),
            "b stops syncing",
            "c stops syncing",
            "a promotes d; all in abcd",
            "a takes a write; all in ad",
            "b syncs; 1 wave in ab",
            "c syncs; 1 wave in ac",
        ),
        learners="d",
    ),
    "three voters to one": Scenario("times out|a removes|crashes", led("abc")),
    "two voters to one": Scenario("times out|removes|a takes a write|crashes", led("ab"), voters="ab"),
    "a removal on a slow disk": Scenario("a removes b|a stops|a sends|a crashes", led("ab"), 5, "ab"),
    "a leader that has removed itself": Scenario(
        "b times out|a removes a|a takes a write|b syncs", (*led("ab"), "b stops syncing"), 4, "ab"
    ),
    # Forwarded writes
    "forwarding in one term": Scenario(
        "b takes a write|b retries", led("ab"), 6, "ab", keeps=FORWARDING, max_requests=2
    ),
    "forwarding and restarts": Scenario(
        "b takes a write|b retries|b crashes|heartbeats",
        (
            *led("ab"),
            "b takes a write",
            "b retries; 1 wave in ab",
            "b crashes",
            "a sends heartbeats; 1 wave in ab",
        ),
        3,
        "ab",
        keeps=FORWARDING,
        max_requests=3,
    ),
    "forwarding and elections": Scenario(
        "c takes a write|c retries|[ab] times out|heartbeats", led("abc"), keeps=FORWARDING
    ),
    "forwarding and snapshots": Scenario(
        "times out|heartbeats|compacts|c retries",
        (
            *led("abc"),
            "c takes a write; 1 wave in ac",
            "a sends heartbeats; all in ab",
            "b times out; all in ab",
            "b compacts its log",
        ),
    ),
    "forwarding to a new leader": Scenario(
        "c takes a write|c retries|b sends",
        (*led("abc"), "c takes a write; 2 waves in abc", "b times out; 5 waves in bc"),
        keeps=FORWARDING,
        max_requests=2,
    ),
    # Stale members: rolled back to an earlier copy of their data directory
    "a stale follower": Scenario(
        USUAL + "|rolled back|c crashes", (*COPY_OF_C, "a takes a write; all in ac")
    ),
    "a stale leader": Scenario(USUAL + "|rolled back", (*led("abc"), *reported("a", "abc"))),
    "a rollback at any time": Scenario("times out|a takes a write|c is|c reports", led("abc")),
    "a stale member among two": Scenario(
        USUAL + "|is rolled|crashes", (*led("ab"), *reported("b", "ab")), voters="ab"
    ),
    "a stale member and a deposed leader": Scenario("heartbeats|write|read|c crashes", DEPOSED),
    "a stale member after a promotion": Scenario(
        "times out|heartbeats|read|rolled back",
        (*HALF_PROMOTED, "c takes a write; all in ac"),
        **TWO_AND_A_LEARNER,
    ),
    "a stale member and an inherited promotion": Scenario(
        "[ac] times out|b sends|rolled back",
        (*HALF_PROMOTED, "b times out; 4 waves in ab", "c times out; 2 waves in ac"),
        **TWO_AND_A_LEARNER,
    ),
    "a stale member and a leader that lags": Scenario(
        "a takes a read|a sends",
        (
            *led("abc"),
            *reported("b", "abc"),
            "a promotes c",
            "a stops syncing",
            *["a sends heartbeats; all in abc"] * 2,
            "b times out; all in bc",
            "b is rolled back",
        ),
        **TWO_AND_A_LEARNER,
    ),
    "an election during a removal": Scenario(
        "[ac] times out|rolled back",
        (*led("abc"), *reported("b", "abc"), "a removes c; 2 waves in ac", "a crashes"),
        3,
    ),
    "a stale member with a long tail": Scenario(
        "times out|b takes a write|rolled back",
        (*LONG_TAIL, "a reports; all in abc", "b takes a write; all in ab"),
    ),
    "a stale member with a long tail that only its leader knows": Scenario(
        "times out|b takes a write|rolled back", (*LONG_TAIL, "b takes a write; all in ab")
    ),
    "a stale member and snapshots": Scenario(
        "heartbeats|times out|c stops|c syncs|c crashes|rolled back", (*COPY_OF_C, "a compacts its log")
    ),
    "a stale member and late messages": Scenario(
        "heartbeats|a takes a write|b times out|rolled back|c crashes",
        COPY_OF_C,
        keeps=(rpc.RecoveryRequest, rpc.RecoveryReply),
    ),
    "a stale member and late votes": Scenario(
        "b times out",
        (*led("abc"), *reported("b", "abc"), "b times out; 3 waves in abc", "b is rolled back", "b meets a"),
        5,
        keeps=(rpc.RequestVoteReply,),
        has_waves=False,
    ),
    "a stale member among five": Scenario(
        "[de] times out|heartbeats|rolled back", (*led("abcde"), *reported("e", "abcde")), 1, "abcde"
    ),
    "a stale former sole voter": Scenario(
        "times out|heartbeats",
        (*led("abc"), *reported("a", "abc"), "a promotes b; all in ab", "a is rolled back", "a meets c"),
        voters="a",
        learners="bc",
    ),
    "a stale member that only its leader knows": Scenario(
        "times out|a takes a write|rolled back", (*led("abc"), "c is copied")
    ),
    "a stale member that has voted among five": Scenario(
        "e sends",
        (
            *led("abcde"),
            *reported("e", "abcde"),
            "b times out",
            "b times out; 2 waves in be",
            "e is rolled back",
            "a sends heartbeats; all in ae",
            "e times out; 4 waves in acde",
        ),
        voters="abcde",
        keeps=(rpc.RequestVote,),
        settings=NO_PRE_VOTE,
    ),
    "a stale member that campaigns before it is told": Scenario(
        "c times out|b times out", (*COPY_OF_C, "c is rolled back"), keeps=VOTES, settings=NO_PRE_VOTE
    ),
    "a stale leader whose entries are late": Scenario(
        "b times out|b sends|b takes a write",
        (
            *led("abc"),
            *reported("b", "abc"),
            "b times out; 2 waves in bc",
            "b takes a write",
            "b sends heartbeats; 2 waves in bc",
            "b is rolled back",
            "a sends heartbeats; all in ab",
        ),
        keeps=(rpc.AppendEntries,),
        settings=NO_PRE_VOTE,
    ),
    "a stale member that syncs slowly": Scenario(
        "heartbeats|c stops|c syncs|c crashes", (*COPY_OF_C, "c is rolled back")
    ),
    "a second rollback": Scenario(
        "times out|a sends|a takes a write",
        (*COPY_OF_C, "c is rolled back", *["a sends heartbeats; all in abc"] * 3, "c is rolled back"),
        keeps=(rpc.RecoveryReply,),
    ),
    "a stale majority": Scenario(
        USUAL + "|crashes",
        (*COPY_OF_C, *reported("b", "abc"), "b is rolled back, and hears a", "c is rolled back, and hears a"),
    ),
}


class Change(NamedTuple):
    """A membership change that the leader a makes."""

    words: str
    voters: str
    copied: str  # who may be rolled back, one scenario each; never a majority of the old or the new voters
    learners: str = ""
    joining: str = ""


CHANGES = (
    Change("adds the voter b", "a", "b", joining="b"),
    Change("adds the voter c", "ab", "ab", joining="c"),
    Change("adds the voter d", "abc", "ab", joining="d"),
    Change("adds the learner b", "a", "b", joining="b"),
    Change("adds the learner c", "ab", "ab", joining="c"),
    Change("adds the learner d", "abc", "ab", joining="d"),
    Change("adds the learner e", "abcd", "ab", joining="e"),
    Change("promotes b", "a", "b", learners="b"),
    Change("promotes c", "ab", "abc", learners="c"),
    Change("promotes d", "abc", "ab", learners="d"),
    Change("removes b", "ab", "b"),
    Change("removes c", "abc", "abc"),
    Change("removes d", "abcd", "ab"),
    Change("removes a", "ab", "a"),
    Change("removes a", "abc", "ab"),
    Change("removes a", "abcd", "ab"),
)


def change_and_rollback(change, copied, stalled):
    """Returns a scenario that begins with a change which only some members can apply.

    If the leader's disk has stalled, the followers are ahead of it. If a follower's has, the messages end
    before anybody but the leader knows of the commit.
    """
    members = change.voters + change.learners
    copy = reported(copied, members) if copied in members else (f"{copied} is copied",)
    waves = "all" if stalled == "a" else "2 waves"
    return Scenario(
        f"{USUAL}|a takes a read|{stalled} syncs|a crashes|rolled back",
        (
            *led(members),
            *copy,
            f"a takes a write; all in {members}",  # stores the report's commit, so that no crash forgets it
            f"{stalled} stops syncing",
            f"a {change.words}; {waves} in {members}{change.joining}",
        ),
        quick_depth=1,
        voters=change.voters,
        learners=change.learners,
        joining=change.joining,
        max_requests=5,
        has_forwarding=False,
    )


SCENARIOS |= {
    f"among {change.voters}, a {change.words}: {copied} is stale, {stalled} syncs late": change_and_rollback(
        change, copied, stalled
    )
    for change in CHANGES
    for copied, stalled in product(change.copied, "ab")
}
