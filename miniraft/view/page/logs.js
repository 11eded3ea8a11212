// A table of the end of each member's log: each entry's term and key, and whether it is committed.

import { columnsOf, isBookkeeping, stateAt } from "./columns.js";
import { entryAt } from "./way.js";
import { explained } from "./glossary.js";
import { byId, html } from "./dom.js";
import { termClass } from "./words.js";

const NAME_WIDTH = 60;
const WORDS = {
  applied: "committed and applied",
  committed: "committed, not yet applied",
  uncommitted: "not known to be committed",
};
const DIFFERS = "differs from the leader's";
const UNLISTED = "older, or from a snapshot";
const BOOKKEEPING = {
  "new leader": "a new leader's first entry",
  "publish member": "a member's name and address",
  "set cluster version": "the cluster's version",
};

export class Logs {
  #drawn = "";

  constructor(table) {
    this.table = table;
  }

  update(moment) {
    const rows = moment.members.map((member) => ({ ...member, log: member.log ?? fromStatus(member.report) }));
    const width = this.table.parentElement.clientWidth - NAME_WIDTH;
    const state = JSON.stringify([width, moment.leader?.name, rows.map(({ name, log, answers }) => [name, log, answers])]);
    if (state === this.#drawn) return;
    this.#drawn = state;
    const columns = columnsOf(rows.flatMap(({ log }) => log ?? []), width);
    const header = (column, place) => html("th", { scope: "col", class: column.isBookkeeping && "narrow" },
      `${place && column.first > columns[place - 1].last + 1 ? "… " : ""}${range(column)}`);
    this.table.replaceChildren(
      html("thead", {}, html("tr", {}, html("th", { scope: "col" }, ...explained("index")), ...columns.map(header))),
      html("tbody", {}, ...rows.map((row) => line(row, columns, moment.leader))),
    );
    drawLegend([...this.table.querySelectorAll("td[data-means]")]);
  }
}

// A status tells how far the log is committed, and nothing of its entries.
const fromStatus = (report) => report && { commit: report.committed, applied: report.applied, last: report.committed, entries: [] };

const range = ({ first, last }) => (first === last ? `${first}` : `${first}–${last}`);

// Each sample is a copy of the newest cell of its kind, so the legend has what the table has, in the same colours.
function drawLegend(cells) {
  const newest = new Map(cells.sort((one, other) => one.cellIndex - other.cellIndex).map((cell) => [cell.dataset.means, cell]));
  const items = [WORDS.applied, WORDS.committed, WORDS.uncommitted, DIFFERS, "bookkeeping", UNLISTED].filter((words) => newest.has(words))
    .map((words) => html("li", {}, html("b", { class: newest.get(words).className }), " ", ...explained(words)));
  const legend = html("ul", {}, ...items);
  if (legend.innerHTML !== byId("logs-legend").innerHTML) byId("logs-legend").replaceChildren(...items);
}

function line(member, columns, leader) {
  const { name, log, answers } = member;
  const cells = columns.map((column) => {
    const index = column.first;
    const kind = log ? stateAt(log, index) : "none";
    if (kind === "none") return html("td", { class: "cell none" });
    const entry = entryAt(member, index);
    const leaders = kind === "uncommitted" && entry && leader && entryAt(leader, index);
    const differs = leaders && leaders.term !== entry.term;
    const own = entry && isBookkeeping(entry);
    const entries = log.entries.filter((one) => one.index >= index && one.index <= column.last);
    const what = [...new Set(entries.map(({ operation, key }) => BOOKKEEPING[operation] ?? `${operation} ${key}`.trim()))];
    const title = `${name}, index ${range(column)}: ${entry ? `term ${entry.term}, ${what.join("; ")}, ` : ""}${WORDS[kind]}${differs ? `, ${DIFFERS}` : ""}`;
    const settled = own ? "bookkeeping" : !entry && log.entries.length ? UNLISTED : WORDS.applied;
    const means = differs ? DIFFERS : kind === "applied" ? settled : WORDS[kind];
    return html("td", { class: `cell ${kind} ${termClass(entry?.term)}${differs ? " differs" : ""}${own ? " bookkeeping" : ""}`,
      title, "aria-label": title, "data-means": means },
      entry && !column.isBookkeeping && html("span", { class: entry.key ? "key" : "" }, entry.key ? shortKey(entry.key) : shortOperation(entry.operation)),
      entry && html("small", {}, `term ${entry.term}`));
  });
  const note = answers ? "" : log ? "last known state" : "no answer yet";
  return html("tr", { class: answers ? "" : "old", "data-log": name },
    html("th", { scope: "row", title: `${name} ${note}`.trim() }, `${name}${name === leader?.name ? " ★" : ""}`), ...cells);
}

const shortOperation = (words) => (words.length > 12 ? words.slice(0, 12).replace(/ \S*$/, "") : words);

// Keys that are paths differ at their ends.
const shortKey = (key) => (key.length > 9 && /\/./.test(key) ? `…${key.slice(key.lastIndexOf("/", key.length - 2))}` : key);
