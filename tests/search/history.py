"""What was ever true in an execution. Each method takes a fact, and raises if it breaks a guarantee."""

from typing import NamedTuple

from miniraft.raft.entry import EntryKind
from miniraft.raft.read_index import FAILED
from tests.search.member import numbers_in

FIRST_INDEX = 2  # the members begin with a snapshot of entry 1


class Violation(Exception):
    pass


class History(NamedTuple):
    configs: tuple  # (index, membership) of the first state and of each committed change
    committed: tuple = ()  # (entry, a term by which it was committed)
    leaders: frozenset = frozenset()  # (term, member id)
    requests: int = 0
    reads: frozenset = frozenset()  # unanswered: (number, the last entry that it must see)
    answered_changes: int = 0  # the memberships before this one of `configs` are no longer needed
    copies: frozenset = frozenset()  # (member id, disk)
    forgetful: frozenset = frozenset()  # the members that were rolled back, until they have recovered

    def applied(self, entry, term):
        position = entry.index - FIRST_INDEX
        if position < len(self.committed):
            if (known := self.committed[position][0]) != entry:
                raise Violation(f"a write is lost: {entry} is applied in place of {known}")
            return self
        if entry.data and any(entry.data == known.data for known, _ in self.committed):
            raise Violation(f"a request is applied twice: {entry}")
        configs = self.configs
        if entry.kind == EntryKind.CONFIG_CHANGE:
            configs += ((entry.index, configs[-1][1].changed(*numbers_in(entry.data))),)
        return self._replace(committed=(*self.committed, (entry, term)), configs=configs)

    def elected(self, member_id, term, terms):
        """`terms`: of the leader's entries, by index; None for those in its snapshot."""
        if any(led == term and other != member_id for led, other in self.leaders):
            raise Violation(f"term {term} has two leaders")
        for entry, committed_by in self.committed:
            is_held = entry.index < len(terms) and terms[entry.index] in (None, entry.term)
            if committed_by < term and not is_held:
                raise Violation(f"a write is lost: the leader of term {term} lacks {entry}")
        return self._replace(leaders=self.leaders | {(term, member_id)})

    def requested(self, is_read):
        number, last = self.requests + 1, FIRST_INDEX + len(self.committed) - 1
        return self._replace(requests=number, reads=self.reads | {(number, last)} if is_read else self.reads)

    def read(self, number, index):
        needed = dict(self.reads).get(number, 0)
        if index != FAILED and index < needed:
            raise Violation(f"a read is stale: it sees entry {index}, but {needed} was applied before it")
        return self._replace(reads=self.reads - {(number, needed)})

    def answered(self, position):
        return self._replace(answered_changes=position)

    def copied(self, member_id, disk):
        return self._replace(copies=frozenset((dict(self.copies) | {member_id: disk}).items()))

    def rolled_back(self, member_id):
        return self._replace(forgetful=self.forgetful | {member_id})

    def recovered(self, member_id):
        return self._replace(forgetful=self.forgetful - {member_id})
