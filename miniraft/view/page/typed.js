// Recognises by their effects the commands of a scenario that the user has typed in a terminal.
//
// A get leaves no trace in the cluster, and neither does a put that is refused. For those, the user has to say so.

import { isCut } from "./network.js";
import { refused } from "./scenarios.js";
import { linksBetween } from "./situation.js";
import { WRITER_KEY } from "./story.js";

/** @import { Action, Answer, Entry, Known, Log, Step } from "./types.js" */

/**
 * The cluster when a step was first shown. What had happened by then is not the effect of that step.
 * @typedef {{commit: number, size: number, writerPuts: number}} Baseline
 */

/** @type {(known: Known) => Baseline} */
export const baselineOf = ({ now, history }) => ({
  commit: Math.max(0, ...now.members.map(({ log }) => log?.commit ?? 0)),
  size: now.members.length,
  writerPuts: history.requests.filter(({ writer }) => writer).length,
});

/**
 * Returns whether an action has had its effect, or null if the page cannot tell.
 * @type {(action: Action, step: Step, known: Known, baseline: Baseline) => boolean | null}
 */
export function hasEffect(action, step, known, baseline) {
  const { members, cuts } = known.now;
  const { command, operation, post, body, write } = action;
  if (action.hasEffect) return action.hasEffect(known);
  if (command === "add") return members.length > baseline.size;
  if (command || post === "/member") return hasChangedMember(body ?? action, known);
  if (post === "/heal") return !cuts.links.length;
  if (post === "/partition" && body?.groups) {
    /** @type {string[][]} */
    const sides = body.groups;
    return linksBetween(sides).every((link) => isCut(cuts.links, link));
  }
  if (!members.some(({ log }) => log)) return null;
  if (write) {
    // The page's own writer uses the same key, and its last put may be in the logs before it is counted.
    // The count can also fall, because the history drops its oldest requests.
    const ownPuts = Math.max(0, baselineOf(known).writerPuts - baseline.writerPuts);
    return !known.writer.on && members.some(({ log }) => newPuts(log, WRITER_KEY, baseline).length > ownPuts + 1);
  }
  if (operation !== "put" || step.seen === refused) return null;
  if (!step.tooLate) return Boolean(committedPut(action, known, baseline));
  // Until the commands before it have had their effect, an uncommitted entry may be the put of an earlier step.
  const earlier = step.run?.(known).filter((other) => !other.operation) ?? [];
  if (!earlier.every((other) => hasEffect(other, step, known, baseline))) return false;
  const { log } = members.find(({ name }) => name === action.member) ?? {};
  return newPuts(log, action.key, baseline).some(({ index }) => index > (log?.commit ?? 0));
}

/**
 * Returns what the logs tell of the outcome of a typed put. The answer itself went to the terminal.
 * @type {(action: Action, known: Known, baseline: Baseline) => Answer}
 */
export function outcomeOf(action, known, baseline) {
  const entry = committedPut(action, known, baseline);
  return entry ? { ok: true, index: entry.index } : { ok: false, is_unknown: true };
}

/** @type {(action: Action, known: Pick<Known, "now" | "cluster">) => boolean | null} */
export function hasChangedMember({ command = "", member: name }, { now, cluster }) {
  const member = now.members.find((each) => each.name === name);
  if (!member) return null;
  if (command === "restart" || command === "resume") return member.status === "running";
  if (cluster.can.includes(command)) return member.status === (command === "pause" ? "paused" : "down");
  // The user has typed it, and may have mixed up kill, stop and pause. Each step then tells what came of that.
  return !member.answers && !member.heard;
}

/** @type {(log: Log | undefined, key: string | undefined, baseline: Baseline) => Entry[]} */
const newPuts = (log, key, { commit }) =>
  log?.entries.filter((entry) => entry.operation === "put" && entry.key === key && entry.index > commit) ?? [];

/** @type {(action: Action, known: Known, baseline: Baseline) => Entry | undefined} */
const committedPut = ({ key }, { now }, baseline) =>
  now.members.flatMap(({ log }) => newPuts(log, key, baseline).filter(({ index }) => index <= (log?.commit ?? 0)))[0];
