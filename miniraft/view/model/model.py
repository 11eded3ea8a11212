"""The model of a cluster, built from what its members report. Does no I/O and reads no clock.

A source (`sources/`) feeds the model, and calls `advance` often. The model produces a `ClusterView` for the
terminal, and records (`records.py`) for the web UI in `history`. Times are in milliseconds since the epoch,
on the viewer's clock.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from miniraft.common.terminal import printable
from miniraft.local.membership import MemberStanding, Standing
from miniraft.local.partitions import link
from miniraft.pb.observer_pb2 import LEADER
from miniraft.view.model import partitions, records, roster
from miniraft.view.model.clusters import Responder, mismatch_words
from miniraft.view.model.elections import RaftState
from miniraft.view.model.events import CausalOrder, EventLog, moment
from miniraft.view.model.records import History
from miniraft.view.model.sentences import ROLES
from miniraft.view.model.state import (
    ClusterView,
    MemberView,
    ViewEvent,
    alarm_words,
    partition_words,
    quorum_words,
)
from miniraft.view.model.track import Track
from miniraft.view.model.writes import Writes

if TYPE_CHECKING:
    from miniraft.local.partitions import Links
    from miniraft.pb.observer_pb2 import ObserveResponse, State
    from miniraft.view.model.records import Record
    from miniraft.view.model.roster import Listed

HOLD_MS = 120  # a member sends at most every 50 ms
RECORD_INTERVAL_MS = 240  # of what changes all the time: timers, indexes
HEARD_MS = 1500  # a member that was silent for longer no longer counts as heard
_ALARMS = ("CORRUPT", "NOSPACE")


class Model:
    """The members, events and cut links of one cluster.

    `hold_ms` is how long an event waits for related events of other members. `interval_ms` is the least time
    between two records of values that change constantly.
    """

    def __init__(self, hold_ms: float = HOLD_MS, interval_ms: float = RECORD_INTERVAL_MS) -> None:
        self._interval_ms = interval_ms
        self.history = History()
        self.events = EventLog()
        self.members: tuple[Listed, ...] = ()  # the cluster's own list; empty until one is reported
        self.links: Links = frozenset()  # those that are cut
        self.names_by_peer_url: dict[str, str] = {}  # for members that have not started yet
        self._hold_ms = hold_ms
        self._tracks: dict[str, Track] = {}
        self._names: dict[int, str] = {}
        self._responders: dict[str, Responder] = {}  # by URL, because two clusters may use the same names
        self._mismatch = ""
        self._had_quorum = False
        self._alarms: tuple[str, ...] = ()
        self._order = CausalOrder(hold_ms)
        self._noted: list[ViewEvent] = []
        self._recorded: dict[tuple[str, str], tuple[float, Record]] = {}  # the last of each kind and member
        self._recorded_times_ms: dict[tuple[str, str], float] = {}  # likewise; a new process keeps them
        self._latest: tuple[State, float] | None = None  # of the member that had applied most, and when
        self._writes: Writes | None = None
        self._guessed_term = 0  # of the last election that only a status showed
        self._is_told_links = False
        self._reported: tuple[Links, float] = (frozenset(), 0.0)  # by the members, and since when

    # Input from a source ---------------------------------------------------------------------
    def expect(self, name: str, url: str, peer_url: str = "", number: int = 0) -> None:
        """Registers a member whose process the source runs itself, and reports on with `process`.

        `url` is its client URL. `number` is its row in the view; 0 keeps its number or takes the next.
        """
        track = self._track(name)
        track.number = number or track.number or 1 + max(other.number for other in self._tracks.values())
        track.url = url
        track.process = "stopped"
        self.names_by_peer_url[peer_url] = name

    def forget(self, name: str) -> None:
        """Undoes `expect`. The member stays visible only if it is in the cluster's member list."""
        self._tracks.pop(name, None)
        if any(member.name == name for member in self.members):
            self._track(name)

    def process(self, name: str, state: str, pid: int | None, started_ms: float, changed_ms: float) -> None:
        """Updates the process state of a member registered with `expect`. `MemberView` lists the states."""
        track = self._tracks[name]
        if started_ms != track.started_ms:
            track.raft = RaftState()
        if state != "running" or started_ms != track.started_ms:
            track.answers = False
            track.is_silent = False
            track.refusal = ""
        track.process = state
        track.pid = pid
        track.started_ms = started_ms
        track.changed_ms = max(track.changed_ms, changed_ms)

    def observed(
        self, response: ObserveResponse, now_ms: float, url: str = "", *, is_first: bool = False
    ) -> str:
        """Updates a member's state and events from its Observe response, and returns the member's name.

        `is_first` marks the first response of a stream, which repeats recent events. `url` is where it
        answered.
        """
        state = response.state
        track = self._track(self.name_in(state, url))
        if track.has_newer_than(state):
            return track.name
        for member in self.listed_in(state):
            self._names.setdefault(member.id, member.name)
        self._names[state.member_id] = track.name
        track.url = track.url if track.number else url or track.url
        if response.missed_events:
            self._say(now_ms, track.name, f"{response.missed_events} events were missed", "event")
        for told in track.take(response, now_ms, is_first=is_first):
            if told.step and told.step.what == "elected" and not track.is_detailed:
                leader = self._tracks.get(told.member)
                if told.step.term == self._guessed_term or (leader and leader.is_detailed):
                    continue  # another member's status has shown it, or the leader tells it
                self._guessed_term = told.step.term
            self._order.add(told, now_ms)
        return track.name

    def found_at(self, url: str, state: State | None) -> None:
        """Notes which member answers at a URL, whichever cluster it belongs to. None: no member does."""
        if state is None:
            self._responders.pop(url, None)
        else:
            lineage = state.lineage if state.start_id else None
            self._responders[url] = Responder(self.name_in(state, url), state.cluster_id, lineage)

    def silent(self, name: str, now_ms: float) -> None:
        """Marks a member as not answering the viewer. Ignores an unknown name."""
        if name in self._tracks:
            self._tracks[name].fall_silent(now_ms)

    def closed(self, name: str) -> None:
        """Notes that a silent member has closed or refused a connection, which a paused one never does."""
        if name in self._tracks:
            self._tracks[name].absence = "closed"

    def refused(self, name: str, refusal: str, now_ms: float) -> None:
        """Notes that a member refuses the viewer. `refusal` says why, and what to do."""
        if name in self._tracks:
            self._tracks[name].refuse(printable(refusal), now_ms)

    def cut(self, links: Links, now_ms: float, *, is_network: bool = True) -> None:
        """Sets the cut links to exactly these, and adds an event if they have changed.

        With `is_network`, the source controls the network. Otherwise the members' reports update the links.
        """
        self._is_told_links = is_network
        self._change_links(frozenset(link(*ends) for ends in links), now_ms)
        self._reported = self.links, now_ms

    def note(self, event: ViewEvent) -> None:
        """Adds an event that comes from the source instead of a member, such as a command of the user."""
        self._noted.append(event._replace(member=printable(event.member), text=printable(event.text)))

    # Output ----------------------------------------------------------------------------------
    def name_of(self, member_id: int) -> str:
        """Returns a member's name, else its id in hexadecimal; empty for 0."""
        return self._names.get(member_id, f"{member_id:x}") if member_id else ""

    def name_in(self, state: State, url: str = "") -> str:
        """Returns the display name of the member that reported `state` from `url`."""
        names = [track.name for track in self._tracks.values() if track.number and track.url == url]
        if any(member.name for member in state.members if member.id == state.member_id):
            names += [member.name for member in self.listed_in(state) if member.id == state.member_id]
        return names[0] if names else roster.safe_name(state.name) or self.name_of(state.member_id)

    def listed_in(self, state: State) -> tuple[Listed, ...]:
        """Returns the member list in a member's state, sorted and with distinct names."""
        return roster.listed(state.members, self.names_by_peer_url)

    def expected_at(self, url: str) -> str:
        """Returns the name of the member that the source runs at a URL, or empty."""
        return next((track.name for track in self._tracks.values() if track.number and track.url == url), "")

    def state_of(self, name: str) -> State | None:
        """Returns the state that a member last reported, or None if the member does not answer now."""
        track = self._tracks.get(name)
        return track.state if track and track.answers else None

    @property
    def is_detailed(self) -> bool:
        """Whether any member streams its events instead of only its status. True until one has answered."""
        tracks = [track for track in self._tracks.values() if track.state]
        return not tracks or any(track.is_detailed for track in tracks)

    def view(self) -> ClusterView:
        """Returns the current state of the cluster."""
        listed = {member.name: member for member in self.members}
        shown = [
            track for track in self._tracks.values() if track.number or track.name in listed or not listed
        ]
        shown.sort(key=lambda track: (not track.number, track.number, roster.by_name(track.name)))
        members: list[MemberView] = []
        for track in shown:
            number = track.number or (members[-1].number + 1 if members else 1)
            members.append(self._member_view(track, number, listed.get(track.name)))
        view = ClusterView("", tuple(members), self.events.newest_last(), links=tuple(sorted(self.links)))
        return view._replace(
            sides=partitions.sides(view),
            mismatch=self._mismatch,
            had_quorum=self._had_quorum,
            alarms=self._alarms,
        )

    def standing(self) -> Standing:
        """Returns the members, the leader and the cut links, as input for checking a membership change."""
        view, members = self.view(), []
        for listed in self.members:
            seen = view.member(listed.name)
            members.append(
                MemberStanding(
                    listed.id,
                    listed.name,
                    listed.peer_urls,
                    is_learner=listed.is_learner,
                    has_started=seen.has_started,
                    is_alive=seen.is_alive,
                    leader=seen.leader,
                    applied_index=seen.answer.applied_index if seen.answer else 0,
                    acts_as_learner=seen.answer is not None and seen.answer.learner,
                )
            )
        return Standing(
            tuple(members), view.leader.name if view.leader else "", self.links, quorum_words(view)
        )

    def advance(self, now_ms: float) -> list[ViewEvent]:
        """Adds a record to `history` for each change since the last call; returns the new events in order."""
        self._follow_mismatch(now_ms)
        self._follow_cluster(now_ms)
        self._follow_links(now_ms)
        view = self.view()
        self._had_quorum |= view.can_lose >= 0
        if self.members:
            urls = {member.name: member.client_url for member in view.members}
            members = (
                member._replace(client_urls=member.client_urls and (urls[member.name],))
                for member in self.members
            )
            self._record(records.membership_record(members, now_ms), now_ms)
        for member in view.members:
            self._record_process(member, now_ms)
        self._release(now_ms)
        for member in view.members:
            self._record_state(self._tracks[member.name], member, now_ms)
        if view.links or ("cuts", "") in self._recorded:
            self._record(records.cuts_record(view, now_ms), now_ms)
        events, self._noted = self.events.add(self._noted), []
        for event in events:
            self.history.add(records.event_record(event))
        return events

    # One member ------------------------------------------------------------------------------
    def _track(self, name: str) -> Track:
        if name not in self._tracks:
            self._tracks[name] = Track(name, self.name_of)
        return self._tracks[name]

    def _member_view(self, track: Track, number: int, listed: Listed | None) -> MemberView:
        answer = None if self._is_foreign(track) else track.answer
        return MemberView(
            number,
            track.name,
            track.url or (listed.url if listed else ""),
            track.pid,
            track.process,
            answer,
            self.name_of(answer.leader_id) if answer else "",
            track.started_ms / 1000,
            track.state_ms / 1000,
            track.changed_ms / 1000,
            is_learner=listed is not None and listed.is_learner,
            is_listed=listed is not None or not self.members,
            has_started=listed is None or bool(listed.client_urls),
            is_heard=listed is not None and not (track.number or track.state) and self._is_heard(listed.id),
            refusal=track.refusal,
            absence=track.absence if track.process == "unreachable" else "",
        )

    def _is_heard(self, member_id: int) -> bool:
        return any(
            state.leader == member_id
            or any(
                m.id == member_id and m.HasField("silence_ms") and m.silence_ms < HEARD_MS
                for m in state.members
            )
            for _, state in self._answering()
        )

    def _release(self, now_ms: float) -> None:
        for told in self._order.release(now_ms):
            track = self._tracks.get(told.member)
            if told.step and track and track.is_detailed and told.time_ms >= track.started_ms:
                track.raft = track.raft.after(told.step, told.member)
                self._record(records.raft_record(told.member, round(told.time_ms, 3), track.raft), now_ms)
            if told.text:
                self.note(
                    ViewEvent(moment(told.time_ms / 1000), told.member, told.text, "election", told.step)
                )

    def _record_process(self, member: MemberView, now_ms: float) -> None:
        record = records.process_record(member, self._tracks[member.name].changed_ms or now_ms)
        last = self._recorded.get(("process", member.name))
        if last and last[1]["started"] != record["started"]:  # a new process has told nothing yet
            for kind in ("answer", "raft", "log"):
                self._recorded.pop((kind, member.name), None)
        self._record(record, now_ms)

    def _record_state(self, track: Track, member: MemberView, now_ms: float) -> None:
        name = track.name
        state = track.state
        time_ms = track.state_ms
        if member.state == "running" and (track.answers or track.is_silent):
            record = records.answer_record(member, time_ms)
            _, last = self._recorded.get(("answer", name), (0.0, {}))
            before, answer = last.get("answer"), record["answer"]
            is_minor = before and answer and all(before[key] == answer[key] for key in ("term", "leader"))
            self._record(record, now_ms, self._interval_ms if is_minor else 0)
        if state is None or member.answer is None or not track.is_detailed:
            return
        told = (ROLES.get(state.role, ""), state.term, member.leader)
        if track.raft[:3] != told and not self._order.holds(name):  # no event says so, or it was missed
            track.raft = track.raft._replace(role=told[0], term=told[1], leader=told[2])
            self._record(records.raft_record(name, time_ms, track.raft), now_ms)
        for kind, make in (("pulse", records.pulse_record), ("log", records.log_record)):
            when_ms, _ = self._recorded.get((kind, name), (0.0, {}))
            if abs(now_ms - when_ms) >= self._interval_ms and track.recorded.get(kind) is not state:
                track.recorded[kind] = state
                self._record(make(name, time_ms, state, self.name_of), now_ms)

    def _record(self, record: Record, now_ms: float, interval_ms: float = 0) -> None:
        """Adds a record to the history, unless it equals the last of its kind or follows it too soon.

        The web UI takes the latest time as the present, so no record is dated before the last of its kind.
        """
        key = record["kind"], record.get("member", "")
        when_ms, last = self._recorded.get(key, (0.0, None))
        times = {"time": 0, "asked": 0}
        is_same = last is not None and last | times == record | times and record["kind"] != "pulse"
        if not is_same and abs(now_ms - when_ms) >= interval_ms:  # the clock may have been set back
            time_ms = max(record["time"], self._recorded_times_ms.get(key, 0.0))
            record["time"] = self._recorded_times_ms[key] = time_ms
            self._recorded[key] = now_ms, record
            self.history.add(record)

    # The whole cluster -----------------------------------------------------------------------
    def _answering(self) -> list[tuple[Track, State]]:
        return [(track, track.state) for track in self._tracks.values() if track.answers and track.state]

    def _is_foreign(self, track: Track) -> bool:
        return bool(track.state and self._latest and track.state.cluster_id != self._latest[0].cluster_id)

    def _follow_mismatch(self, now_ms: float) -> None:
        text = mismatch_words(self._responders)
        if text == self._mismatch:
            return
        self._mismatch = text
        self._record({"kind": "mismatch", "time": now_ms, "text": text}, now_ms)
        if text:
            self._say(now_ms, "", text.replace("\n", " | "), "problem")
        else:
            self._say(now_ms, "", "the endpoints that answer belong to one cluster again", "event")

    def _follow_cluster(self, now_ms: float) -> None:
        """Updates the member list, alarms and count of writes from the member that has applied the most."""
        answering = self._answering()
        if not answering:
            return
        latest, latest_ms = self._latest or (None, 0.0)
        votes = Counter(_origin(state) for _, state in answering)
        origin = max(
            votes,
            key=lambda candidate: (votes[candidate], latest is not None and candidate == _origin(latest)),
        )
        track, state = max(
            (pair for pair in answering if _origin(pair[1]) == origin),
            key=lambda pair: (pair[1].applied_index, pair[1].term),
        )
        if latest is None:
            self._begin(state, now_ms)
        elif _has_other_history(state, latest):
            self._begin(state, now_ms, was_restored=True)
        elif state.applied_index < latest.applied_index:
            if state.role != LEADER or state.applied_index < state.last_index:
                return  # the members that know more do not answer
            # A leader holds all that was committed before it started, unless the cluster was restored.
            self._begin(state, now_ms, was_restored=track.started_ms > latest_ms)
        else:
            self._take_members(state, track.state_ms, is_news=bool(latest.leader))
        self._latest = state, track.state_ms
        self._follow_alarms(state, now_ms)
        self._follow_writes(track, state, now_ms)

    def _begin(self, state: State, now_ms: float, *, was_restored: bool = False) -> None:
        self._writes = None
        self._take_members(state, now_ms, is_news=False)
        if was_restored:
            text = f"a new history begins at revision {state.revision}: the cluster was restored or replaced"
            self._say(now_ms, "", text, "restore")

    def _take_members(self, state: State, time_ms: float, *, is_news: bool) -> None:
        members = self.listed_in(state)
        if not members or members == self.members:
            return
        for name, text in roster.changes(self.members, members) if is_news and self.members else ():
            self._say(time_ms, name, text, "membership")
        self.members = members
        names = {member.name for member in members}
        for member in members:
            self._names[member.id] = self._track(member.name).name
        self._tracks = {name: track for name, track in self._tracks.items() if track.number or name in names}

    def _follow_alarms(self, state: State, now_ms: float) -> None:
        alarms = tuple(name for name in _ALARMS if any(f"alarm:{name}" in error for error in state.errors))
        if alarms != self._alarms:
            self._alarms = alarms
            self._record({"kind": "alarms", "time": now_ms, "names": list(alarms)}, now_ms)
            self._say(now_ms, "", alarm_words(alarms), "problem" if alarms else "event")

    def _follow_writes(self, track: Track, state: State, now_ms: float) -> None:
        if self._writes is None:
            if state.leader and state.applied_index >= state.commit_index:  # it no longer replays its log
                self._writes = Writes(state)
            return
        self._writes.see(state, track.state_ms)
        if due := self._writes.sentence(now_ms):
            time_ms, origin, text = due
            self._say(time_ms, self.name_of(origin or state.leader), text, "write")

    def _follow_links(self, now_ms: float) -> None:
        """Updates the cut links.

        A link is cut if the member at either end says so, and is unchanged while neither answers.
        """
        names = {member.name for member in self.members}
        links = {ends for ends in self.links if not names or names.issuperset(ends)}
        if self._is_told_links:
            self._change_links(frozenset(links), now_ms)
            return
        answering = [(track, state) for track, state in self._answering() if track.name in names]
        links = {ends for ends in links if not any(track.name in ends for track, _ in answering)}
        for track, state in answering:
            peers = {self.name_of(member.id) for member in state.members if member.is_cut} & names
            links |= {link(track.name, peer) for peer in peers}
        if links != self._reported[0]:
            self._reported = frozenset(links), now_ms
        if abs(now_ms - self._reported[1]) >= 3 * self._hold_ms:  # lets all members report the same change
            self._change_links(*self._reported)

    def _change_links(self, links: Links, time_ms: float) -> None:
        if links != self.links:
            self.links = links
            self._say(time_ms, "", partition_words(self.view()) or "healed: no link is cut", "partition")

    def _say(self, time_ms: float, member: str, text: str, kind: str) -> None:
        self.note(ViewEvent(moment(time_ms / 1000), member, text, kind))


def _has_other_history(state: State, earlier: State) -> bool:
    tell_lineage = state.start_id and earlier.start_id  # a status has none
    return state.cluster_id != earlier.cluster_id or (bool(tell_lineage) and state.lineage != earlier.lineage)


def _origin(state: State) -> tuple[int, str]:
    """Returns a member's cluster id and lineage. Members share a history only if both are equal."""
    return state.cluster_id, state.lineage
