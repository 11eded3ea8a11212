// The first keys of a folder as a table: their sizes and versions, and their values where the viewer sends them.

import { html } from "./dom.js";
import { counted, figure, link, note, size } from "./keys-parts.js";

/** @import { Named, Open } from "./keys-parts.js" */

/** @typedef {Named & {bytes: number, version: number, revision: number, value?: string}} Row */

/**
 * @param {{rows: Row[], keys: number}} listed
 * @param {Open} open
 * @returns {HTMLElement[]}
 */
export function tableParts({ rows, keys }, open) {
  if (!rows.length) return [note("There are no keys here. Put one, and it appears.")];
  const hasValues = rows.some((row) => "value" in row);
  const titles = ["size", "version", "revision"].map((text) => html("th", { scope: "col" }, text));
  const head = html(
    "tr",
    {},
    html("th", { scope: "col" }, "key"),
    hasValues && html("th", { scope: "col", class: "summary" }, "value"),
    ...titles,
  );
  const lines = rows.map((row) =>
    html(
      "tr",
      {},
      html(
        "th",
        { scope: "row" },
        link(row, (id) => open(id, false)),
      ),
      hasValues && html("td", { class: "summary" }, row.value),
      ...[size(row.bytes), figure(row.version), String(row.revision)].map((text) => html("td", {}, text)),
    ),
  );
  return [
    note(keys > rows.length ? `The first ${rows.length} of ${counted(keys, "key")}` : counted(keys, "key")),
    html("table", { class: "pairs" }, html("thead", {}, head), html("tbody", {}, ...lines)),
    note(
      "Versions count the puts of one key, revisions the changes of all keys. " +
        `Choose a key for its ${hasValues ? "earlier values" : "value"}.`,
    ),
  ];
}
