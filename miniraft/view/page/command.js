// Shows a shell command so that its lines break between words, not at a hyphen or in the middle of a URL.

import { html } from "./dom.js";
import { visible } from "./text.js";

const AT_WORDS = /( +|(?<=ETCDCTL_ENDPOINTS=))/; // that variable and its URL together may be longer than a line
export const AT_ITEMS = /(?<=,|^[^=]*=)/; // of a flag whose value is a list

/**
 * Changes the element only if the command differs, to preserve a selection.
 * @type {(element: Element, line?: string, breaks?: RegExp) => Element}
 */
export function setCommand(element, line = "", breaks = AT_WORDS) {
  if (element.textContent === visible(line)) return element;
  element.replaceChildren(...line.split(breaks).map((part) => (part.trim() ? html("span", {}, part) : part)));
  return element;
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
