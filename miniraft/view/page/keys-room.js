// The picture of what takes the room in a folder: what `miniraft du` prints.

import { html } from "./dom.js";
import { counted, figure, link, note, size } from "./keys-parts.js";

/** @import { Named, Open } from "./keys-parts.js" */

/**
 * @typedef {{keys: number, live_bytes: number, history_bytes: number, history_revisions: number}} Totals
 * @typedef {Named & Totals} Group
 * @typedef {{revision: number, isExact: boolean, total: Totals, groups: Group[], file: Record<string, number>,
 *   largest: (Named & {bytes: number})[], rewritten: (Named & {revisions: number})[]}} Usage
 */

const SHOWN_ROWS = 8;
const SHOWN_KEYS = 5;

/** @param {Totals[]} groups */
const bytesOf = (...groups) => groups.reduce((sum, group) => sum + group.live_bytes + group.history_bytes, 0);

/**
 * @param {Usage} room
 * @param {boolean} isAll whether it is of all keys
 * @param {number} shape the picture's width, divided by its height
 * @param {Open} open
 * @returns {HTMLElement[]}
 */
export function roomParts(room, isAll, shape, open) {
  const groups = room.groups.filter((group) => bytesOf(group)).sort((a, b) => bytesOf(b) - bytesOf(a));
  if (!groups.length) return [note("Nothing here uses any space.")];
  /** @param {string} id */
  const lookInto = (id) => open(id, true, { measures: true });
  const map = html("div", { class: "map", "aria-hidden": "true" }, tiles(groups, shape, 1, lookInto));
  map.style.aspectRatio = String(shape);
  const how = room.isExact ? "" : " History is estimated, for short-lived keys from a sample.";
  const { live_bytes: live, history_bytes: history } = room.total;
  const largest = room.largest.map((key) => ({ ...key, words: size(key.bytes) }));
  const rewritten = room.rewritten.map((key) => ({ ...key, words: `${figure(key.revisions)}×` }));
  return [
    legend({ live, history }, isAll),
    map,
    note(`Bytes of keys and values at revision ${room.revision}.${how}`),
    table(groups, lookInto),
    html("div", { class: "culprits" }, keys("Largest keys", largest, open), keys("Most rewritten", rewritten, open)),
    file(room.file, isAll),
  ];
}

/**
 * Divides a rectangle across its longer side into two of about equal bytes, until each has one group.
 * @param {Group[]} groups largest first
 * @param {number} width
 * @param {number} height
 * @param {(id: string) => void} lookInto
 * @returns {HTMLElement}
 */
function tiles(groups, width, height, lookInto) {
  if (groups.length === 1) return tile(groups[0], lookInto);
  let count = 1;
  while (2 * bytesOf(...groups.slice(0, count)) + bytesOf(groups[count]) < bytesOf(...groups)) count += 1;
  const isWide = width > 1.6 * height; // names need width
  const halves = [groups.slice(0, count), groups.slice(count)].map((half) => {
    const share = bytesOf(...half) / bytesOf(...groups);
    const part = tiles(half, isWide ? width * share : width, isWide ? height : height * share, lookInto);
    part.style.flexGrow = String(share);
    return part;
  });
  return html("div", { class: isWide ? "beside" : "above" }, ...halves);
}

/**
 * @param {Group} group
 * @param {(id: string) => void} lookInto
 */
function tile(group, lookInto) {
  const { id, name } = group;
  const title = `${name}: ${size(group.live_bytes)} live, ${size(group.history_bytes)} history`;
  const label = html("p", {}, html("b", {}, name.replace(/^\/registry\/(?=.)/, "")), size(bytesOf(group)));
  const made = html("div", { class: id === null ? "tile" : "tile opens", title }, label);
  made.style.setProperty("--live", `${(100 * group.live_bytes) / bytesOf(group)}%`);
  if (id !== null) made.onclick = () => lookInto(id);
  return made;
}

/**
 * @param {Group[]} groups
 * @param {(id: string) => void} lookInto
 */
function table(groups, lookInto) {
  const rows = groups.map((group) => {
    const figures = [figure(group.keys), size(group.live_bytes), size(group.history_bytes)];
    const name = html("th", { scope: "row" }, link(group, lookInto));
    return html("tr", {}, name, ...figures.map((text) => html("td", {}, text)));
  });
  const head = html("tr", {}, ...["folder", "keys", "live", "history"].map((text) => html("th", {}, text)));
  const body = html("tbody", {}, ...rows.slice(0, SHOWN_ROWS));
  if (rows.length > SHOWN_ROWS) {
    const onclick = () => body.replaceChildren(...rows);
    const more = html("button", { type: "button", onclick }, counted(rows.length - SHOWN_ROWS, "more row"));
    body.append(html("tr", {}, html("th", {}, more)));
  }
  return html("table", {}, html("thead", {}, head), body);
}

/**
 * @param {string} heading
 * @param {(Named & {words: string})[]} listed
 * @param {Open} open
 */
function keys(heading, listed, open) {
  /** @param {string} id */
  const show = (id) => open(id, false);
  const rows = listed.slice(0, SHOWN_KEYS).map((key) => html("li", {}, html("span", {}, key.words), link(key, show)));
  return rows.length > 0 && html("div", {}, html("h3", {}, heading), html("ul", {}, ...rows));
}

/**
 * @param {Record<string, number>} parts
 * @param {boolean} isAll
 */
function file(parts, isAll) {
  const bytes = Object.values(parts).reduce((sum, part) => sum + part, 0);
  if (!bytes) return note("The viewer's user may not ask for the size of the file.");
  const pieces = Object.entries(parts).map(([kind, part]) => {
    const piece = html("span", { class: `part-${kind}` });
    piece.style.flexGrow = String(part / bytes);
    return piece;
  });
  const heading = html("h3", {}, `A member's file: ${size(bytes)}`);
  return html("div", {}, heading, html("div", { class: "file" }, ...pieces), legend(parts, isAll));
}

/**
 * @param {Record<string, number>} parts
 * @param {boolean} isAll
 */
function legend(parts, isAll) {
  /** @type {Record<string, string>} */
  const names = { live: "live", history: "history", other: isAll ? "overhead" : "all else", free: "free" };
  const items = Object.entries(parts).map(([kind, bytes]) =>
    html("li", {}, html("span", { class: `part-${kind}` }), `${names[kind]} ${size(bytes)}`),
  );
  return html("ul", { class: "parts" }, ...items);
}
