"""Helpers for testing a single member: tests pass in messages and inspect its output."""

from __future__ import annotations

import random
from dataclasses import MISSING, fields

from miniraft.raft.log import RestoredState
from miniraft.raft.message import (
    AppendEntries,
    AppendEntriesReply,
    CommitNotice,
    Heartbeat,
    InstallSnapshot,
    Message,
    RequestVoteReply,
)
from miniraft.raft.raft import Raft
from miniraft.raft.state import ConfigState, HardState, RaftConfig, SnapshotMetadata
from tests.raft.harness import removed_by

CONFIG = ConfigState((1, 2, 3))
BASIC_RAFT = {"pre_vote": False, "check_quorum": False}  # the paper's Raft, without the thesis' additions
MESSAGE_TYPES = Message.__subclasses__()
LEADER_MESSAGES = (AppendEntries, CommitNotice, Heartbeat, InstallSnapshot)


def member(log=(), term=0, vote=0, commit=0, voters=(1, 2, 3), **settings):
    """Returns member 1, started from a disk with these contents."""
    config = ConfigState(tuple(voters))
    restored = RestoredState(
        HardState(term, vote, commit), SnapshotMetadata(0, 0, config), list(log), 0, config
    )
    return Raft(RaftConfig(1, **(BASIC_RAFT | settings)), restored, random.Random(1), removed_by=removed_by)


def drain(raft):
    """Handles every Ready, treating writes as immediately durable. Returns the messages to send."""
    messages = []
    while ready := raft.ready():
        if ready.persists:
            raft.persisted(ready.sequence)
        if ready.committed:
            raft.advance_applied(ready.committed[-1].index)
        messages += [*ready.messages, *ready.messages_after_persist]
    return messages


def make_message(kind, sender=2, receiver=1, **values):
    """Returns a message. Required fields that are not given are 0 or empty."""
    defaults = {field.name: 0 for field in fields(kind) if field.default is MISSING}
    if "entries" in defaults:
        defaults["entries"] = ()
    if "snapshot" in defaults:
        defaults["snapshot"] = SnapshotMetadata(0, 0, CONFIG)
    return kind(**(defaults | {"sender": sender, "receiver": receiver} | values))


def receive(raft, kind, sender=2, **values):
    raft.step(make_message(kind, sender, raft.member_id, **values))


def step(raft, kind, sender=2, **values):
    """Delivers a message and returns the messages that the member sends next."""
    receive(raft, kind, sender, **values)
    return drain(raft)


def lead(raft):
    raft.campaign()
    drain(raft)
    for voter in (2, 3):
        step(raft, RequestVoteReply, voter, term=raft.term, campaign_term=raft.term)
    assert raft.role == "leader"
    return raft


def ack(raft, sender, index):
    return step(raft, AppendEntriesReply, sender, term=raft.term, match_index=index)


def of_type(kind, messages):
    """Returns the messages of one type."""
    return [message for message in messages if type(message) is kind]
