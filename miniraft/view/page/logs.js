// A table of the latest log indexes for each member: applied, committed, or not known to be committed.

import { html } from "./dom.js";

const COLUMNS = 20;
const CELLS = {
  applied: ["■", "applied"],
  committed: ["◧", "committed, not applied"],
  unknown: ["·", "not known to be committed"],
};

export class Logs {
  #drawn = "";

  constructor(table) {
    this.table = table;
  }

  update(moment) {
    const rows = moment.members.map(({ name, report, answers }) => ({ name, report, answers }));
    const newest = Math.max(0, ...rows.map(({ report }) => report?.committed ?? 0));
    const state = JSON.stringify(rows.map(({ report, answers }) => [report?.committed, report?.applied, answers]));
    if (state === this.#drawn) return;
    this.#drawn = state;
    const first = Math.max(1, newest - COLUMNS + 1);
    const indexes = Array.from({ length: newest - first + 1 }, (_, place) => first + place);
    this.table.replaceChildren(
      html("thead", {}, html("tr", {}, html("th", { scope: "col" }, "index"),
        ...indexes.map((index) => html("th", { scope: "col" }, String(index))))),
      html("tbody", {}, ...rows.map((row) => line(row, indexes))),
    );
  }
}

function line({ name, report, answers }, indexes) {
  const cells = indexes.map((index) => {
    const kind = !report || index > report.committed ? "unknown" : index > report.applied ? "committed" : "applied";
    const [sign, words] = CELLS[kind];
    return html("td", { class: `cell ${kind}`, title: `${name}, index ${index}: ${words}`, "aria-label": words }, sign);
  });
  const note = answers ? "" : report ? "last known state" : "no answer yet";
  return html("tr", { class: answers ? "" : "old" }, html("th", { scope: "row" }, name, html("small", {}, note)), ...cells);
}
