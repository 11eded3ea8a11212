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

/** @type {(line: string) => Element} */
export const commandOf = (line) => setCommand(html("code"), line);
