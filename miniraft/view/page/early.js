// Recognises that the learner has done the action of a screen before the introduction asked for it. That is no slip.

import { preparation } from "./preparation.js";
import { expecting, followed, lastingChange, situationAt, wayBack } from "./situation.js";
import { HANDOVER_MS } from "./story.js";

/** @import { History } from "./history.js" */
/** @import { Begins } from "./preparation.js" */
/** @import { Action, Cluster, Moment } from "./types.js" */

const CHANGES = 4; // to look back over; no screen makes more than two
// A member's end may be reported well after the election that it has caused.
const LEADS_MS = [1, 500, 1500, 3000, HANDOVER_MS];

/**
 * Returns when members and links last changed, the latest first.
 * @type {(now: Moment, history: History) => number[]}
 */
function changeTimes({ members, cuts }, history) {
  /** @type {number[]} */
  const times = members.map(({ name }) => history.tracks.get(name)?.process.at(-1)?.time ?? 0);
  return [cuts.time, ...times].sort((one, other) => other - one).slice(0, CHANGES);
}

/**
 * Returns when a member last came back before a change. What was before that belongs to an earlier failure: a leader
 * that was killed and started again is a follower when it fails the second time.
 * @type {(now: Moment, history: History, changedAt: number) => number}
 */
function lastReturn({ members }, history, changedAt) {
  /** @type {{time: number, state: string}[]} */
  const records = members.flatMap(({ name }) => history.tracks.get(name)?.process ?? []);
  const returns = records.filter(({ time, state }) => state === "running" && time < changedAt);
  return Math.max(-Infinity, ...returns.map(({ time }) => time));
}

/**
 * Goes back to when the cluster was last as the screen needs it. If all that has changed since is what the screen's
 * actions would have changed then, returns that moment and those of the actions that are left. Otherwise returns null.
 * @param {{begins: Begins, run: (before: Moment, cluster: Cluster, now: Moment) => Action[]}} screen
 * @param {Moment} now
 * @param {History} history
 * @param {Cluster} cluster
 * @param {number} since earlier changes do not count
 * @returns {{before: Moment, left: Action[]} | null}
 */
export function doneEarly({ begins, run }, now, history, cluster, since) {
  for (const changedAt of changeTimes(now, history).filter((time) => time > since)) {
    const earliest = lastReturn(now, history, changedAt);
    /** @type {Moment[]} */
    const earlier = LEADS_MS.map((leadMs) => history.at(Math.max(changedAt - leadMs, earliest)));
    const ready = earlier.filter((moment) => !preparation(begins, moment, cluster));
    for (const before of ready) {
      const actions = run(before, cluster, now);
      const situation = followed(expecting(situationAt(before), actions), now);
      // To the introduction, a member that is killed instead of paused has failed just as well.
      const differs = lastingChange({ ...situation, away: {} }, now) || wayBack(situation, now);
      if (!differs && situation.awaited.length < actions.length) return { before, left: situation.awaited };
    }
    if (ready.length) break;
  }
  return null;
}
