"""The checkers find bugs planted in watches within a few seeds."""

from dataclasses import replace

import pytest

from miniraft.sim.options import Options
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.watch import hub
from miniraft.storage.watch.hub import WatchHub
from miniraft.storage.watch.stream import Notice, WatcherState, WatchStream
from tests.sim.planted import expect_violation

pytestmark = pytest.mark.slow

WATCHED = Options(safety_ms=6_000, watch_clients=6, keys=3, snapshot_count=40, catchup_entries=1)
PAUSING = replace(WATCHED, watch_clients=12, watch_pause_us=50_000, compaction_share=0)


def test_skipping_a_revision_when_a_watch_resumes(monkeypatch):
    add = WatchHub.add

    def late(self, watcher):
        if watcher.start_revision > 1:
            watcher.next_revision += 1
        add(self, watcher)

    monkeypatch.setattr(WatchHub, "add", late)
    expect_violation(", receives", WATCHED)


def test_repeating_a_revision_when_a_watch_resumes(monkeypatch):
    add = WatchHub.add

    def early(self, watcher):
        watcher.next_revision = max(watcher.next_revision - 1, 0)
        add(self, watcher)

    monkeypatch.setattr(WatchHub, "add", early)
    expect_violation(", receives", WATCHED)


def test_sending_events_before_the_start_revision(monkeypatch):
    """A lagging member applies changes that the client has already received from another member."""

    push = WatchHub._push

    def push_to_all(self, watchers, *what):
        for watcher in watchers:
            watcher.next_revision = 0
        return push(self, watchers, *what)

    monkeypatch.setattr(WatchHub, "_push", push_to_all)
    expect_violation(", receives", WATCHED)


def test_skipping_the_history(monkeypatch):
    def begin_at_once(self, watcher):
        self.watcher_count += 1
        self.join_synced(watcher)

    monkeypatch.setattr(WatchHub, "add", begin_at_once)
    expect_violation(", receives", WATCHED)


def test_dropping_events_when_the_stream_is_full(monkeypatch):
    def send(self, watcher, events):
        watcher.stream.push_events(watcher, events[-1].revision, events)

    monkeypatch.setattr(WatchHub, "_send", send)
    expect_violation([", receives", "reports progress"], WATCHED)


def test_skipping_the_events_in_a_snapshot(monkeypatch):
    def switch(self, keyspace):
        self._keyspace.on_changes = None
        self._keyspace = keyspace
        self._replay.replace_keyspace(keyspace)
        if self._synced_count:
            keyspace.on_changes = self._on_changes

    monkeypatch.setattr(WatchHub, "replace_keyspace", switch)
    cut_off = Options(
        watch_clients=6, partition_rate=1, fault_ms=(500, 2_000), snapshot_count=5, catchup_entries=1
    )
    expect_violation([", receives", "reports progress"], cut_off)


def test_a_revision_in_two_messages(monkeypatch):
    push = WatchStream.push_events

    def one_by_one(self, watcher, revision, events):
        return all(push(self, watcher, revision, [event]) for event in events)

    monkeypatch.setattr(WatchStream, "push_events", one_by_one)
    expect_violation(", receives", WATCHED)


def test_progress_ahead_of_events(monkeypatch):
    monkeypatch.setattr(WatchStream, "_is_complete", lambda self, watcher: True)
    expect_violation("reports progress up to", WATCHED)


def test_progress_ahead_of_gathered_events(monkeypatch):
    request = WatchStream.request_progress

    def request_progress(self):
        synced = [watcher.state is WatcherState.SYNCED for watcher in self.watchers.values()]
        if synced and all(synced) and any(watcher.gathered for watcher in self.watchers.values()):
            self._push_notice(Notice(-1, self._hub.revision))
        else:
            request(self)

    monkeypatch.setattr(WatchStream, "request_progress", request_progress)
    expect_violation("reports progress up to", PAUSING)


def test_replaying_only_the_last_of_the_gathered_events(monkeypatch):
    send = WatchHub._send

    def from_the_last(self, watcher, events):
        send(self, watcher, events)
        if watcher.state is WatcherState.SLOW:
            watcher.next_revision = events[-1].revision

    monkeypatch.setattr(WatchHub, "_send", from_the_last)
    expect_violation([", receives", "reports progress"], PAUSING)


def test_progress_between_the_events_of_a_revision(monkeypatch):
    push = WatchStream.push_events

    def halves(self, watcher, revision, events):
        if len(events) == 1:
            return push(self, watcher, revision, events)
        done = push(self, watcher, revision, events[:1])
        self.request_progress()
        return push(self, watcher, revision, events[1:]) and done

    monkeypatch.setattr(WatchStream, "push_events", halves)
    expect_violation(", receives", WATCHED)


def test_silently_skipping_compacted_revisions(monkeypatch):
    def skip(self, watcher, compact_revision):
        self._hub._replay._advance(watcher, [], compact_revision - 1)

    monkeypatch.setattr(WatchStream, "end_compacted", skip)
    expect_violation(", receives", WATCHED)


def test_reporting_a_wrong_compact_revision(monkeypatch):
    end = WatchStream.end_compacted
    monkeypatch.setattr(
        WatchStream, "end_compacted", lambda self, watcher, revision: end(self, watcher, revision + 1)
    )
    expect_violation("is cancelled for a compaction at", WATCHED)


def test_cancelling_a_watch_whose_revision_is_not_compacted(monkeypatch):
    may_continue = WatchHub.may_continue

    def strict(self, watcher):
        if may_continue(self, watcher) and watcher.next_revision == self._keyspace.compact_revision:
            watcher.stream.end_compacted(watcher, self._keyspace.compact_revision)
        return may_continue(self, watcher)

    monkeypatch.setattr(WatchHub, "may_continue", strict)
    expect_violation("is cancelled for a compaction at", WATCHED)


def test_prev_kv_of_another_revision(monkeypatch):
    pair_before = Keyspace.pair_before
    monkeypatch.setattr(
        Keyspace, "pair_before", lambda self, key, revision: pair_before(self, key, revision - 1)
    )
    expect_violation(["with the wrong prev_kv", "without its prev_kv"], WATCHED)


def test_prev_kv_left_out(monkeypatch):
    monkeypatch.setattr(Keyspace, "pair_before", lambda self, key, revision: None)
    expect_violation("without its prev_kv", WATCHED)


def test_ignoring_filters(monkeypatch):
    for name in ("_keeps_puts", "_keeps_deletes"):
        monkeypatch.setattr(f"miniraft.storage.watch.index.{name}", lambda watcher: True)
    expect_violation(", receives", WATCHED)


def test_ranges_that_are_too_wide(monkeypatch):
    wanting = hub.WatcherIndex.wanting

    def all_of_them(self, change):
        return [*dict.fromkeys([*wanting(self, change), *wanting(self, change._replace(key=b"key0"))])]

    monkeypatch.setattr(hub.WatcherIndex, "wanting", all_of_them)
    expect_violation(", receives", WATCHED)


def test_sending_an_uncommitted_revision(monkeypatch):
    event_of = hub.event_of

    def ahead(keyspace, revision, change, watchers):
        event = event_of(keyspace, revision, change, watchers)
        event.revision += 1
        return event

    monkeypatch.setattr(hub, "event_of", ahead)
    expect_violation("the committed log ends at", WATCHED)


def test_a_watch_that_is_never_caught_up(monkeypatch):
    monkeypatch.setattr(WatchHub, "replay_step", lambda self: False)
    expect_violation("has not caught up", WATCHED)


def test_a_watch_that_continues_after_it_is_cancelled(monkeypatch):
    def cancel(self, watch_id):
        watcher = self.watchers.get(watch_id)
        if watcher is not None and watcher.state is not WatcherState.SLOW:
            self._push_notice(Notice(watch_id, self._hub.revision, canceled=True))

    monkeypatch.setattr(WatchStream, "cancel", cancel)
    expect_violation("is unknown or cancelled", WATCHED)
