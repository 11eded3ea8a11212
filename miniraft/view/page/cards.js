// Draws beside each member its copy of the data, and its answer to a write.

import { svg } from "./dom.js";
import { RIM } from "./ring.js";

/** @import { Lesson, Write } from "./lesson.js" */
/** @import { Places, Point } from "./ring.js" */

const LETTER_WIDTH = 0.61; // of a monospaced font, by its size
const PADDING = 3;

/** @param {number} width of the picture */
const fontSize = (width) => (width < 500 ? 12 : 15);
/** @type {(rows: number, width: number) => number} */
const heightOf = (rows, width) => rows * (fontSize(width) + 5) + 2 * PADDING;
/** @type {(x: number, half: number, width: number) => number} */
const inside = (x, half, width) => Math.max(half + 1, Math.min(width - half - 1, x));

/**
 * Returns the room that the cards need above and below the members, if there are any.
 * @type {(lesson: Lesson | null, width: number) => number | undefined}
 */
export const cardRoom = (lesson, width) => lesson?.cards[0] && heightOf(lesson.cards[0].rows.length, width) - 8;

/**
 * Returns each card, on the side of its member that is away from the middle, and the centres of its rows.
 * @type {(lesson: Lesson | null, places: Places, width: number, height: number) => {drawing: SVGElement, covers: Point[]}[]}
 */
export function cardsOf(lesson, places, width, height) {
  const font = fontSize(width);
  const line = font + 5;
  return (lesson?.cards ?? []).flatMap(({ name, answers, rows }) => {
    const place = places.get(name);
    if (!place) return [];
    const half = (Math.max(...rows.map(({ words }) => words.length)) * font * LETTER_WIDTH) / 2 + 3 * PADDING;
    const high = heightOf(rows.length, width);
    const x = inside(place.x, half, width);
    const gap = place.size + RIM - 4;
    const top = place.y < height / 2 - 1 ? place.y - gap - high : place.y + gap;
    const covers = rows.map((_, at) => ({ x, y: top + PADDING + (at + 0.5) * line }));
    const drawing = svg(
      "g",
      { class: answers ? "copy" : "copy silent", "data-copy": name, "font-size": font },
      svg("title", {}, answers ? `Read from ${name}'s own data` : `What ${name} had when it last answered`),
      svg("rect", { x: x - half, y: top, width: 2 * half, height: high, rx: 6 }),
      ...rows.map(({ words, state }, at) => {
        const { y } = covers[at];
        const band = { x: x - half + PADDING, y: y - line / 2, width: 2 * (half - PADDING), height: line, rx: 4 };
        const isMarked = state === "changed" || state === "behind";
        return svg("g", { class: state }, isMarked && svg("rect", band), svg("text", { x, y: y + font * 0.35 }, words));
      }),
    );
    return { drawing, covers };
  });
}

/** @type {(write: Write, places: Places, width: number) => SVGElement | null} */
export function answerTag({ action, answer }, places, width) {
  const place = places.get(action.member ?? "");
  if (!place || !answer) return null;
  const [words, half] = answer.ok ? ["✓ OK", 27] : ["✗ refused", 43];
  const outwards = place.x < width / 2 - 1 ? -1 : 1;
  const x = inside(place.x + outwards * (place.size * 0.6 + half), half, width);
  const y = place.y - place.size * 0.6 - 13;
  return svg(
    "g",
    { class: answer.ok ? "answer" : "answer refused", "data-answer": action.member },
    svg("rect", { x: x - half, y: y - 11, width: 2 * half, height: 22, rx: 11 }),
    svg("text", { x, y: y + 4.5 }, words),
  );
}
