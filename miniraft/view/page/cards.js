// Draws beside each member its copy of the data, and its answer to a write.

import { svg } from "./dom.js";

/** @import { Card } from "./copies.js" */
/** @import { Labels } from "./labels.js" */
/** @import { Write } from "./lesson.js" */

const LETTER_WIDTH = 0.61; // of a monospaced font, by its size
const PADDING = 3;

/** @param {{width: number, height: number}} frame of the picture */
const fontSize = ({ width, height }) => (width < 500 ? 12 : height < 400 ? 13 : 15);
/** @type {(rows: number, font: number) => number} */
const heightOf = (rows, font) => rows * (font + 5) + 2 * PADDING;

/**
 * Returns the room that the cards need above and below the members, if there are any.
 * @type {(rows: number | undefined, frame: {width: number, height: number}) => number | undefined}
 */
export const cardRoom = (rows, frame) => rows && heightOf(rows, fontSize(frame)) - 7;

/** @type {(members: number, width: number) => number} */
export const rowsThatFit = (members, width) =>
  members <= 3 && width >= 500 ? 2 : members <= 5 || width >= 650 ? 1 : 0;

/** @type {(card: Card, labels: Labels) => SVGElement} */
export function copyCard({ name, answers, rows }, labels) {
  const font = fontSize(labels.frame);
  const line = font + 5;
  const width = Math.max(...rows.map(({ words }) => words.length)) * font * LETTER_WIDTH + 6 * PADDING;
  const height = heightOf(rows.length, font);
  const { x, y } = labels.place([name], { width, height });
  const [left, top] = [x - width / 2, y - height / 2];
  return svg(
    "g",
    { class: answers ? "copy" : "copy silent", "data-copy": name, "font-size": font },
    svg("title", {}, answers ? `Read from ${name}'s own data` : `What ${name} had when it last answered`),
    svg("rect", { x: left, y: top, width, height, rx: 6 }),
    ...rows.map(({ words, state }, at) => {
      const band = { x: left + PADDING, y: top + PADDING + at * line, width: width - 2 * PADDING, height: line, rx: 4 };
      const isMarked = state === "changed" || state === "behind";
      const text = svg("text", { x, y: band.y + line / 2 + font * 0.35 }, words);
      return svg("g", { class: state }, isMarked && svg("rect", band), text);
    }),
  );
}

/** @type {(write: Write, labels: Labels) => SVGElement | null} */
export function answerTag({ action: { member = "" }, answer }, labels) {
  if (!labels.places.has(member) || !answer) return null;
  const [words, width] = answer.ok ? ["✓ OK", 54] : [answer.is_unknown ? "? unknown" : "✗ refused", 86];
  const { x, y } = labels.place([member], { width, height: 22 });
  return svg(
    "g",
    { class: answer.ok ? "answer" : "answer refused", "data-answer": member },
    svg("rect", { x: x - width / 2, y: y - 11, width, height: 22, rx: 11 }),
    svg("text", { x, y: y + 4.5 }, words),
  );
}
