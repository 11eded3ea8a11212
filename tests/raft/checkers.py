"""Checks Raft's safety properties from outside, by observing messages, disks and state machines.

The checkers are independent of the implementation. They raise Violation.
"""

from __future__ import annotations

from miniraft.raft.message import AppendEntries, AppendEntriesReply, RequestVote, RequestVoteReply
from miniraft.raft.observation import LeaderElected


class Violation(AssertionError):
    """A property of figure 3, or a guarantee about durability or reads, was violated."""


class Checkers:
    """Attached to every host of a cluster; sees each Ready and each sent message."""

    def __init__(self):
        self.leaders = {}  # term -> member
        self.entries = {}  # (index, term) -> (kind, data, term of the entry before)
        self.committed = {}  # index -> the entry that a member applied there
        self.proposals = {}  # data -> the one index at which it was committed
        self.votes = {}  # (voter, term) -> candidate
        self.terms = {}  # member -> the highest term that it has sent
        self.reads = {}  # context -> the lowest acceptable read index

    def attach(self, host):
        """Starts observing a member."""
        host.listener = self.ready
        host.disk.listener = self._log_matching

    def read_started(self, context, hosts):
        """A read must see every entry that any member knew to be committed when the read started."""
        self.reads[context] = max([*self.committed, *(host.raft.committed for host in hosts if host.alive)])

    def ready(self, host, ready):
        for entry in ready.committed:
            self._state_machine_safety(host, entry)
            self._applied_is_on_disk(host, entry)
        for seen in ready.observations:
            if isinstance(seen, LeaderElected):
                self._election_safety(host, seen.term)
                self._leader_completeness(host, seen.term)
        for context, index in ready.read_states:
            if 0 <= index < self.reads[context]:
                raise Violation(f"stale read: read index {index}, but {self.reads[context]} was committed")

    def sent(self, host, message):
        if type(message) is AppendEntries:
            self._log_matching(message.previous_term, message.entries)
        self._vote_once(message)
        self._term_never_decreases(message)
        self._acknowledged_is_on_disk(host, message)

    # Properties --------------------------------------------------------------------------------
    def _election_safety(self, host, term):
        if self.leaders.setdefault(term, host.member_id) != host.member_id:
            raise Violation(f"election safety: {self.leaders[term]} and {host.member_id} lead term {term}")

    def _log_matching(self, previous_term, entries):
        """Checks entries on disks and in messages. Entries that never left memory do not count."""
        for entry in entries:
            content = (entry.kind, entry.data, previous_term)
            known = self.entries.setdefault((entry.index, entry.term), content)
            if known != content:
                raise Violation(
                    f"log matching: entry {entry.index} of term {entry.term} is {known} and {content}"
                )
            previous_term = entry.term

    def _leader_completeness(self, host, term):
        raft = host.raft
        log = raft.log
        for index, entry in self.committed.items():
            if index >= raft.first_index and (index > raft.last_index or log.term(index) != entry.term):
                raise Violation(
                    f"leader completeness: {index} is not in the log of {host.member_id}, term {term}"
                )

    def _state_machine_safety(self, host, entry):
        if self.committed.setdefault(entry.index, entry) != entry:
            raise Violation(
                f"state machine safety: member {host.member_id} applies another entry at {entry.index}"
            )
        if entry.kind == 0 and entry.data:
            index = self.proposals.setdefault(entry.data, entry.index)
            if index != entry.index:
                raise Violation(f"proposal {entry.data} is committed twice, at {index} and {entry.index}")

    def _applied_is_on_disk(self, host, entry):
        at = entry.index - host.disk.snapshot.index - 1
        if at >= 0 and host.disk.entries[at : at + 1] != [entry]:
            raise Violation(f"member {host.member_id} applies {entry.index} before it is on its disk")

    def _vote_once(self, message):
        if getattr(message, "pre_vote", False):
            return
        if type(message) is RequestVote:
            vote = message.sender
        elif type(message) is RequestVoteReply and message.granted:
            vote = message.receiver
        else:
            return
        if self.votes.setdefault((message.sender, message.term), vote) != vote:
            raise Violation(f"member {message.sender} votes twice in term {message.term}")

    def _term_never_decreases(self, message):
        if not (type(message) is RequestVote and message.pre_vote):
            known = self.terms.setdefault(message.sender, message.term)
            if message.term < known:
                raise Violation(
                    f"the term of member {message.sender} decreases from {known} to {message.term}"
                )
            self.terms[message.sender] = message.term

    def _acknowledged_is_on_disk(self, host, message):
        if type(message) is AppendEntriesReply:
            # A later leader may have truncated the log in the same sync. The reply is then merely late.
            on_disk = host.disk.ends.get(message.term, host.disk.snapshot.index + len(host.disk.entries))
            if message.match_index > on_disk:
                raise Violation(
                    f"member {host.member_id} acknowledges {message.match_index}, its disk ends at {on_disk}"
                )
