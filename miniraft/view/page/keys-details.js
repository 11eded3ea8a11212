// What is shown of the chosen folder or key: its keys, changes and room, or its value and versions.

import { html } from "./dom.js";
import { Renewed } from "./keys-live.js";
import { ask, button, command, counted, link, note, once, working } from "./keys-parts.js";
import { roomParts } from "./keys-room.js";
import { tableParts } from "./keys-table.js";

/** @import { Named, Open } from "./keys-parts.js" */

/**
 * @typedef {{revision: number, version: number, lease: string}} Version
 * @typedef {{revision: number, puts: number, deletions: number, keys: (Named & {isDeleted: boolean, value?: string})[],
 *   revert: string, isOfFolder: boolean}} Change
 */

const ON_BACKUP = " Run it in a terminal whose ETCDCTL_* variables name the live cluster.";
const MAP_HEIGHT_PX = 320;

// One choice of the user. Its requests end when `signal` aborts.
export class Details {
  /** @type {Record<string, Renewed>} the parts that are shown, by name */
  #parts = {};
  isFolder = false;

  /**
   * @param {HTMLElement} place
   * @param {string} id
   * @param {AbortSignal} signal
   * @param {Open} open
   */
  constructor(place, id, signal, open) {
    this.place = place;
    this.id = id;
    this.signal = signal;
    this.open = open;
    this.heading = html("h2", { class: "path" });
    place.replaceChildren(this.heading);
  }

  async renew() {
    for (const part of Object.values(this.#parts)) await part.renew();
  }

  /**
   * @param {boolean} measures whether to begin the picture at once
   * @param {boolean} isCheap whether to read without being asked
   */
  showFolder(measures, isCheap) {
    this.isFolder = true;
    return working(this.place, "counting", this.signal, async () => {
      const { path, keys, tableRows } = await ask("about", { id: this.id }, this.signal);
      this.#showPath(path);
      const room = html("section", { class: "room" }, html("h3", {}, "Disk usage"));
      const listed = html("div", { class: "listed" });
      /** @param {boolean} withPuts */
      const list = (withPuts) => {
        for (const [place, one] of choices.entries()) one.setAttribute("aria-current", String(withPuts === !place));
        return this.#showPart("changes", listed, (part) => this.#listChanges(part, { isFolder: true, withPuts }, 0));
      };
      const choices = [button("list all", () => list(true)), button("list deletions", () => list(false))];
      const bar = html("div", { class: "choices" }, html("h3", {}, "Latest changes"), ...choices);
      const changes = html("section", { class: "changes" }, bar, listed);
      const table = html("div", {}, note(counted(keys, "key")));
      // The picture says more than a table that holds only a part of the keys.
      const measuresNow = measures || (isCheap && keys > tableRows);
      if (!isCheap) this.place.append(table, room, changes);
      else this.place.append(...(measuresNow ? [room, table, changes] : [table, changes, room]));
      this.#offerRoom(room, measuresNow);
      if (!isCheap) return;
      this.#showPart("table", table, (part) => this.#showTable(part));
      list(true);
    });
  }

  /** @param {number} revision 0 for the present */
  showKey(revision) {
    return this.#showPart("key", this.place.appendChild(html("div")), (part) => this.#showVersions(part, revision));
  }

  /**
   * @param {string} name
   * @param {HTMLElement} place
   * @param {(part: HTMLElement) => Promise<void>} fill
   */
  #showPart(name, place, fill) {
    const part = new Renewed(fill);
    this.#parts[name] = part;
    place.replaceChildren(part.place);
    return part.show();
  }

  /** @param {HTMLElement} place */
  #showTable(place) {
    return working(place, "reading", this.signal, async () => {
      place.append(...tableParts(await ask("table", { id: this.id }, this.signal), this.open));
    });
  }

  /**
   * @param {HTMLElement} place
   * @param {number} revision
   */
  #showVersions(place, revision) {
    return working(place, "reading", this.signal, async () => {
      const page = await ask("versions", { id: this.id, revision }, this.signal);
      if (!this.heading.firstChild) this.#showPath(page.path);
      const changes = html("section", { class: "changes" }, html("h3", {}, "Latest changes"));
      if (!page.versions.length) {
        place.append(note(revision ? `Revision ${revision} is compacted.` : "This key does not exist now."), changes);
        return this.#listChanges(changes, { isFolder: false, withPuts: true }, 0);
      }
      if (revision) place.append(note(`As it was at revision ${revision}, before its deletion.`));
      const [list, shown] = [html("ol", { "aria-label": "Versions" }), html("div", { class: "version" })];
      place.append(html("div", { class: "versions" }, list, shown), changes);
      changes.append(once("list deletions", () => this.#listChanges(changes, { isFolder: false, withPuts: false }, 0)));
      const [showLatest] = this.#listVersions(list, shown, page, !revision);
      await showLatest();
    });
  }

  /** @param {Named[]} path */
  #showPath(path) {
    const parts = [{ id: "", name: "All keys" }, ...path];
    const links = parts.map((part, index) =>
      link(index === path.length ? { ...part, id: null } : part, (id) => this.open(id, true)),
    );
    this.heading.append(...links);
  }

  /**
   * @param {HTMLElement} section
   * @param {boolean} atOnce
   */
  #offerRoom(section, atOnce) {
    const place = section.appendChild(html("div"));
    const about = "Shows the space used by these keys and their earlier values. It reads every key here once.";
    const offer = () => place.replaceChildren(button("measure", measure), note(about));
    const measure = () => {
      const stopping = new AbortController();
      const signal = AbortSignal.any([this.signal, stopping.signal]);
      /** @param {(percent: number) => void} progress */
      const work = async (progress) => {
        const room = await ask("room", { id: this.id }, signal, progress);
        const shape = Math.max(section.clientWidth / MAP_HEIGHT_PX, 1);
        place.replaceChildren(...roomParts(room, !this.id, shape, this.open), button("measure again", measure));
      };
      place.replaceChildren();
      return working(place, "measuring", signal, work, () => [stopping.abort(), offer()]);
    };
    if (atOnce) measure();
    else offer();
  }

  /**
   * @param {HTMLElement} list
   * @param {HTMLElement} shown
   * @param {{versions: Version[], next: number | null, isCompacted: boolean}} page
   * @param {boolean} beginsNow whether the first is the present one
   * @returns {(() => Promise<void>)[]} what shows each
   */
  #listVersions(list, shown, page, beginsNow) {
    const shows = page.versions.map((version, index) => {
      const isPresent = beginsNow && !index;
      const words = isPresent ? "now" : version.version === 1 ? "created" : "";
      const show = () => {
        for (const other of list.querySelectorAll("[aria-current]")) other.removeAttribute("aria-current");
        choose.setAttribute("aria-current", "true");
        shown.replaceChildren(html("div")); // a late answer for another version fills one that is gone
        return this.#showVersion(/** @type {HTMLElement} */ (shown.firstChild), version, isPresent);
      };
      const choose = button(`revision ${version.revision}`, show);
      choose.append(html("small", {}, words));
      list.append(html("li", {}, choose));
      return show;
    });
    const end = list.appendChild(html("li"));
    if (page.isCompacted) end.append(note("Earlier ones are compacted."));
    const more = async () => {
      this.#listVersions(list, shown, await ask("versions", { id: this.id, revision: page.next }, this.signal), false);
    };
    if (page.next !== null) end.append(once("older", () => working(end, "reading", this.signal, more), "more"));
    return shows;
  }

  /**
   * @param {HTMLElement} place
   * @param {Version} version
   * @param {boolean} isPresent
   */
  #showVersion(place, { revision, version, lease }, isPresent) {
    return working(place, "reading", this.signal, async () => {
      const found = await ask("value", { id: this.id, revision }, this.signal);
      const facts = [found.summary, `version ${version}`, counted(found.bytes, "byte"), lease && `lease ${lease}`];
      const { value, difference } = found;
      const parts = [
        html("p", { class: "facts" }, facts.filter(Boolean).join(" · ")),
        difference && html("h3", {}, `Difference from version ${version - 1}`),
        difference && (difference.text ? differenceOf(difference.text) : note("The same value was written again.")),
        difference?.isCut && note("The difference is too long to show whole."),
        html("h3", {}, "Value"),
        value.text ? html("pre", { class: "value", tabindex: 0 }, value.text) : note("The value is empty."),
        found.isProtobuf &&
          note("Fields outside the metadata have their numbers. Zeros and managedFields are left out."),
        found.isSecret && note("The data of a Secret is not sent to this view."),
        value.isCut && command("This is only its beginning. For all of it:", found.get),
        (found.isBackup || !isPresent) && revertOf("brings this value back", found.revert, found.isBackup),
      ];
      place.append(...parts.filter(Boolean));
    });
  }

  /**
   * @param {HTMLElement} section
   * @param {{isFolder: boolean, withPuts: boolean}} which
   * @param {number} revision the changes before this one; 0 for the latest
   * @returns {Promise<void>}
   */
  #listChanges(section, which, revision) {
    return working(section, "reading the history", this.signal, async (progress) => {
      const page = await ask("changes", { id: this.id, ...which, revision }, this.signal, progress);
      section.append(...page.changes.map((/** @type {Change} */ change) => this.#change(change, page.isBackup)));
      if (page.next) return section.append(once("older", () => this.#listChanges(section, which, page.next)));
      const none = `No ${page.changes.length ? "other " : ""}${which.withPuts ? "change" : "deletion"}`;
      if (page.oldest > page.compacted + 1) {
        section.append(command(`${none} since revision ${page.oldest}. To look further back:`, page.history));
      } else section.append(note(page.compacted ? `${none} since the compaction at ${page.compacted}.` : `${none}.`));
    });
  }

  /**
   * @param {Change} change
   * @param {boolean} isBackup
   */
  #change({ revision, puts, deletions, keys, revert, isOfFolder }, isBackup) {
    const counts = [puts && `${puts} put`, deletions && `${deletions} deleted`].filter(Boolean).join(", ");
    const what = counts.replace(/^1 (?=\w+$)/, "");
    const names = keys.map((key) => {
      const name = link(key, (id) => this.open(id, false, { revision: key.isDeleted ? revision - 1 : 0 }));
      return html(
        key.isDeleted ? "del" : "span",
        {},
        name,
        key.value && html("span", { class: "summary" }, ` = ${key.value}`),
      );
    });
    const others = puts + deletions - keys.length;
    const of = isOfFolder ? "in this folder" : "of this key";
    const effect = puts ? `undoes this and all later changes ${of}` : `undoes this and all later deletions ${of}`;
    const row = html(
      "div",
      { class: "change" },
      html("span", { class: "when" }, `revision ${revision}`, html("b", {}, what)),
      html("div", { class: "names" }, ...names, others > 0 && note(`and ${counted(others, "other")}`)),
      once("undo …", () => row.append(revertOf(effect, revert, isBackup))),
    );
    return row;
  }
}

/**
 * @param {string} effect
 * @param {string} line
 * @param {boolean} isBackup
 */
function revertOf(effect, line, isBackup) {
  const made = command(`This ${effect}. It shows its plan, and asks.${isBackup ? ON_BACKUP : ""}`, line);
  made.classList.add("revert");
  return made;
}

/** @param {string} text */
function differenceOf(text) {
  const lines = text.split("\n").map((line) => html({ "+": "ins", "-": "del" }[line[0]] ?? "span", {}, line));
  return html("pre", { class: "difference", tabindex: 0 }, ...lines);
}
