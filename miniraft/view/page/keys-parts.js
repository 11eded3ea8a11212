// What the parts of the view "Keys" share: requests, progress, commands to copy, and figures in words.

import { post } from "./connection.js";
import { html, setText } from "./dom.js";

/**
 * A key or a prefix. The id is hexadecimal, and null if it cannot be opened.
 * @typedef {{id: string | null, name: string}} Named
 * @typedef {(id: string, isFolder: boolean, options?: {measures?: boolean, revision?: number}) => void} Open
 */

/**
 * Returns the answer to a request of key_routes.py. Throws its message if it fails, and once `signal` aborts.
 * @param {string} name
 * @param {object} request
 * @param {AbortSignal} signal
 * @param {(percent: number) => void} [progress]
 * @returns {Promise<any>}
 */
export async function ask(name, request, signal, progress) {
  const ticket = Math.floor(Math.random() * Number.MAX_SAFE_INTEGER);
  for (;;) {
    const answer = await post(`/keys/${name}`, { ...request, ticket });
    const isPending = "percent" in answer;
    if (signal.aborted && isPending) post("/keys/stop", { ticket });
    signal.throwIfAborted();
    if (!answer.ok) throw new Error(answer.message);
    if (!isPending) return answer;
    progress?.(answer.percent);
  }
}

/**
 * Shows a bar at the end of `place` while `work` runs, and the reason if it fails.
 * @param {Element} place
 * @param {string} doing
 * @param {AbortSignal} signal
 * @param {(progress: (percent: number) => void) => Promise<void>} work
 * @param {() => void} [stop] makes a button
 */
export async function working(place, doing, signal, work, stop) {
  const bar = html("progress", { max: 100, value: 0, "aria-label": doing });
  const line = html("p", { class: "working" }, doing, bar, stop && button("stop", stop));
  place.append(line);
  try {
    await work((percent) => bar.setAttribute("value", percent));
    line.remove();
  } catch (error) {
    const text = error instanceof Error ? error.message : String(error);
    line.replaceWith(signal.aborted ? "" : html("p", { class: "failure bad", role: "alert" }, text));
  }
}

/**
 * @param {string} label
 * @param {(event: Event) => unknown} onclick
 */
export const button = (label, onclick, kind = "") => html("button", { type: "button", class: kind, onclick }, label);

/**
 * Returns a button that makes way for what it does.
 * @param {string} label
 * @param {() => unknown} action
 */
export function once(label, action, kind = "") {
  const made = button(label, () => [made.remove(), action()], kind);
  return made;
}

/**
 * Returns the name of a key or folder, as a button if it can be opened.
 * @param {Named} named
 * @param {(id: string) => void} open
 */
export function link({ id, name }, open) {
  return id === null ? html("span", { class: "name" }, name) : button(name, () => open(id), "name");
}

/** @param {string} text */
export const note = (text) => html("p", { class: "note" }, text);

/**
 * Returns a command with a button that copies it, below what it is for.
 * @param {string} purpose
 * @param {string} line
 */
export function command(purpose, line) {
  if (!line) return note("No command can name this key, because it has a zero byte.");
  const code = html("code", {}, line);
  const copy = button("copy", async () => {
    getSelection()?.selectAllChildren(code); // for the keyboard, where the page may not use the clipboard
    await navigator.clipboard?.writeText(line).then(
      () => setText(copy, "copied"),
      () => {},
    );
  });
  return html("div", {}, purpose && note(purpose), html("div", { class: "command" }, code, copy));
}

/** @param {number} number */
export const figure = (number) => number.toLocaleString("en");

/**
 * @param {number} number
 * @param {string} noun
 */
export const counted = (number, noun) => `${figure(number)} ${noun}${number === 1 ? "" : "s"}`;

/** @param {number} bytes */
export function size(bytes) {
  const power = Math.min(Math.floor(Math.log10(Math.max(bytes + bytes / 2000, 1)) / 3), 4);
  const scaled = bytes / 1000 ** power;
  return `${scaled.toFixed(power && scaled < 10 ? 1 : 0)}\u00a0${["B", "kB", "MB", "GB", "TB"][power]}`;
}
