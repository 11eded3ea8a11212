"""Commit notices are delayed so that an append can replace them, unless the follower is waiting."""

from miniraft.raft.entry import Entry
from miniraft.raft.message import AppendEntries, CommitNotice, ForwardProposals, RequestVote
from miniraft.server.peers.commit_notices import CommitNotices


class FakeLoop:
    def __init__(self):
        self.now, self.timer = 100.0, None

    def time(self):
        return self.now

    def call_later(self, _seconds, callback):
        self.timer = callback
        return self

    def cancel(self):
        self.timer = None

    def fire(self):
        timer, self.timer = self.timer, None
        timer()


def notices():
    loop, sent = FakeLoop(), []
    return loop, CommitNotices(loop, sent.extend), sent


def notice(receiver, commit):
    return CommitNotice(1, receiver, 1, commit, 1)


def append(receiver, commit):
    return AppendEntries(1, receiver, 1, 8, 1, commit, [Entry(1, 9, 0, b"x")])


def test_a_notice_is_sent_after_a_delay():
    loop, sender, sent = notices()
    sender.send([notice(2, 5), notice(3, 5)])
    assert sent == []
    loop.fire()
    assert sent == [notice(2, 5), notice(3, 5)]


def test_an_append_replaces_a_delayed_notice():
    loop, sender, sent = notices()
    sender.send([notice(2, 5), notice(3, 5)])
    sender.send([append(2, 5)])
    assert sent == [append(2, 5)]
    loop.fire()
    assert sent == [append(2, 5), notice(3, 5)]


def test_only_the_newest_notice_is_sent():
    loop, sender, sent = notices()
    sender.send([notice(2, 5)])
    sender.send([notice(2, 6)])
    loop.fire()
    assert sent == [notice(2, 6)]


def test_a_follower_that_forwards_proposals_is_notified_immediately():
    loop, sender, sent = notices()
    sender.received([ForwardProposals(2, 1, 1, 0, 1, entries=[Entry(0, 0, 0, b"x")], start_id=7)])
    sender.send([notice(2, 5)])
    assert sent == [notice(2, 5)]
    loop.now += 2
    sender.send([notice(2, 6)])
    assert sent == [notice(2, 5)]


def test_other_messages_are_sent_immediately():
    _, sender, sent = notices()
    vote = RequestVote(1, 2, 1, 0, 0, start_id=7)
    probe = AppendEntries(1, 3, 1, 0, 0, 0)
    sender.send([vote, notice(2, 5), probe])
    assert sent == [vote, probe]


def test_nothing_is_sent_after_stop():
    loop, sender, sent = notices()
    sender.send([notice(2, 5)])
    sender.stop()
    assert loop.timer is None
    assert sent == []
