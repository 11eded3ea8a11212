// Shows what carries out a lesson's actions: the lines to type, and the label of a button.

import { fitted, lostServerAdvice } from "./absence.js";
import { commandOf, copyableCommand } from "./command.js";
import { html, setChildren, setText } from "./dom.js";
import { alternatives } from "./preparation.js";
import { actionLine } from "./shell.js";
import { list } from "./words.js";

/** @import { Action, Cluster, Moment } from "./types.js" */

/** @type {(actions: Action[], now: Moment, cluster: Cluster) => string[]} */
export const linesOf = (actions, now, cluster) =>
  actions.map((action) => action.line ?? actionLine(fitted(action, now), now, cluster)).filter(Boolean);

/**
 * Returns the actions that a button can carry out. The user has to type the others.
 * @type {(actions: Action[], cluster: Cluster) => Action[]}
 */
export const forButton = (actions, { can }) => actions.filter(({ command }) => !command || can.includes(command));

/** @type {(action: Action) => string} */
function verbOf({ command, post, write }) {
  if (command) return command === "restart" ? "start" : command;
  if (write) return "write again";
  if (post === "/heal") return "heal the network";
  return post === "/partition" ? "cut the network again" : "prepare";
}

/**
 * Returns a label such as "Heal the network, start n1 and n2".
 * @type {(actions: Action[]) => string}
 */
export function labelFor(actions) {
  const phrases = [...new Set(actions.map(verbOf))].map((verb) => {
    const names = actions.filter((action) => verbOf(action) === verb).map(({ member }) => member ?? "");
    if (verb === "add") return names.length > 1 ? `add ${names.length} members` : "add a member";
    return `${verb} ${list(names.filter(Boolean))}`.trim();
  });
  return phrases.join(", ").replace(/^./, (first) => first.toUpperCase());
}

export class Instructions {
  lines = html("div", { class: "line" });
  otherwise = html("div", { class: "otherwise" });

  /**
   * Shows the lines, and what else may bring back the first member that `actions` start and the viewer does not reach.
   * @type {(lines: string[], actions: Action[], now: Moment, cluster: Cluster) => void}
   */
  update(lines, actions, now, cluster) {
    const unreachable = now.members.filter(({ state }) => state === "unreachable").map(({ name }) => name);
    const doubtful = actions.filter(({ member }) => unreachable.includes(member ?? ""));
    const others = doubtful.map((action) => alternatives(cluster, fitted(action, now)));
    this.show(lines, others.find((found) => found.length) ?? []);
  }

  /** @type {(lines: string[], others: string[][]) => void} */
  show(lines, others) {
    // By their text, because a button notes in its class that it has copied.
    setChildren(this.lines, lines.map(copyableCommand), "textContent");
    const rows = others.map(([words, line]) => html("p", {}, words, commandOf(line)));
    setChildren(this.otherwise, rows);
  }
}

/** Takes the place of a lesson while the web UI's own container does not answer. */
export class LostServer {
  #words = html("p");
  #instructions = new Instructions();

  /** @param {HTMLElement} place */
  constructor(place) {
    this.place = place;
    place.replaceChildren(this.#words, this.#instructions.lines, this.#instructions.otherwise);
  }

  /** @type {(cluster: Cluster, gapMs: number) => void} */
  update(cluster, gapMs) {
    const [first, ...others] = lostServerAdvice(cluster, gapMs);
    this.place.hidden = !first;
    if (!first) return;
    const [words, line] = first;
    setText(this.#words, words);
    this.#instructions.show([line], others);
  }
}
