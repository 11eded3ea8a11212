// Keeps the server's records and reconstructs the state of the cluster at any time. Does no drawing.
//
// Each member has three tracks of records, each sorted by time: its process, its status, and its part in elections
// from its log. They arrive with different delays. The state at a time combines the latest record of each track.

import { Messages } from "./messages.js";
import { Values } from "./values.js";

const NO_CUTS = { time: 0, links: [], sides: [] };
const LOG_LAG_MS = 2000; // at most, behind the status
const KEPT = { pulse: 500, log: 1000 }; // records of one member; 500 pulses are two minutes

// Returns the index of the last record at or before a time, or -1.
function lastAt(track, time) {
  let low = 0;
  let high = track.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (track[middle].time <= time) low = middle + 1;
    else high = middle;
  }
  return low - 1;
}

function insert(track, record) {
  let place = track.length;
  while (place > 0 && track[place - 1].time > record.time) place -= 1;
  track.splice(place, 0, record);
}

class MemberTracks {
  process = [];
  answer = [];
  raft = [];
  pulse = [];
  log = [];

  // Gives each round of votes the time when it last changed, since every record repeats them.
  dated(record) {
    const before = this.raft[lastAt(this.raft, record.time)];
    const dated = (round, old) => round
      && (JSON.stringify({ ...round, time: old?.time }) === JSON.stringify(old) ? old : { ...round, time: record.time });
    return { ...record, cast: dated(record.cast, before?.cast), received: dated(record.received, before?.received) };
  }

  at(time) {
    const process = this.process[lastAt(this.process, time)];
    if (!process) return { status: "unknown", state: "", role: "", term: 0, leader: "" };
    const answerIndex = lastAt(this.answer, time);
    const ofProcess = (record, when) => (record && when >= process.started ? record : undefined);
    const answer = ofProcess(this.answer[answerIndex], this.answer[answerIndex]?.asked);
    const raftIndex = lastAt(this.raft, time);
    const raft = ofProcess(this.raft[raftIndex], this.raft[raftIndex]?.time);
    const pulse = this.pulse[lastAt(this.pulse, time)];
    const log = this.log[lastAt(this.log, time)];
    // A member that no longer lets the viewer observe it tells only its status.
    const isLogOld = log && answer?.answer?.applied > log.applied && answer.time - log.time > LOG_LAG_MS;
    const alive = process.state === "running" || process.state === "paused";
    const refusal = (process.state === "running" && answer?.refusal) || "";
    return {
      status: alive ? process.state : "down",
      state: process.state,
      pid: process.pid,
      answers: process.state === "running" && Boolean(answer?.answer),
      report: this.#lastReport(answerIndex),
      heard: Boolean(process.heard),
      absence: process.absence,
      refusal,
      pulse: refusal ? undefined : ofProcess(pulse, pulse?.time),
      log: isLogOld ? undefined : log,
      why: raft?.why,
      silenceMs: raft?.silenceMs,
      cast: raft?.cast,
      received: raft?.received,
      ...(refusal ? { role: "refuses", term: 0, leader: "" } : part(raft, answer, this.raft[raftIndex + 1])),
    };
  }

  // Returns the times at which the member's role, term, leader or process may have changed.
  changeTimes() {
    const times = [...this.process, ...this.raft].map((record) => record.time);
    let before;
    for (const { time, answer, refusal } of this.answer) {
      const now = answer ? `${answer.term} ${answer.leader} ${answer.learner}` : refusal;
      if (now !== before) times.push(time);
      before = now;
    }
    return times.sort((one, other) => one - other);
  }

  #lastReport(index) {
    for (let place = index; place >= 0; place -= 1) {
      if (this.answer[place].answer) return this.answer[place].answer;
    }
    return null;
  }
}

// Returns role, term and leader, from the status if it is newer than the log, else from the log.
// A status may be dated before the events that led to it. So it does not count if the log's `next` record is near.
function part(raft, answer, next) {
  const report = answer?.answer;
  const standing = raft?.role === "candidate" || raft?.role === "pre-candidate";
  const isLogCurrent = raft?.time >= answer?.asked || next?.time <= answer?.asked + LOG_LAG_MS;
  if (!report || (raft?.role && isLogCurrent)) {
    const role = report?.learner && raft.role === "follower" ? "learner" : raft?.role;
    return { role: role ?? "", term: raft?.term || report?.term || 0, leader: raft?.leader ?? "" };
  }
  let role = report.learner ? "learner" : "follower";
  if (report.leads) role = "leader";
  else if (!report.leader && standing) role = raft.role;
  return { role, term: report.term, leader: report.leader };
}

// Returns the leader that the viewer cannot reach, but that a member follows; or null.
function heardLeader(members) {
  for (const member of members.filter(({ heard }) => heard)) {
    const follower = members.find(({ answers, leader }) => answers && leader === member.name);
    if (follower) return { ...member, term: follower.term };
  }
  return null;
}

export class History {
  constructor(names, since) {
    this.names = [...names]; // of all that have been members
    this.first = names.map((name) => ({ name })); // the members until the cluster has told its own list
    this.since = since; // the history is complete from this time on
    this.events = []; // can be stepped through: events, and puts and gets of the page
    this.requests = []; // all puts and gets, including the writer's
    this.version = 0;
    this.bandsVersion = 0; // increases when a band of the timeline may have changed
    this.begin = Infinity;
    this.others = new Map(); // the records of every other kind, by kind
    this.messages = new Messages();
    this.values = new Values();
    this.firstLedAt = Infinity;
    this.leaders = new Map(); // by term
    this.longestTimerMs = 1;
    this.tracks = new Map(names.map((name) => [name, new MemberTracks()]));
  }

  add(records) {
    for (const record of records) this.#add(record);
  }

  #add(record) {
    const { kind } = record;
    if (kind === "message") return this.messages.add(record);
    if (kind !== "pulse") this.version += 1;
    this.begin = Math.min(this.begin, Math.max(record.time, this.since));
    if (record.category === "restore") this.values = new Values();
    if (record.operation === "put" && record.ok) this.values.noteValue(record.key, record.modRevision, record.value);
    if (kind === "event") insert(this.events, record);
    else if (kind === "request") {
      insert(this.requests, record);
      if (!record.writer) insert(this.events, record);
    } else if (["process", "answer", "raft", "pulse", "log"].includes(kind)) this.#addOfMember(record);
    else {
      if (!this.others.has(kind)) this.others.set(kind, []);
      insert(this.others.get(kind), record);
      if (kind === "membership") this.#addMembers(record.members);
    }
  }

  #addOfMember(record) {
    const { kind, member } = record;
    const tracks = this.#tracksOf(member);
    if (kind === "log") this.#noteWrite(record, tracks.log.at(-1));
    if (kind === "log" && tracks.log.length) this.values.noteLog(tracks.log.at(-1), record);
    if (record.leader || record.answer?.leader) this.firstLedAt = Math.min(this.firstLedAt, record.time);
    insert(tracks[kind], kind === "raft" ? tracks.dated(record) : record);
    if (tracks[kind].length > KEPT[kind]) tracks[kind].shift();
    if (!KEPT[kind]) this.bandsVersion += 1;
    if (record.timer) this.longestTimerMs = Math.max(this.longestTimerMs, record.timer.lengthMs);
    if (record.role === "leader" || record.answer?.leads) this.leaders.set(record.term ?? record.answer.term, member);
  }

  #addMembers(members) {
    for (const { name } of members) {
      if (!this.names.includes(name)) this.names.push(name);
      this.#tracksOf(name);
    }
    this.bandsVersion += 1;
  }

  #tracksOf(name) {
    if (!this.tracks.has(name)) this.tracks.set(name, new MemberTracks());
    return this.tracks.get(name);
  }

  // Adds a record of the kind "written" when the first log shows a new entry with a key.
  #noteWrite({ time, entries }, before) {
    const entry = before && entries.findLast(({ key }) => key);
    const hasEntry = (log) => log?.entries.some(({ index, term }) => index === entry.index && term === entry.term);
    // A member that catches up also receives writes from before the viewer started.
    if (!entry || [...this.tracks.values()].some(({ log }) => hasEntry(log.at(-1)))) return;
    const last = this.latest("written");
    const isNew = !last || (entry.term - last.entry.term || entry.index - last.entry.index) > 0;
    // After a restore, terms and indexes start again.
    const restored = !isNew && this.events.some((event) => event.category === "restore" && event.time > last.time);
    if (isNew || restored) this.#add({ kind: "written", time, entry });
  }

  // Returns the cluster's list of members at a time.
  listed(time) {
    return (this.latest("membership", time) ?? this.others.get("membership")?.[0])?.members ?? this.first;
  }

  // Returns the last record of a kind at or before a time, or null.
  latest(kind, time = Infinity) {
    const track = this.others.get(kind) ?? [];
    return track[lastAt(track, time)] ?? null;
  }

  // Returns the state of the whole cluster at a time.
  at(time) {
    const members = this.listed(time).map(({ name, learner, started }) => {
      const member = { name, ...this.tracks.get(name).at(time) };
      if (started === false && member.status !== "running" && !member.report) member.state = "not started";
      return { ...member, votes: !(learner ?? member.role === "learner") };
    });
    const voters = members.filter((member) => member.votes);
    const living = voters.filter((member) => member.answers || member.heard || member.refusal);
    const alive = living.length;
    const quorum = Math.floor(voters.length / 2) + 1;
    const cuts = this.latest("cuts", time) ?? NO_CUTS;
    const canLose = Math.min(alive - quorum, cuts.canLose ?? Infinity);
    const leaders = members.filter((member) => member.status === "running" && member.role === "leader");
    const leader = leaders.sort((one, other) => other.term - one.term)[0] ?? heardLeader(members);
    const term = Math.max(0, ...members.map((member) => member.term));
    const total = voters.length;
    const refusing = members.filter((member) => member.refusal);
    const alarms = this.latest("alarms", time)?.names ?? [];
    return { time, members, alive, total, quorum, canLose, leader, term, cuts, refusing, alarms };
  }

  // Returns a member's states over time: [{from, until, status, role, term}], the last until Infinity.
  bands(name) {
    const tracks = this.tracks.get(name);
    const bands = [];
    const changes = (this.others.get("membership") ?? []).map((record) => record.time);
    for (const from of [...tracks.changeTimes(), ...changes].sort((one, other) => one - other)) {
      const isMember = this.listed(from).some((member) => member.name === name);
      const { status, role, term, state } = isMember ? tracks.at(from) : { status: "unknown", role: "", term: 0 };
      const last = bands.at(-1);
      if (last && last.status === status && last.role === role && last.term === term) continue;
      if (last) last.until = from;
      bands.push({ from, until: Infinity, status, role, term, state });
    }
    return bands.filter((band) => band.until > band.from);
  }

  eventAt(time) {
    return this.events[lastAt(this.events, time)] ?? null;
  }

  eventBefore(time) {
    const events = this.events;
    let index = lastAt(events, time);
    while (index >= 0 && events[index].time >= time) index -= 1;
    return events[index] ?? null;
  }

  eventAfter(time) {
    return this.events[lastAt(this.events, time) + 1] ?? null;
  }
}
