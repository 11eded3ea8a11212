// Shows a shell command so that its lines break between words, not at a hyphen or in the middle of a URL.

import { html } from "./dom.js";
import { visible } from "./text.js";

/**
 * Changes the element only if the command differs, to preserve a selection.
 * @param {Element} element
 * @param {string} line
 */
export function setCommand(element, line = "") {
  if (element.textContent === visible(line)) return element;
  element.replaceChildren(...line.split(/( +)/).map((part) => (part.trim() ? html("span", {}, part) : part)));
  return element;
}

/**
 * Shows a flag whose value is a list, so that its lines break between the items.
 * @type {(element: Element, flag?: string) => void}
 */
export function setFlag(element, flag = "") {
  if (element.textContent === visible(flag)) return;
  element.replaceChildren(...flag.split(/(?<=,|^[^=]*=)/).map((part) => html("span", {}, part)));
}

/** @type {(line: string) => Element} */
export const commandOf = (line) => setCommand(html("code"), line);

/**
 * Returns a command with a button that copies it. Its label is in the style sheet, so no selection includes it.
 * @param {string} line
 */
export function copyableCommand(line) {
  const code = commandOf(line);
  const copy = async () => {
    try {
      await navigator.clipboard.writeText(line);
      button.classList.add("copied");
    } catch {
      getSelection()?.selectAllChildren(code); // for the keyboard, where the page may not use the clipboard
    }
  };
  const button = html("button", { type: "button", class: "copier", "aria-label": "copy the command", onclick: copy });
  return html("div", { class: "copyable" }, code, line !== "Ctrl-C" && button);
}

/**
 * Shows commands below each other, each after the words that say when to type it. Changes the place only if its text
 * differs, to preserve a selection.
 * @type {(place: Element, advice: string[][]) => void}
 */
export function drawAdvice(place, advice) {
  if (place.textContent === visible(advice.flat().join(""))) return;
  const rows = advice.map(([words, line]) =>
    html("div", { class: "advised" }, html("span", {}, words), copyableCommand(line)),
  );
  place.replaceChildren(...rows);
}
