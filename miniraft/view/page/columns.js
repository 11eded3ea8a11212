// Decides what "Logs compared" shows: a column for each write of a user, and a thin one for the bookkeeping between.

/** @import { Entry } from "./types.js" */
/** @typedef {{commit: number, applied: number, last: number, entries: Entry[]}} Log */
/** @typedef {{first: number, last: number, isBookkeeping: boolean, width: number}} Column */

/**
 * What one log has in one column.
 * @typedef {object} Cell
 * @property {"uncommitted" | "committed" | "applied"} state
 * @property {Entry[]} entries none if the members tell only their status
 * @property {boolean} inSnapshot the member has what the entries did, but not the entries
 * @property {boolean} differs from the leader's log
 */

const BOOKKEEPING_PX = 10;
const LETTER_PX = 7.9; // of the cells' monospaced type
const FRAME_PX = 14; // a cell's padding, border and gap
const LEAST_LETTERS = 8;
const MOST_KEY_LETTERS = 12;
const OF_CLIENTS = /^(put|delete|txn|compact|lease (grant|revoke)|auth |user|role)/;
const TOLD_ENTRIES = 32; // by each member

/** @type {(entry: Entry) => boolean} */
export const isBookkeeping = ({ operation }) => !OF_CLIENTS.test(operation);

/** @type {(log: Log, index: number) => Entry | undefined} */
const entryIn = ({ entries }, index) => entries.find((entry) => entry.index === index);

/**
 * Returns an entry's operation, key and value if that is known, short enough for a cell. Keys that are paths differ at their ends.
 * @param {Pick<Entry, "operation" | "key" | "value">} entry
 */
export function labelOf({ operation, key, value = "" }) {
  const isLongPath = key.length > MOST_KEY_LETTERS && /\/./.test(key);
  const end = [...(isLongPath ? `…${key.slice(key.lastIndexOf("/", key.length - 2))}` : key)];
  const short = end.length > MOST_KEY_LETTERS ? [...end.slice(0, MOST_KEY_LETTERS - 1), "…"] : end;
  return [operation.replace(/^delete/, "del"), short.join(""), value];
}

/**
 * Returns the letters of a cell's longer line. That may be its term, which has eight digits or more after a restore.
 * @type {(entry: Entry) => number}
 */
const lettersOf = (entry) => Math.max(labelOf(entry).join(" ").trim().length, `term ${entry.term} ✓`.length);

/**
 * Returns the latest columns that fit. An uncommitted write that was left behind keeps its own, however far the
 * others are.
 * @param {Log[]} logs
 * @param {number} width
 * @param {boolean} [showsTermStart] whether the first entry of the newest leader has a column of its own too
 */
export function columnsOf(logs, width, showsTermStart = false) {
  const newest = Math.max(0, ...logs.map(({ last }) => last));
  const told = logs.flatMap(({ entries }) => entries.map(({ index }) => index));
  const latest = Array.from({ length: Math.min(newest, TOLD_ENTRIES) }, (_, back) => newest - back);
  const termStarts = logs.flatMap(({ entries }) => entries.filter(({ operation }) => operation === "new leader"));
  const unfolded = showsTermStart ? Math.max(...termStarts.map(({ index }) => index)) : null;

  /** @type {Column[]} */
  const columns = [];
  for (const index of [...new Set(told.length ? told : latest)].sort((one, other) => one - other)) {
    const entries = logs.flatMap((log) => entryIn(log, index) ?? []);
    const folds = entries.length > 0 && entries.every(isBookkeeping) && index !== unfolded;
    const letters = Math.max(LEAST_LETTERS, ...entries.map(lettersOf));
    const own = folds ? BOOKKEEPING_PX : Math.ceil(letters * LETTER_PX) + FRAME_PX;
    const previous = columns.at(-1);
    if (folds && previous?.isBookkeeping && previous.last === index - 1) previous.last = index;
    else columns.push({ first: index, last: index, isBookkeeping: folds, width: own });
  }

  const stuck = logs.flatMap(
    ({ commit, entries }) => entries.find((one) => one.index > commit && !isBookkeeping(one)) ?? [],
  );
  const kept = new Set(columns.filter(({ first }) => stuck.some(({ index }) => index === first)).slice(0, 2));
  for (const column of columns.toReversed()) {
    if (!kept.has(column) && [...kept, column].reduce((sum, one) => sum + one.width, 0) > width) break;
    kept.add(column);
  }
  return columns.filter((column) => kept.has(column));
}

/**
 * Returns what a log has in a column, or null if it ends before. Committed entries are the same in all logs, so the
 * others tell what those were that it no longer lists.
 * @param {Log} log
 * @param {Column} column
 * @param {Log[]} logs
 * @param {Log} [leaders]
 * @returns {Cell | null}
 */
export function cellOf(log, { first, last }, logs, leaders) {
  const end = Math.min(last, log.last);
  if (end < first) return null;
  /** @param {number} index */
  const committed = (index) =>
    logs.flatMap((one) => (index <= Math.min(one.commit, log.commit) && entryIn(one, index)) || []);
  const indexes = Array.from({ length: end - first + 1 }, (_, place) => first + place);
  const entries = indexes.flatMap((index) => entryIn(log, index) ?? committed(index).slice(0, 1));
  /** @param {Entry} entry */
  const differs = ({ index, term }) =>
    index > log.commit && ((leaders && entryIn(leaders, index))?.term ?? term) !== term;
  return {
    state: end > log.commit ? "uncommitted" : end > log.applied ? "committed" : "applied",
    entries,
    inSnapshot: entries.length > 0 && !entryIn(log, end) && log.entries.length < TOLD_ENTRIES,
    differs: entries.some(differs),
  };
}
