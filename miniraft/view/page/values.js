// The values of the puts in the logs. Members never tell them, so they come from what the page has put or read itself,
// and an entry is matched with its value by the revision that it has made.

/** @import { Entry, Log } from "./types.js" */

const KEPT = 500; // of each
const MAY_WRITE = /^(put|delete|txn|lease revoke|unknown)/; // and then raises the revision by one
const LONGEST_VALUE = 8; // characters

/** @param {string} value */
export function shortValue(value) {
  const letters = [...value];
  return letters.length > LONGEST_VALUE ? `${letters.slice(0, LONGEST_VALUE - 1).join("")}…` : value;
}

/** @type {<T>(map: Map<string, T>, key: string, value: T) => void} */
function keep(map, key, value) {
  map.set(key, value);
  if (map.size > KEPT) map.delete(map.keys().next().value ?? "");
}

export class Values {
  /** @type {Map<string, number>} by index and term; 0: the entry has changed nothing */
  #revisions = new Map();
  /** @type {Map<string, string>} by revision and key */
  #values = new Map();

  /**
   * Takes two successive logs of a member. The revisions are certain if each entry that could raise it has.
   * @type {(before: Log, log: Log) => void}
   */
  noteLog(before, { applied, revision, entries }) {
    const between = entries.filter(({ index }) => index > before.applied && index <= applied);
    const writes = between.filter(({ operation }) => MAY_WRITE.test(operation));
    if (revision === before.revision) {
      for (const { index, term } of writes) keep(this.#revisions, `${index} ${term}`, 0);
    }
    if (between.length !== applied - before.applied || writes.length !== revision - before.revision) return;
    for (const [place, { index, term }] of writes.entries()) {
      keep(this.#revisions, `${index} ${term}`, before.revision + place + 1);
    }
  }

  /** @type {(key: string, revision: number, value: string) => void} */
  noteValue(key, revision, value) {
    keep(this.#values, `${revision} ${key}`, shortValue(value));
  }

  /**
   * Whether an entry is a put that was refused when it was applied, as under an alarm.
   * @type {(entry: Entry) => boolean}
   */
  isRefused({ index, term, operation }) {
    return operation === "put" && this.#revisions.get(`${index} ${term}`) === 0;
  }

  /** @type {(entry: Entry) => string | undefined} */
  of({ index, term, operation, key }) {
    return operation === "put" ? this.#values.get(`${this.#revisions.get(`${index} ${term}`)} ${key}`) : undefined;
  }
}
