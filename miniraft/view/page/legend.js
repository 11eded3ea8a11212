// The legend of the picture, which has only the marks that the picture uses. In a lesson, it has those of the step from
// the beginning, so that it does not change while it is read.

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
// A message is gone within a second. Its item stays just long enough to be read, and not to blink between two heartbeats.
const KEPT_MS = 1500;

/** @type {Map<string, number>} when each mark was last seen on a message */
const flownAt = new Map();

/** @type {(lesson: Lesson | null) => void} */
export function drawLegend(lesson) {
  for (const item of document.querySelectorAll("li[data-mark]")) {
    const mark = item.getAttribute("data-mark") ?? "";
    const drawn = document.querySelector(`#stage :is(${SELECTORS[mark]})`);
    if (drawn?.matches(".flight")) flownAt.set(mark, performance.now());
    const hasFlown = performance.now() - (flownAt.get(mark) ?? -Infinity) < KEPT_MS;
    const isUsed = !lesson?.sizes && (drawn || (lesson ? lesson.marks.includes(mark) : hasFlown));
    item.toggleAttribute("hidden", !isUsed);
  }
}
