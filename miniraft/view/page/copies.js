// What each member holds of a few keys, read from its own data whenever it has applied more.

import { labelOf } from "./columns.js";
import { post } from "./connection.js";
import { shortValue } from "./values.js";

/** @import { History } from "./history.js" */
/** @import { Member, Moment } from "./types.js" */

/**
 * @typedef {object} Copy of one key
 * @property {string} value
 * @property {number} revision of its last write; 0: the member does not have it
 * @property {number} readAt the member's revision, which tells the newer of two copies also after a deletion
 */
/** @typedef {{words: string, state: "same" | "unset" | "changed" | "behind"}} Row */
/** @typedef {{name: string, answers: boolean, rows: Row[]}} Card */

const PAUSE_MS = { read: 100, failed: 1000 }; // before a member is asked again
const KEPT = 50; // keys of each member

export class Copies {
  /** @type {Map<string, Map<string, Copy>>} by member and key; of a member that has failed, the last that were read */
  #read = new Map();
  /** @type {Map<string, Map<string, Copy>>} */
  #shown = new Map();
  /** @type {Map<string, Map<string, Copy>> | null} */
  #before = null;
  /** @type {Map<string, string>} the state of each member when it was last asked */
  #asked = new Map();
  /** @type {Set<string>} */
  #busy = new Set();
  /** @type {Set<string>} the members whose last answer was an error */
  #refusing = new Set();
  /** @type {History | null} */
  #history = null;

  /** @param {() => void} changed */
  constructor(changed) {
    this.changed = changed;
  }

  /** @type {(keys: string[], now: Moment, history: History) => void} */
  update(keys, { members }, history) {
    for (const name of this.#asked.keys()) {
      // The playground has another history after it has gone back.
      if (history === this.#history && members.some((member) => member.name === name)) continue;
      this.#read.delete(name);
      this.#asked.delete(name);
    }
    this.#history = history;
    this.#shown = new Map(this.#read);
    for (const { name, answers, pid, log, report } of keys.length ? members : []) {
      const state = `${keys} ${pid} ${log?.applied ?? report?.applied}`;
      if (answers && state !== this.#asked.get(name) && !this.#busy.has(name)) this.#ask(name, keys, state);
    }
  }

  /** @type {(member: string, keys: string[], state: string) => Promise<void>} */
  async #ask(member, keys, state) {
    this.#busy.add(member);
    this.#asked.set(member, state);
    const known = [...(this.#read.get(member) ?? [])];
    const copies = new Map(known.filter(([key], at) => at >= known.length - KEPT || keys.includes(key)));
    const values = this.#history?.values;
    let isRead = true;
    for (const key of keys) {
      const answer = await post("/copy", { member, key });
      if (answer.ok) copies.set(key, { value: answer.text, revision: answer.mod_revision, readAt: answer.revision });
      if (answer.mod_revision) values?.noteValue(key, answer.mod_revision, answer.text);
      isRead &&= answer.ok;
    }
    if (this.#asked.has(member)) this.#read.set(member, copies);
    if (isRead) this.#refusing.delete(member);
    else {
      this.#refusing.add(member);
      this.#asked.set(member, "");
    }
    this.changed();
    await new Promise((done) => setTimeout(done, isRead ? PAUSE_MS.read : PAUSE_MS.failed));
    this.#busy.delete(member);
    this.changed();
  }

  /**
   * Whether all that can be known of these keys is shown.
   * @type {(keys: string[], now: Moment) => boolean}
   */
  areRead(keys, { members }) {
    const asked = members.filter(({ name, answers }) => answers && !this.#refusing.has(name));
    return asked.every(({ name }) => keys.every((key) => this.of(name, key)));
  }

  /** From now on, what changes is marked, until `forgetChanges`. */
  noteChanges() {
    this.#before ??= this.#shown;
  }

  forgetChanges() {
    this.#before = null;
  }

  /** @type {(name: string, key: string) => Copy | undefined} */
  of(name, key) {
    return this.#shown.get(name)?.get(key);
  }

  /** @type {(key: string) => Copy | undefined} */
  newest(key) {
    const all = [...this.#shown.values()].flatMap((copies) => copies.get(key) ?? []);
    return all.sort((one, other) => other.readAt - one.readAt)[0];
  }

  /** @type {(keys: string[], now: Moment, marks: string[]) => Card[]} */
  cards(keys, { members, leader, cuts }, marks) {
    return (keys.length ? members : []).map((member) => {
      const answers = Boolean(member.answers) && !this.#refusing.has(member.name);
      // Such a member differs only for a moment, often just because it was read earlier.
      const keepsUp = answers && member.leader === leader?.name && !cuts.links.length;
      const own = marks.filter((mark) => mark !== "behind" || !keepsUp);
      return { name: member.name, answers, rows: keys.map((key) => this.#row(member, key, own)) };
    });
  }

  /** @type {(member: Member, key: string, marks: string[]) => Row} */
  #row({ name, log }, key, marks) {
    const copy = this.of(name, key);
    const [, short] = labelOf({ operation: "", key });
    if (!copy) return { words: `${short}: ?`, state: "unset" };
    const isBehind = marks.includes("behind") && copy.revision !== this.newest(key)?.revision;
    if (!copy.revision) return { words: `${short}: not set`, state: isBehind ? "behind" : "unset" };
    const before = marks.includes("changed") && this.#before;
    const isChanged = before && before.get(name)?.get(key)?.revision !== copy.revision;
    const entry =
      marks.includes("index") && log?.entries.findLast((one) => one.key === key && one.index <= log.applied);
    return {
      words: `${entry ? `#${entry.index} ` : ""}${short} = ${shortValue(copy.value)}`,
      state: isBehind ? "behind" : isChanged ? "changed" : "same",
    };
  }
}
