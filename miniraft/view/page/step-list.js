// Keeps the end of a scenario's list of steps in view, without cutting through an earlier step.

const ONE_COLUMN_PX = 900; // as in style.css
const AROUND_LIST_PX = 230; // the page's header, and the rest of the card

/**
 * Returns the height at which a list begins with a whole step, or null if the latest result does not fit.
 * @param {number[]} heights from the top of each step to the end of the list, so the largest first
 * @param {number} room that the list usually has
 * @param {number} most that it may take to show the latest result together with the next step
 */
export function wholeStepsHeight(heights, room, most) {
  const least = heights.at(-2) ?? heights[0];
  if (least > room) return least <= most ? least : null;
  return heights.find((height) => height <= room) ?? null;
}

/** @type {WeakMap<HTMLElement, string>} */
const fitted = new WeakMap();

/**
 * Does nothing while the steps keep their sizes, so that the user can scroll back.
 * @param {HTMLElement} list
 */
export function showWholeSteps(list) {
  const boxes = [...list.children].map((step) => step.getBoundingClientRect()).filter(({ height }) => height > 0);
  const end = boxes.at(-1)?.bottom ?? 0;
  const heights = boxes.map(({ top }) => Math.round(end - top));
  const state = `${innerWidth} ${innerHeight} ${heights}`;
  if (fitted.get(list) === state) return;
  fitted.set(list, state);
  list.style.maxHeight = "";
  const isTooLong = list.scrollHeight > list.clientHeight;
  // In one column, a longer list would push the picture out of the window.
  const most = innerWidth > ONE_COLUMN_PX ? innerHeight - AROUND_LIST_PX : 0;
  const height = isTooLong ? wholeStepsHeight(heights, list.clientHeight, most) : null;
  if (height) list.style.maxHeight = `${height}px`;
  list.classList.toggle("faded", isTooLong && !height && heights[heights.length - 1] < list.clientHeight);
  if (height) list.scrollTop = list.scrollHeight;
}
