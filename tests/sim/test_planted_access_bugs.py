"""The checkers find clients that get in by rules that are out of date, or by none."""

from dataclasses import replace

from miniraft.api.call import Call
from miniraft.api.current_rules import LastingAccess
from miniraft.api.services import watch
from miniraft.member.member import Member
from miniraft.sim.options import CALM, USERS
from tests.sim.planted import expect_violation

COMING_AND_GOING = replace(
    CALM, safety_ms=8_000, clients=1, think_us=(50_000, 200_000), users=USERS, certified=USERS[1:]
)


def test_a_returning_member_that_admits_a_deleted_user(monkeypatch):
    """It serves once it has applied what it knows to be committed, which may be far too little."""
    serving = set()

    def is_caught_up(self):
        raft = self.raft
        if raft.leader and raft.applied >= min(raft.committed, raft.durable):
            serving.add(self)
        return self in serving

    monkeypatch.setattr(Member, "is_caught_up", property(is_caught_up))
    expect_violation(["succeeds for alice", "succeeds for bob"], COMING_AND_GOING)


def test_a_member_that_serves_as_soon_as_it_starts(monkeypatch):
    monkeypatch.setattr(Member, "is_caught_up", True)
    expect_violation("succeeds for an anonymous client", COMING_AND_GOING)


def test_a_watch_that_is_not_authorized(monkeypatch):
    async def is_authorized(*_):
        return True

    monkeypatch.setattr(watch, "_is_authorized", is_authorized)
    expect_violation("access: a watch of", COMING_AND_GOING)


def test_administration_by_any_user(monkeypatch):
    monkeypatch.setattr(Call, "require_root", Call.require_user)
    expect_violation(["(Compaction", "(Defragment"], COMING_AND_GOING)


def test_a_watch_that_outlives_its_permission(monkeypatch):
    monkeypatch.setattr(LastingAccess, "check", lambda *_: None)
    expect_violation("access: revision", replace(COMING_AND_GOING, think_us=(5_000, 20_000)))


def test_a_forbidden_write_that_is_proposed(monkeypatch):
    monkeypatch.setattr(Call, "permit_write", lambda call, *_: call.caller())
    expect_violation("was forbidden, yet it is in the log", COMING_AND_GOING)
