// What the page says of an election or an outage. It comes from the records, never from what a lesson has asked for:
// a learner who types `stop` in place of `pause` also gets a new leader, but by a handover.

import { seconds } from "./words.js";

/** @import { History } from "./history.js" */
/** @import { Entry, Known, Member, Moment } from "./types.js" */

/** @typedef {Pick<Member, "name" | "why" | "silenceMs">} Candidate */

/**
 * @typedef {object} Story
 * @property {string} because completes "it stood for election because"
 * @property {[string, string]} stations of the slow motion: what the old leader did, and how the winner learned of it
 * @property {string} lesson what that shows of Raft
 * @property {string} [unlike] for a lesson that needs the timers: what has happened instead
 */

export const WRITER_KEY = "counter"; // of the page's writer, and of the loop that is shown for it
export const HANDOVER_MS = 8000; // on a busy machine, a leader that has handed over may need this long to exit

/**
 * Whether a silence was one run of an election timer, which lasts one to two election timeouts. Without quorum it
 * spans many runs, and a member that has just started shortens its first.
 * @type {(silenceMs: number, longestTimerMs: number) => boolean}
 */
const isOneTimer = (silenceMs, longestTimerMs) => silenceMs >= longestTimerMs / 2 && silenceMs <= longestTimerMs;

/**
 * Returns why a member has stood for election, in words; null if it has not said why.
 * @param {Candidate} candidate
 * @param {number} longestTimerMs
 * @param {string} [old] the leader before
 * @returns {Story | null}
 */
export function storyOf({ name, why, silenceMs = 0 }, longestTimerMs, old = "the leader") {
  if (why === "disconnected") {
    return {
      because: "the leader's connection closed",
      stations: [`${old} falls silent`, `${name} sees its connection close`],
      lesson:
        `${name} did not even wait for its timer: the connections of ${old} closed, which miniraft notices at once. ` +
        'etcd always waits for a random timer, which "A paused leader" shows.',
      unlike: `The connections of ${old} have closed, so it has stopped, and is not paused.`,
    };
  }
  if (why === "transfer") {
    return {
      because: "the leader asked it to take over",
      stations: [`${old} hands over`, `${name} is asked to take over`],
      lesson:
        `${name} did not wait for its timer: ${old} asked it to take over, as a leader does when it is stopped ` +
        'cleanly. Only a leader that fails is replaced after a timer, which "A paused leader" shows.',
      unlike: `${old} has asked ${name} to take over, so it was stopped, not paused.`,
    };
  }
  if (why === "first") {
    return {
      because: "the cluster is new",
      stations: ["the members start", `${name} reaches a majority`],
      lesson: "That is a shortcut of miniraft: a new cluster of etcd waits for a random timer.",
    };
  }
  if (why === "restore" || why === "forced") {
    const event = why === "restore" ? "restored" : "forced";
    return {
      because: `the cluster was ${event}`,
      stations: [`the cluster is ${event}`, `${name} skips to a later term`],
      lesson:
        `The cluster was ${event}, so ${name} stood for election in a term that it took from the clock. ` +
        "The number is this large so that no client sees the term go back.",
      unlike: `The cluster has been ${event}, so its leader has not just been paused.`,
    };
  }
  if (why !== "timeout") return null;
  const after = isOneTimer(silenceMs, longestTimerMs) ? ` after ${seconds(silenceMs)}` : "";
  const leaderless = `it had no leader${silenceMs > longestTimerMs ? ` for ${seconds(silenceMs)}` : ""}`;
  return {
    because: after ? `its timer ran out${after} without a leader` : leaderless,
    stations: [`${old} falls silent`, `${name}'s timer runs out${after}`],
    lesson:
      `${name} heard no more heartbeats, and stood when its timer ran out. A leader that is paused or cut off ` +
      "closes no connection, so only the timer shows that it is gone. Each member has a random timeout, so " +
      "that usually one of them starts an election before the others. This is plain Raft, as in etcd.",
  };
}

/**
 * Returns the record in which the leader reports its election. Its status can name it before that arrives.
 * @type {(leader: Member, history: History) => (Candidate & {time: number}) | undefined}
 */
function electionOf({ name, term }, history) {
  /** @type {(Candidate & {time: number, role: string, term: number})[]} */
  const records = history.tracks.get(name)?.raft ?? [];
  return records.find((record) => record.role === "leader" && record.term === term);
}

/**
 * Whether a leader of a later term has told why it stood. Members without a log never tell.
 * @type {(now: Moment, term: number, history: History) => boolean}
 */
export function hasToldElection({ leader, members }, term, history) {
  if (!leader || leader.term <= term) return false;
  return Boolean(electionOf(leader, history)) || members.every(({ log }) => !log);
}

/**
 * Returns how the leader with which a lesson began was replaced, once that is known.
 * @type {(known: Pick<Known, "now" | "history" | "leader" | "term">) => Story | null}
 */
export function successionOf({ now, history, leader: old, term }) {
  const { leader } = now;
  const election = leader && leader.term > term && electionOf(leader, history);
  return election ? storyOf({ ...election, name: leader.name }, history.longestTimerMs, old) : null;
}

/**
 * Whether a lesson's leader still seems to run, although another one has been elected. The learner may just have ended
 * it: its failure can be reported after its successor, and a leader that is stopped hands over before it exits.
 * @type {(name: string, now: Moment, history: History, time: number) => boolean}
 */
export function isLeaving(name, { members, leader }, history, time) {
  const old = members.find((member) => member.name === name);
  if (!old || !leader || leader.name === name || !(old.status === "running" || old.heard)) return false;
  const election = electionOf(leader, history);
  if (old.role === "leader" || (!election && leader.log)) return true;
  if (election?.why !== "transfer" || time - election.time > HANDOVER_MS) return false;
  return history.tracks.get(name).process.at(-1).started < election.time; // or it has left, and is back
}

/** @type {(times: number[]) => number} */
function longestGapMs(times) {
  const sorted = times.toSorted((one, other) => one - other);
  return Math.max(0, ...sorted.slice(1).map((time, index) => time - sorted[index]));
}

/**
 * Measures the outage that the page's writer has seen since it was last turned on. To count its failures would miss
 * a put that waits for the new leader, and is then acknowledged.
 * @type {(history: History) => string}
 */
export function outageWords({ requests }) {
  /** @type {{time: number, tookMs: number, ok: boolean, value: string}[]} */
  const puts = requests.filter(({ writer }) => writer);
  // The writer counts from 1.
  const first = puts.findLast(({ value }) => value === "1") ?? puts[0];
  if (!first) return "no write was answered";
  const begunAt = first.time - first.tookMs;
  const own = puts.filter(({ time, tookMs }) => time - tookMs >= begunAt);
  const endedAt = Math.max(...own.map(({ time }) => time));
  const acknowledgedAt = own.filter(({ ok }) => ok).map(({ time }) => time);
  const longestMs = longestGapMs([begunAt, ...acknowledgedAt, endedAt]);
  return `the longest time without an acknowledged write was ${seconds(longestMs)}`;
}

/**
 * The same for a loop in a terminal, whose answers the page does not see.
 * @type {(history: History, since: number) => string}
 */
export function loopOutageWords({ others }, since) {
  /** @type {{time: number, entry: Entry}[]} */
  const written = others.get("written") ?? [];
  const times = written.filter(({ time, entry }) => time >= since && entry.key === WRITER_KEY).map(({ time }) => time);
  if (times.length < 2) return "the logs have too few of your writes to measure an outage";
  return `the longest time without a new write in the logs was ${seconds(longestGapMs(times))}`;
}
