// Chooses the columns of "Logs compared". Runs of bookkeeping entries share one, so that the users' writes stay in view.

/** @import { Entry } from "./types.js" */
/** @typedef {{commit: number, applied: number, last: number, entries: Entry[]}} Log */
/** @typedef {{first: number, last: number, isBookkeeping: boolean}} Column */

export const WIDTHS = { entry: 78, bookkeeping: 44 }; // pixels
const OF_CLIENTS = /^(put|delete|txn|compact|lease (grant|revoke)|auth |user|role)/;
const MOST_ENTRIES = 64; // twice what a member tells

/** @type {(entry: Entry) => boolean} */
export const isBookkeeping = ({ operation }) => !OF_CLIENTS.test(operation);

/** @type {(log: Log, index: number) => "none" | "uncommitted" | "committed" | "applied"} */
export function stateAt({ last, commit, applied }, index) {
  if (index > last) return "none";
  return index > commit ? "uncommitted" : index > applied ? "committed" : "applied";
}

/**
 * Returns the latest columns that fit. An uncommitted entry that was left behind keeps its own, however far the
 * others are.
 * @param {Log[]} logs
 * @param {number} width
 */
export function columnsOf(logs, width) {
  const newest = Math.max(0, ...logs.map(({ last }) => last));
  const oldest = Math.max(newest - MOST_ENTRIES, Math.min(...logs.map(({ entries }) => entries[0]?.index ?? 1)));
  const stuck = [...new Set(logs.filter(({ last, commit }) => last > commit).map(({ commit }) => commit + 1))];
  const pinned = stuck.slice(0, 2);
  const indexes = new Set(pinned);
  for (let index = oldest; index <= newest; index += 1) indexes.add(index);

  /** @type {Column[]} */
  const columns = [];
  let before = "";
  for (const index of [...indexes].sort((one, other) => one - other)) {
    const entries = logs.map((log) => log.entries.find((entry) => entry.index === index));
    const folds = entries.some(Boolean) && entries.every((entry) => !entry || isBookkeeping(entry));
    const look = folds ? String(logs.map((log, row) => `${stateAt(log, index)} ${entries[row]?.term}`)) : "";
    const previous = columns.at(-1);
    if (folds && look === before && previous?.last === index - 1) previous.last = index;
    else columns.push({ first: index, last: index, isBookkeeping: folds });
    before = look;
  }

  const kept = new Set(columns.filter(({ first }) => pinned.includes(first)));
  /** @type {(sum: number, column: Column) => number} */
  const add = (sum, column) => sum + (column.isBookkeeping ? WIDTHS.bookkeeping : WIDTHS.entry);
  for (const column of columns.toReversed()) {
    if (!kept.has(column) && [...kept, column].reduce(add, 0) > width) break;
    kept.add(column);
  }
  return columns.filter((column) => kept.has(column));
}
