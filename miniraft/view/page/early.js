// Recognises that the learner has done the action of a step that stands alone, without its button. That is no slip.

import { preparation } from "./preparation.js";
import { expecting, followed, lastingChange, situationAt, wayBack } from "./situation.js";
import { HANDOVER_MS } from "./story.js";

/** @import { History } from "./history.js" */
/** @import { Begins } from "./preparation.js" */
/** @import { Action, Cluster, Moment } from "./types.js" */

/** @typedef {(known: {before: Moment, now: Moment, cluster: Cluster}) => Action[]} Run */
/** @typedef {{before: Moment, left: Action[]}} Early */

const CHANGES = 4; // to look back over; no step makes more than two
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
 * If all that has changed since `before` is what the step's actions would have changed then, returns that moment and
 * those of the actions that are left. Otherwise returns null.
 * @type {(run: Run, before: Moment, now: Moment, cluster: Cluster) => Early | null}
 */
export function doneSince(run, before, now, cluster) {
  const actions = run({ before, now, cluster });
  const situation = followed(expecting(situationAt(before), actions), now);
  // To such a step, a member that is killed instead of paused has failed just as well.
  const differs = lastingChange({ ...situation, away: {} }, now) || wayBack(situation, now);
  return !differs && situation.awaited.length < actions.length ? { before, left: situation.awaited } : null;
}

/**
 * The same, since the cluster was last as the step needs it.
 * @param {{begins: Begins, run: Run}} step
 * @param {Moment} now
 * @param {History} history
 * @param {Cluster} cluster
 * @param {number} since earlier changes do not count
 * @returns {Early | null}
 */
export function doneEarly({ begins, run }, now, history, cluster, since) {
  for (const changedAt of changeTimes(now, history).filter((time) => time > since)) {
    const earliest = lastReturn(now, history, changedAt);
    /** @type {Moment[]} */
    const earlier = LEADS_MS.map((leadMs) => history.at(Math.max(changedAt - leadMs, earliest)));
    const ready = earlier.filter((moment) => !preparation(begins, moment, cluster));
    const found = ready.map((before) => doneSince(run, before, now, cluster)).find(Boolean);
    if (found) return found;
    if (ready.length) break;
  }
  return null;
}
