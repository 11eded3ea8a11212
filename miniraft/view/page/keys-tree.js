// The keys as a tree, read one level and one page at a time, and the search in their names.

import { html } from "./dom.js";
import { exchange } from "./keys-live.js";
import { ask, counted, note, once, working } from "./keys-parts.js";

/** @import { Named, Open } from "./keys-parts.js" */

const PAGE_KEYS = 200; // shown before the user must ask for more
const FEW_ENTRIES = 5; // among so few, the only folder opens by itself

export class Tree {
  /** @type {Map<string, boolean>} by id, for the folders that were opened or closed */
  #isOpen = new Map();
  #reading = new AbortController();
  #chosen = "";
  #clicks = 0;
  #isPlain = false; // neither a search nor further pages, which reading again would lose

  /**
   * @param {HTMLElement} place
   * @param {Open} open
   */
  constructor(place, open) {
    this.place = place;
    this.open = open;
    place.addEventListener("click", () => {
      this.#clicks += 1;
    });
  }

  /**
   * Reads the tree again, or with a text the keys that have it.
   * @param {string} text
   */
  show(text) {
    this.#reading.abort();
    this.#reading = new AbortController();
    const list = html("ul");
    this.place.replaceChildren(list);
    this.#isPlain = !text;
    if (!text) return this.#list(list, "", "");
    const id = Array.from(new TextEncoder().encode(text), (byte) => byte.toString(16).padStart(2, "0")).join("");
    return this.#search(list, { id, start: "", isAnywhere: false }, { read: 0, total: 0 });
  }

  /**
   * Reads the open folders again, and shows them if they differ.
   * @returns {Promise<void>}
   */
  async renew() {
    if (!this.#isPlain) return;
    const [list, reading, clicks] = [html("ul"), this.#reading, this.#clicks];
    await this.#list(list, "", "");
    const isCurrent = () => reading === this.#reading && clicks === this.#clicks;
    await exchange(this.place, list, () => isCurrent() && list.outerHTML !== this.place.innerHTML);
    if (!isCurrent()) await this.renew();
  }

  /**
   * @param {string} id
   * @param {boolean} isFolder
   */
  mark(id, isFolder) {
    this.#chosen = `${id}${isFolder ? "/" : ""}`;
    for (const row of this.place.querySelectorAll("button[data-id]")) this.#markRow(row);
  }

  /** @param {Element} row */
  #markRow(row) {
    row.setAttribute("aria-current", String(row.getAttribute("data-id") === this.#chosen));
  }

  /**
   * @param {HTMLElement} list
   * @param {string} id
   * @param {string} first
   * @returns {Promise<void>} once its open folders are listed too
   */
  #list(list, id, first) {
    const { signal } = this.#reading;
    const end = list.appendChild(html("li"));
    return working(end, "reading", signal, async () => {
      let start = first;
      /** @type {(() => Promise<void> | undefined)[]} */
      const inner = [];
      for (let count = 0; start !== null && count < PAGE_KEYS; ) {
        /** @type {{entries: (Named & {isFolder: boolean})[], next: string}} */
        const { entries, next } = await ask("folder", { id, start }, signal);
        const isAll = !start && next === null;
        const leadsOn = isAll && entries.length <= FEW_ENTRIES && entries.filter((one) => one.isFolder).length === 1;
        end.before(...entries.map((entry) => this.#item(entry, entry.isFolder, leadsOn, inner)));
        if (isAll && !entries.length) end.append(note("There are no keys."));
        [start, count] = [next, count + entries.length];
      }
      const more = () => {
        this.#isPlain = false;
        this.#list(list, id, start);
      };
      if (start !== null) end.append(once("more", more));
      for (const listInner of inner) await listInner(); // in turn, as the viewer takes few requests at once
    });
  }

  /**
   * First finds the keys that begin with the text, which is quick, and then reads all names for the others.
   * @param {HTMLElement} list
   * @param {{id: string, start: string | null, isAnywhere: boolean}} request
   * @param {{read: number, total: number}} names
   */
  #search(list, request, names) {
    const reading = this.#reading;
    const end = list.appendChild(html("li"));
    const found = () => counted(list.querySelectorAll(".row").length, "key");
    /** @param {(percent: number) => void} progress */
    const work = async (progress) => {
      for (let count = 0; count < PAGE_KEYS; ) {
        if (request.isAnywhere) names.total ||= (await ask("about", { id: "" }, reading.signal)).keys;
        /** @type {{entries: Named[], read: number, next: string | null}} */
        const { entries, read, next } = await ask("search", request, reading.signal);
        end.before(...entries.map((entry) => this.#item(entry, false, false, [])));
        count += entries.length;
        if (request.isAnywhere) names.read += read;
        progress((100 * names.read) / (names.total || 1));
        if (next === null && request.isAnywhere) return end.append(note(`${found()} found.`));
        Object.assign(request, next === null ? { start: "", isAnywhere: true } : { start: next });
      }
      end.append(once("more", () => this.#search(list, request, names)));
    };
    const stop = () => {
      reading.abort();
      end.replaceChildren(note(`Stopped, with ${found()} found.`));
    };
    return working(end, "searching", reading.signal, work, stop);
  }

  /**
   * @param {Named} entry
   * @param {boolean} isFolder
   * @param {boolean} opensItself
   * @param {(() => Promise<void> | undefined)[]} inner takes what lists the folder, if it is open
   */
  #item({ id, name }, isFolder, opensItself, inner) {
    const row = html("button", { type: "button", class: "row", disabled: id === null }, name);
    const item = html("li", {}, row);
    if (id === null) return item;
    /** @param {boolean} isOpen */
    const expand = (isOpen) => {
      row.setAttribute("aria-expanded", String(isOpen));
      row.nextSibling?.remove();
      return isOpen ? this.#list(item.appendChild(html("ul")), id, "") : undefined;
    };
    row.dataset.id = `${id}${isFolder ? "/" : ""}`;
    this.#markRow(row);
    if (isFolder) {
      if (opensItself && !this.#isOpen.has(id)) this.#isOpen.set(id, true);
      row.setAttribute("aria-expanded", "false");
      inner.push(() => (this.#isOpen.get(id) && !row.nextSibling ? expand(true) : undefined));
    }
    row.onclick = () => {
      if (isFolder) {
        const isOpen = row.getAttribute("aria-expanded") !== "true";
        this.#isOpen.set(id, isOpen);
        expand(isOpen);
      }
      this.open(id, isFolder);
    };
    return item;
  }
}
