"""Runs test scripts: text files with commands for a cluster and their expected output.

A line that begins with `$` is a command; the lines below it, up to the next command, an empty
line or a comment, are its output. Commands:

    members 1 2 3 [learners 4] [joining 5] [check-quorum off] [pre-vote off] [max-append-bytes N]
    log M: TERM TERM ...     before the members start: M's log (and its current term, the last)
    start                    after `log` lines
    timeout M                M hears nothing until its election timeout passes
    tick N [M ...]           N heartbeat intervals pass (for M ...), all messages are delivered
    deliver                  messages are delivered until none are left
    deliver S>R              only the messages in flight from S to R are delivered
    drop [S>R]               the messages in flight (from S to R) are lost
    cut M ... / heal         partitions M ... from the others / ends all partitions
    propose M a b ...        clients ask M to append
    read M                   a client of M wants a linearizable read
    change M WHAT X          M proposes: add-voter, add-learner, promote, remove
    transfer M X             M is asked to transfer leadership to X
    unreachable M X          M's transport has lost messages to X
    disconnected M X         X has closed its connection to M
    crash M / restart M      M loses what is not on its disk / starts from its disk
    hold-disk M / sync M     M's writes are not synced / its pending writes become durable
    release-disk M           M's writes become durable at once again
    checkpoint M / compact M M's state machine is made durable / its log is compacted up to there
    quietly COMMAND          runs COMMAND without output
    status                   prints each member's role, term, indexes and configuration
    logs                     prints the terms of each member's entries; ? marks uncommitted ones
    stores                   prints the payloads that each member has applied
"""

from __future__ import annotations

import shlex

from miniraft.raft import message as rpc
from miniraft.raft import observation
from miniraft.raft.message import RejectReason, VoteResult
from miniraft.raft.read_index import FAILED
from miniraft.raft.state import ConfigChangeKind, ConfigState, ProposalDropped
from tests.raft.harness import RaftCluster, entries_of

CHANGES = {
    "add-voter": ConfigChangeKind.ADD_VOTER,
    "add-learner": ConfigChangeKind.ADD_LEARNER,
    "promote": ConfigChangeKind.PROMOTE,
    "remove": ConfigChangeKind.REMOVE,
}


class ScriptRunner:
    """Runs a script and returns it with the actual output."""

    def __init__(self):
        self.cluster = None
        self.lines = []
        self.quiet = False
        self.logs = {}
        self.pending = None
        self.reads = 0

    def run(self, text):
        written = []
        skipping = False
        for line in text.splitlines():
            if line.startswith("$ "):
                self.lines = []
                self.command(line[2:])
                written += [line, *self.lines]
                skipping = True
            elif not line or line.startswith("#"):
                written.append(line)
                skipping = False
            elif not skipping:
                raise ValueError(f"not a command, a comment or the output of a command: {line!r}")
        return "\n".join(written) + "\n"

    def emit(self, line):
        if not self.quiet:
            self.lines.append(line)

    def command(self, line):
        name, *words = shlex.split(line)
        if name == "quietly":
            self.quiet = True
            self.command(line.split(maxsplit=1)[1])
            self.quiet = False
            return
        getattr(self, "do_" + name.replace("-", "_"))(*words)
        if self.cluster:
            self.cluster.run()

    # Setting up ------------------------------------------------------------------------------
    def do_members(self, *words):
        groups = {"voters": [], "learners": [], "joining": []}
        settings, current = {}, "voters"
        words = list(words)
        while words:
            word = words.pop(0)
            if word in groups:
                current = word
            elif word in ("check-quorum", "pre-vote"):
                settings[word.replace("-", "_")] = words.pop(0) == "on"
            elif word == "max-append-bytes":
                settings["max_append_bytes"] = int(words.pop(0))
            else:
                groups[current].append(int(word))
        self.pending = (groups, settings)
        self.logs = {}
        self.cluster = None

    def do_log(self, member, *terms):
        self.logs[int(member.rstrip(":"))] = [int(term) for term in terms]

    def do_start(self):
        groups, settings = self.pending
        logs = {member: entries_of(*terms) for member, terms in self.logs.items()}
        terms = {member: terms[-1] for member, terms in self.logs.items()}
        self.cluster = RaftCluster(
            groups["voters"],
            groups["learners"],
            logs=logs,
            terms=terms,
            joining=groups["joining"],
            **settings,
        )
        self.cluster.on_deliver = self.emit_message
        for host in self.cluster.hosts.values():
            host.listener = self.emit_ready

    # Time and network ------------------------------------------------------------------------

    def do_timeout(self, member):
        raft = self.cluster[int(member)]
        term, role = raft.term, raft.role
        for _ in range(100):
            raft.tick()
            if (raft.term, raft.role) != (term, role) or raft.outbox.observations:
                return
        raise AssertionError(f"member {member} does not time out")

    def do_tick(self, count, *members):
        self.cluster.tick(int(count), [int(member) for member in members])

    def do_deliver(self, link=None):
        if link is None:
            self.cluster.settle()
            return
        sender, receiver = map(int, link.split(">"))
        for message in self._take_messages(lambda m: (m.sender, m.receiver) == (sender, receiver)):
            self.cluster.deliver(message)

    def do_drop(self, link=None):
        sender, receiver = map(int, link.split(">")) if link else (None, None)
        lost = self._take_messages(lambda m: link is None or (m.sender, m.receiver) == (sender, receiver))
        for message in lost:
            self.emit(f"lost: {describe(getattr(message, 'message', message))}")

    def _take_messages(self, chosen):
        queue = self.cluster.queue
        taken = [message for message in queue if chosen(message)]
        kept = [message for message in queue if not chosen(message)]
        queue.clear()
        queue.extend(kept)
        return taken

    def do_cut(self, *members):
        self.cluster.cut(*map(int, members))

    def do_heal(self):
        self.cluster.heal()

    # Requests --------------------------------------------------------------------------------
    def _try(self, member, request):
        try:
            request()
        except ProposalDropped as error:
            self.emit(f"n{member}: refused: {error}")

    def do_propose(self, member, *payloads):
        raft = self.cluster[int(member)]
        self._try(member, lambda: raft.propose([payload.encode() for payload in payloads]))

    def do_read(self, member):
        self.reads += 1
        self.cluster[int(member)].read_index(self.reads)

    def do_change(self, member, what, target):
        raft = self.cluster[int(member)]
        payload = f"{CHANGES[what]} {target}".encode()
        self._try(member, lambda: raft.propose_config_change(payload))

    def do_transfer(self, member, target):
        self.cluster[int(member)].transfer_leadership(int(target))

    def do_unreachable(self, member, target):
        self.cluster[int(member)].report_unreachable(int(target))

    def do_disconnected(self, member, target):
        self.cluster[int(member)].report_disconnected(int(target))

    # Members ---------------------------------------------------------------------------------
    def do_crash(self, member):
        self.cluster.hosts[int(member)].crash()

    def do_restart(self, member):
        host = self.cluster.hosts[int(member)]
        host.auto_sync = True
        host.start()

    def do_hold_disk(self, member):
        self.cluster.hosts[int(member)].auto_sync = False

    def do_sync(self, member):
        self.cluster.hosts[int(member)].sync()

    def do_release_disk(self, member):
        self.cluster.hosts[int(member)].auto_sync = True
        self.do_sync(member)

    def do_checkpoint(self, member):
        self.cluster.hosts[int(member)].checkpoint()

    def do_compact(self, member):
        self.cluster.hosts[int(member)].compact()

    # Inspection ------------------------------------------------------------------------------
    def do_status(self):
        for member, host in self.cluster.hosts.items():
            if not host.alive:
                self.emit(f"n{member}: down")
                continue
            raft = host.raft
            self.emit(
                f"n{member}: {raft.role}, term {raft.term}, leader {name_of(raft.leader)}, "
                f"log {raft.first_index}..{raft.last_index}, durable {raft.durable}, "
                f"committed {raft.committed}, applied {raft.applied}, {describe_config(raft.config)}"
            )
            for follower_id, follower in sorted(raft.replication.followers.items()):
                kind = "learner " if follower_id in raft.config.learners else ""
                self.emit(
                    f"    {kind}n{follower_id}: {follower.state}, match {follower.match}, "
                    f"next {follower.next}, in flight {len(follower._inflight)}"
                )

    def do_logs(self):
        for member, host in self.cluster.hosts.items():
            committed = host.raft.committed
            terms = [f"{term}{'' if at <= committed else '?'}" for at, term in enumerate(host.log_terms(), 1)]
            self.emit(f"n{member}: {' '.join(terms)}")

    def do_stores(self):
        for member, host in self.cluster.hosts.items():
            self.emit(f"n{member}: {b' '.join(host.store.data).decode()}")

    # Output ----------------------------------------------------------------------------------
    def emit_message(self, message):
        self.emit(describe(message))

    def emit_ready(self, host, ready):
        name = f"n{host.member_id}"
        for seen in ready.observations:
            self.emit(f"{name}: {describe_observation(seen)}")
        for read in ready.read_states:
            outcome = "failed" if read.index < 0 else f"may be served once {read.index} is applied"
            self.emit(f"{name}: read {read.context} {outcome}")
        if ready.snapshot:
            self.emit(f"{name}: installs snapshot at {position(ready.snapshot.index, ready.snapshot.term)}")
        if ready.committed:
            entries = ", ".join(describe_entry(entry) for entry in ready.committed)
            self.emit(f"{name}: applies {entries}")


def name_of(member):
    return f"n{member}" if member else "nobody"


def position(index, term):
    return f"{index} (term {term})"


def describe_entry(entry):
    if entry.kind == 1:
        kind, member = map(int, entry.data.split())
        what = next(name for name, number in CHANGES.items() if number == kind)
        return f"{entry.index}={what} n{member}"
    return f"{entry.index}={entry.data.decode() or 'no-op'}"


def describe_config(config: ConfigState):
    text = "voters " + " ".join(map(str, config.voters))
    return text + (" learners " + " ".join(map(str, config.learners)) if config.learners else "")


def describe(message):
    head = f"n{message.sender} -> n{message.receiver}: {type(message).__name__} term {message.term}"
    return head + describe_contents(message)


def describe_contents(message):  # noqa: C901 (one line for each kind)
    match message:
        case rpc.AppendEntries(entries=entries):
            added = ": " + ", ".join(map(describe_entry, entries)) if entries else ""
            after = position(message.previous_index, message.previous_term)
            return f", after {after}{added}, commit {message.commit}"
        case rpc.AppendEntriesReply(match_index=match_index):
            return f", has {match_index}"
        case rpc.AppendEntriesRejection(previous_index=previous, reason=reason):
            hint = position(message.hint_index, message.hint_term)
            advice = f", try {hint}" if reason == RejectReason.LOG_MISMATCH else ""
            return f", rejects {previous}: {RejectReason(reason).name}{advice}"
        case rpc.CommitNotice(commit=commit, commit_term=commit_term):
            return f", commit {position(commit, commit_term)}"
        case rpc.RequestVote(pre_vote=pre_vote, is_transfer=is_transfer):
            end = position(message.last_index, message.last_term)
            pre = " (pre-vote)" if pre_vote else ""
            return f"{pre}, log ends at {end}" + (", asked by the leader" if is_transfer else "")
        case rpc.RequestVoteReply(pre_vote=pre_vote, result=result):
            outcome = "granted" if message.granted else f"refused: {VoteResult(result).name}"
            return f", {'pre-vote' if pre_vote else 'vote'} for term {message.campaign_term} {outcome}"
        case rpc.Heartbeat(commit=commit, read_round=read_round):
            return f", commit {commit}" + (f", read round {read_round}" if read_round else "")
        case rpc.HeartbeatReply(read_round=read_round):
            return f", read round {read_round}" if read_round else ""
        case rpc.InstallSnapshot(snapshot=snapshot):
            return f", at {position(snapshot.index, snapshot.term)}"
        case rpc.ForwardProposals(entries=entries):
            return f": {b' '.join(entry.data for entry in entries).decode()}"
        case rpc.ReadIndex(context=context):
            return f", read {context}"
        case rpc.ReadIndexReply(context=context, index=index):
            return f", read {context} " + ("refused" if index == FAILED else f"at {index}")
        case rpc.TransferLeadership(target=target):
            return f", to n{target}"
    return ""


def describe_observation(seen):  # noqa: C901 (one line for each kind)
    match seen:
        case observation.ElectionStarted(term, True, ticks, "disconnected"):
            return f"the leader's connection closed {ticks} ticks ago at most, pre-candidate for term {term}"
        case observation.ElectionStarted(term, True, ticks, _):
            return f"timeout after {ticks} ticks, pre-candidate for term {term}"
        case observation.ElectionStarted(term, False, ticks, "timeout" | "disconnected"):
            return f"candidate in term {term}, {ticks} ticks without a leader"
        case observation.ElectionStarted(term, False, _, _):
            return f"candidate in term {term}, asked by the leader"
        case observation.VoteCast(term, candidate, pre_vote, reason, granted=granted):
            kind = "pre-vote" if pre_vote else "vote"
            outcome = "grants" if granted else "refuses"
            because = "" if granted else f": {VoteResult(reason).name}"
            return f"{outcome} n{candidate} its {kind} for term {term}{because}"
        case observation.VoteReceived(_, voter, pre_vote, reason, yes, no, quorum, granted=granted):
            kind = "pre-vote" if pre_vote else "vote"
            outcome = "" if granted else f" refused ({VoteResult(reason).name})"
            return f"{kind} of n{voter}{outcome}, {yes} of {quorum} needed" + (
                f", {no} against" if no else ""
            )
        case observation.LeaderElected(term):
            return f"leader of term {term}"
        case observation.LeaderChanged(term, leader, previous):
            return f"term {term}, follows {name_of(leader)} (before: {name_of(previous)})"
        case observation.SteppedDown(term, role, reason):
            return f"term {term}, {role} steps down: {reason}"
        case observation.LogTruncated(_, first, last):
            return f"removes entries {first}..{last}"
        case observation.SnapshotNeeded(follower, following, first):
            return f"n{follower} needs {following}, the log begins at {first}: snapshot"
        case observation.TransferStarted(_, target, stalled_ticks):
            because = f", its disk hangs for {stalled_ticks} ticks" if stalled_ticks else ""
            return f"transfers leadership to n{target}{because}"
        case observation.TransferAborted(_, target):
            return f"gives up handing over to n{target}"
    raise ValueError(f"cannot describe {seen}")
