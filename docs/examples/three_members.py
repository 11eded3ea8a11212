"""Three members of Raft in one process, with a list as their network: an election, and a committed entry."""

from random import Random

from miniraft.raft.log import RestoredState
from miniraft.raft.message import Message
from miniraft.raft.raft import Raft
from miniraft.raft.state import ConfigState, HardState, RaftConfig, Role, SnapshotMetadata

VOTERS = ConfigState(voters=(1, 2, 3))
# What a member reads from its disk when it starts. These are new: no term, no vote, no entries.
EMPTY = RestoredState(HardState(term=0, vote=0, commit=0), SnapshotMetadata(0, 0, VOTERS), [], 0, VOTERS)

members = {number: Raft(RaftConfig(number), EMPTY, Random(number)) for number in VOTERS.voters}
network: list[Message] = []
down: set[int] = set()


def carry_out(member: Raft) -> None:
    """Does what Raft asks for. Raft itself never sends, writes or applies anything."""
    while ready := member.ready():
        network.extend(ready.messages)
        # A server writes ready.hard_state and ready.entries to its disk here, and waits for fsync.
        member.persisted(ready.sequence)
        network.extend(ready.messages_after_persist)  # votes and acknowledgements
        for entry in ready.committed:
            print(f"member {member.member_id} applies entry {entry.index}: {entry.data!r}")
            member.advance_applied(entry.index)


def tick() -> None:
    """Lets one heartbeat interval pass, and delivers messages until there are none."""
    for member in members.values():
        if member.member_id not in down:
            member.tick()
            carry_out(member)
    while network:
        message = network.pop(0)
        if message.receiver not in down:
            print(f"  {message.sender} -> {message.receiver}  term {message.term}  {type(message).__name__}")
            members[message.receiver].step(message)
            carry_out(members[message.receiver])


def elect() -> Raft:
    """Lets time pass until a member that is up leads."""
    for _ in range(100):
        tick()
        for member in members.values():
            if member.role == Role.LEADER and member.member_id not in down:
                print(f"member {member.member_id} leads in term {member.term}")
                return member
    raise SystemExit("no leader: a majority must be up")


leader = elect()
leader.propose([b"greeting=hello"])
tick()
print(f"committed up to entry {leader.committed}")
