// A table of the end of each member's log: each entry's term and key, and whether it is committed.

import { entryAt } from "./way.js";
import { html } from "./dom.js";
import { termClass } from "./words.js";

const NAME_WIDTH = 60;
const CELL_WIDTH = 66;
const WORDS = {
  applied: "applied",
  committed: "committed, not applied",
  uncommitted: "not known to be committed",
};

export class Logs {
  #drawn = "";

  constructor(table) {
    this.table = table;
  }

  update(moment) {
    const rows = moment.members.map((member) => ({ ...member, log: member.log ?? fromStatus(member.report) }));
    const columns = Math.max(4, Math.floor((this.table.parentElement.clientWidth - NAME_WIDTH) / CELL_WIDTH));
    const state = JSON.stringify([columns, moment.leader?.name, rows.map(({ name, log, answers }) => [name, log, answers])]);
    if (state === this.#drawn) return;
    this.#drawn = state;
    const indexes = indexesOf(rows, columns);
    const header = (index, place) => `${place && index > indexes[place - 1] + 1 ? "… " : ""}${index}`;
    this.table.replaceChildren(
      html("thead", {}, html("tr", {}, html("th", { scope: "col" }, "index"),
        ...indexes.map((index, place) => html("th", { scope: "col" }, header(index, place))))),
      html("tbody", {}, ...rows.map((row) => line(row, indexes, moment.leader))),
    );
  }
}

// A status tells how far the log is committed, and nothing of its entries.
const fromStatus = (report) => report && { commit: report.committed, applied: report.applied, last: report.committed, entries: [] };

// Returns the latest indexes. An uncommitted entry that was left behind keeps its column, however far the others are.
function indexesOf(rows, columns) {
  const logs = rows.flatMap(({ log }) => log ?? []);
  const oldest = logs.length ? Math.min(...logs.map(({ entries }) => entries[0]?.index ?? 1)) : 1;
  const newest = Math.max(oldest + columns - 1, ...logs.map(({ last }) => last));
  const indexes = new Set(logs.filter(({ last, commit }) => last > commit).map(({ commit }) => commit + 1).slice(0, 2));
  for (let index = newest; indexes.size < columns; index -= 1) indexes.add(index);
  return [...indexes].sort((one, other) => one - other);
}

function line(member, indexes, leader) {
  const { name, log, answers } = member;
  const cells = indexes.map((index) => {
    if (!log || index > log.last) return html("td", { class: "cell none" });
    const kind = index > log.commit ? "uncommitted" : index > log.applied ? "committed" : "applied";
    const entry = entryAt(member, index);
    const leaders = kind === "uncommitted" && entry && leader && entryAt(leader, index);
    const differs = leaders && leaders.term !== entry.term;
    const what = entry ? `term ${entry.term}, ${`${entry.operation} ${entry.key}`.trim()}, ` : "";
    const title = `${name}, index ${index}: ${what}${WORDS[kind]}${differs ? ", differs from the leader's" : ""}`;
    return html("td", { class: `cell ${kind} ${termClass(entry?.term)}${differs ? " differs" : ""}`, title, "aria-label": title },
      entry && html("b", {}, `T${entry.term}`),
      entry && html("span", { class: entry.key ? "key" : "" }, entry.key ? shortKey(entry.key) : shortOperation(entry.operation)));
  });
  const note = answers ? "" : log ? "last known state" : "no answer yet";
  return html("tr", { class: answers ? "" : "old", "data-log": name },
    html("th", { scope: "row", title: `${name} ${note}`.trim() }, `${name}${name === leader?.name ? " ★" : ""}`), ...cells);
}

const shortOperation = (words) => (words.length > 12 ? words.slice(0, 12).replace(/ \S*$/, "") : words);

// Keys that are paths differ at their ends.
const shortKey = (key) => (key.length > 9 && /\/./.test(key) ? `…${key.slice(key.lastIndexOf("/", key.length - 2))}` : key);
