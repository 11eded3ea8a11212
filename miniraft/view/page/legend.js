// The legend of the picture, which has only the marks that the picture uses.

import { draws } from "./lesson.js";

/** @import { Lesson } from "./lesson.js" */

/** @type {Record<string, string>} what each item explains, by its `data-mark` */
const SELECTORS = {
  copy: ".copy",
  changed: ".changed",
  behind: ".behind",
  timer: ".timer",
  heartbeat: ".heartbeat",
  entry: ".entry",
  follows: ".follows",
  link: ".link",
  rift: ".rift",
  lost: ".lost",
  request: ".request, .flight.ask",
  vote: ".ballot .granted, .flight.granted",
  refusal: ".vote.refused, .flight.refused",
  tally: ".tally",
};
// A message is gone within a second. Its item stays so that it can be read, and does not blink: that of the heartbeats
// for longer than the pause between two of them on an idle page.
const KEPT_MS = { heartbeat: 15_000, other: 3000 };

/** @type {Map<string, number>} when each mark was last seen on a message */
const flownAt = new Map();

/** @type {(lesson: Lesson | null, hasLeader: boolean) => void} */
export function drawLegend(lesson, hasLeader) {
  for (const item of document.querySelectorAll("li[data-mark]")) {
    const mark = item.getAttribute("data-mark") ?? "";
    const drawn = document.querySelector(`#stage :is(${SELECTORS[mark]})`);
    if (drawn?.matches(".flight")) flownAt.set(mark, performance.now());
    const keptMs = mark === "heartbeat" && hasLeader ? KEPT_MS.heartbeat : KEPT_MS.other;
    const hasFlown = performance.now() - (flownAt.get(mark) ?? -Infinity) < keptMs;
    const isUsed = !lesson?.sizes && (drawn || (hasFlown && draws(lesson, mark)));
    item.toggleAttribute("hidden", !isUsed);
  }
}
