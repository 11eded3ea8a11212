// Decides which marks and keys the picture has in a step. Unless the step names them, they follow from its actions.

import { changesNetwork } from "./situation.js";
import { WRITER_KEY } from "./story.js";

/** @import { Action, Step } from "./types.js" */

export const ELECTION = ["follows", "timer", "vote", "tally"];

/** @type {(actions: Action[]) => string[]} */
const keysOf = (actions) => actions.flatMap(({ key, write }) => (write ? WRITER_KEY : (key ?? [])));

/** @type {(action: Action) => boolean} */
const isWrite = ({ operation, write }) => operation === "put" || Boolean(write);
/** @type {(action: Action) => boolean} */
const isSplit = ({ post }) => post === "/partition";

/**
 * A step that names no key is about the same keys as the step before it. They are read even if the step does not show
 * them, because a member that fails now shows its last copy in a later step.
 * @param {{step: Step, actions: Action[]}[]} steps those of the lesson so far; the last one is shown
 * @returns {{marks: string[], keys: string[]}}
 */
export function stagingOf(steps) {
  const { step, actions } = steps[steps.length - 1];
  const keys = steps.map((each) => each.step.keys ?? keysOf(each.actions)).findLast((named) => named.length) ?? [];
  const all = steps.flatMap((each) => each.actions);
  const firstFault = all.findIndex((action) => action.command || isSplit(action));
  const marks = step.marks ? [...step.marks] : ["follows"];
  if (!step.marks) {
    if (keys.length) marks.push("copy");
    // Only a member that has failed or was cut off can miss a write. A step that reads a stale copy names its marks.
    const isRead = actions.some(({ operation }) => operation === "get");
    if (!isRead && firstFault >= 0 && all.slice(firstFault).some(isWrite)) marks.push("behind");
    if (actions.some(isWrite)) marks.push("entry", "way");
  }
  if (actions.some(changesNetwork) || all.filter(changesNetwork).slice(-1).some(isSplit)) marks.push("rift");
  return { marks, keys };
}
