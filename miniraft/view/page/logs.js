// A table of the end of each member's log: the users' writes, their terms, and whether they are committed.

import { cellOf, columnsOf, isBookkeeping, labelOf } from "./columns.js";
import { explained } from "./glossary.js";
import { byId, html, setChildren } from "./dom.js";
import { termClass } from "./words.js";

const NAME_WIDTH = 58;
const GAP = 2; // between cells
const WORDS = {
  applied: "committed and applied",
  committed: "committed, not yet applied",
  uncommitted: "not known to be committed",
};
const DIFFERS = "differs from the leader's";
const BOOKKEEPING = {
  "new leader": "a new leader's first entry",
  "publish member": "a member's name and address",
  "set cluster version": "the cluster's version",
};
// The legend has those that the table has: the cells' selector, the sample's class and text, and the meaning.
const LEGEND = [
  [":not(.uncommitted, .bookkeeping)", "check", "✓", "committed"],
  [".committed:not(.bookkeeping)", "cell committed no-term", "", "not yet applied"],
  [".uncommitted:not(.differs)", "cell uncommitted no-term", "", WORDS.uncommitted],
  [".differs", "cell uncommitted differs no-term", "", DIFFERS],
  [".snapshot:not(.bookkeeping)", "cell applied snapshot", "", "in a snapshot"],
  [".bookkeeping", "cell applied bookkeeping", "", "the cluster's own entries, such as a new leader's: the index counts them too, so it jumps"],
];

export class Logs {
  #drawn = "";

  constructor(table) {
    this.table = table;
  }

  update(moment, values, showsTermStart) {
    const withValues = (log) => log && { ...log, entries: log.entries.map((entry) => ({ ...entry, value: values.of(entry) })) };
    const rows = moment.members.map((member) => ({ ...member, log: withValues(member.log) ?? fromStatus(member.report) }));
    const width = this.table.parentElement.clientWidth - NAME_WIDTH;
    const state = JSON.stringify([width, showsTermStart, moment.leader?.name, rows.map(({ name, log, answers, refusal }) => [name, log, answers, refusal])]);
    if (state === this.#drawn) return;
    this.#drawn = state;
    const logs = rows.flatMap(({ log }) => log ?? []);
    const columns = columnsOf(logs, width, showsTermStart);
    this.table.replaceChildren(
      html("thead", {}, html("tr", {}, html("th", { scope: "col" }, ...explained("index")), ...columns.map(header))),
      html("tbody", {}, ...rows.map((row) => line(row, columns, logs, moment.leader))),
    );
    drawLegend(this.table, columns.length > 0 && columns.every((column) => column.isBookkeeping));
  }
}

// A status tells how far the log is committed, and nothing of its entries.
const fromStatus = (report) => report && { commit: report.committed, applied: report.applied, last: report.committed, entries: [] };

const range = ({ first, last }) => (first === last ? `${first}` : `${first}–${last}`);

function header(column, place, columns) {
  const skips = column.first > (columns[place - 1]?.last ?? 0) + 1;
  const made = column.isBookkeeping ? html("th", { scope: "col", "aria-label": range(column) })
    : html("th", { scope: "col" }, `${skips ? "… " : ""}${column.first}`);
  made.style.width = `${column.width - GAP}px`;
  return made;
}

function drawLegend(table, hasNoWrite) {
  const item = (kind, text, words) => html("li", {}, html("b", { class: kind }, text), " ", ...explained(words));
  const terms = new Set([...table.querySelectorAll("td[data-term]")].map((cell) => Number(cell.dataset.term)));
  const items = [
    ...(hasNoWrite ? [html("li", { class: "empty" }, "No recent write. Put a key to see it here.")] : []),
    ...[...terms].sort((one, other) => one - other).map((term) => item(`cell applied ${termClass(term)}`, "", `term ${term}`)),
    ...LEGEND.filter(([cells]) => table.querySelector(`td.cell:not(.none)${cells}`)).map(([, ...sample]) => item(...sample)),
  ];
  setChildren(byId("logs-legend"), items);
}

function line({ name, log, answers, refusal }, columns, logs, leader) {
  const cells = columns.map((column) => {
    const cell = log && cellOf(log, column, logs, leader?.log);
    return cell ? drawCell(name, column, cell) : html("td", { class: "cell none" });
  });
  const note = answers ? "" : log ? "last known state" : refusal ? "no access" : "no answer yet";
  return html("tr", { class: answers ? "" : "old", "data-log": name },
    html("th", { scope: "row", title: `${name} ${note}`.trim() }, `${name}${name === leader?.name ? " ★" : ""}`), ...cells);
}

function drawCell(name, column, { state, entries, inSnapshot, differs }) {
  const what = new Set(entries.map(({ term, operation, key }) => `term ${term}, ${BOOKKEEPING[operation] ?? `${operation} ${key}`.trim()}`));
  const facts = [[...what].join("; "), WORDS[state], inSnapshot && "in a snapshot", differs && DIFFERS];
  const title = `${name}, index ${range(column)}: ${facts.filter(Boolean).join(", ")}`;
  const [entry] = entries;
  const term = !column.isBookkeeping && !inSnapshot && entry?.term;
  const kinds = ["cell", state, termClass(term), column.isBookkeeping && "bookkeeping", inSnapshot && "snapshot", differs && "differs"];
  const cell = (...parts) => html("td", { class: kinds.filter(Boolean).join(" "), title, "aria-label": title, "data-term": !differs && term }, ...parts);
  if (column.isBookkeeping) return cell();
  const check = state === "uncommitted" ? "" : " ✓";
  if (!entry) return cell(check);
  const [operation, key, value] = labelOf(entry);
  return cell(
    html("span", { class: isBookkeeping(entry) ? "" : "write" }, operation, key && " ", key && html("b", { class: "key" }, key), value && ` ${value}`),
    html("small", {}, `${inSnapshot ? "snapshot" : `term ${term}`}${check}`));
}
