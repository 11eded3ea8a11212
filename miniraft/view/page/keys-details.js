// What is shown of the chosen folder or key: its room and changes, or its value and versions.

import { html } from "./dom.js";
import { ask, button, command, counted, link, note, once, working } from "./keys-parts.js";
import { roomParts } from "./keys-room.js";

/** @import { Named, Open } from "./keys-parts.js" */

/**
 * @typedef {{revision: number, version: number, lease: string}} Version
 * @typedef {{revision: number, puts: number, deletions: number, keys: (Named & {isDeleted: boolean})[],
 *   revert: string, isOfFolder: boolean}} Change
 */

const ON_BACKUP = " Run it in a terminal whose ETCDCTL_* variables name the live cluster.";
const MAP_HEIGHT_PX = 320;

// One choice of the user. Its requests end when `signal` aborts.
export class Details {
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

  /** @param {boolean} measures whether to begin the picture at once */
  showFolder(measures) {
    return working(this.place, "counting", this.signal, async () => {
      const { path, keys } = await ask("about", { id: this.id }, this.signal);
      this.#showPath(path);
      this.place.append(note(counted(keys, "key")));
      const room = this.#section("What takes the room", "room");
      this.#offerRoom(room, measures);
      const changes = this.#section("Latest changes", "changes");
      const listed = html("div", { class: "listed" });
      /** @param {boolean} withPuts */
      const list = (withPuts) => {
        listed.replaceChildren(html("div"));
        return this.#listChanges(listed.firstChild, { isFolder: true, withPuts }, 0);
      };
      const choices = [button("list all", () => list(true)), button("list deletions", () => list(false))];
      changes.append(html("div", { class: "choices" }, ...choices), listed);
    });
  }

  /** @param {number} revision 0 for the present */
  showKey(revision) {
    return working(this.place, "reading", this.signal, async () => {
      const page = await ask("versions", { id: this.id, revision }, this.signal);
      this.#showPath(page.path);
      const changes = html("section", { class: "changes" }, html("h3", {}, "Latest changes"));
      if (!page.versions.length) {
        this.place.append(
          note(revision ? `Revision ${revision} is compacted.` : "This key does not exist now."),
          changes,
        );
        return this.#listChanges(changes, { isFolder: false, withPuts: true }, 0);
      }
      if (revision) this.place.append(note(`As it was at revision ${revision}, before its deletion.`));
      const [list, shown] = [html("ol", { "aria-label": "Versions" }), html("div", { class: "version" })];
      this.place.append(html("div", { class: "versions" }, list, shown), changes);
      this.#listVersions(list, shown, page, !revision);
      list.querySelector("button").click();
      changes.append(once("list deletions", () => this.#listChanges(changes, { isFolder: false, withPuts: false }, 0)));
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
   * @param {string} heading
   * @param {string} kind
   */
  #section(heading, kind) {
    return this.place.appendChild(html("section", { class: kind }, html("h3", {}, heading)));
  }

  /**
   * @param {HTMLElement} section
   * @param {boolean} atOnce
   */
  #offerRoom(section, atOnce) {
    const place = section.appendChild(html("div"));
    const offer = () => place.replaceChildren(button("measure", measure, "do"), note("Reads every key here once."));
    const measure = () => {
      const stopping = new AbortController();
      const signal = AbortSignal.any([this.signal, stopping.signal]);
      /** @param {(percent: number) => void} progress */
      const work = async (progress) => {
        const room = await ask("room", { id: this.id }, signal, progress);
        const shape = Math.max(section.clientWidth / MAP_HEIGHT_PX, 1);
        place.replaceChildren(...roomParts(room, !this.id, shape, this.open));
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
   */
  #listVersions(list, shown, page, beginsNow) {
    for (const [index, version] of page.versions.entries()) {
      const isPresent = beginsNow && !index;
      const words = isPresent ? "now" : version.version === 1 ? "created" : "";
      const choose = button(`revision ${version.revision}`, () => {
        for (const other of list.querySelectorAll("[aria-current]")) other.removeAttribute("aria-current");
        choose.setAttribute("aria-current", "true");
        shown.replaceChildren(html("div")); // a late answer for another version fills one that is gone
        this.#showVersion(/** @type {HTMLElement} */ (shown.firstChild), version, isPresent);
      });
      choose.append(html("small", {}, words));
      list.append(html("li", {}, choose));
    }
    const end = list.appendChild(html("li"));
    if (page.isCompacted) end.append(note("Earlier ones are compacted."));
    if (page.next === null) return;
    const more = async () =>
      this.#listVersions(list, shown, await ask("versions", { id: this.id, revision: page.next }, this.signal), false);
    end.append(once("older", () => working(end, "reading", this.signal, more), "more"));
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
    const what = [puts && `${puts} put`, deletions && `${deletions} deleted`].filter(Boolean).join(", ");
    const names = keys.map((key) => {
      const name = link(key, (id) => this.open(id, false, { revision: key.isDeleted ? revision - 1 : 0 }));
      return html(key.isDeleted ? "del" : "span", {}, name);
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
