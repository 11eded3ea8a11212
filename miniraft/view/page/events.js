// The list of all members' events. Clicking an event shows the cluster at that time.

import { clock } from "./words.js";
import { explained } from "./glossary.js";
import { eventWords } from "./picture.js";
import { html, setClass, syncChildren } from "./dom.js";

const SHOWN = 300; // lines
const KINDS = [
  ["election", "elections"],
  ["action", "actions"],
  ["request", "puts and gets"],
  ["write", "writes of any client"],
  ["change", "members and network"],
  ["problem", "problems"],
  ["event", "other events"],
];
const SIGNS = { election: "⚑", action: "⚡", request: "⇄", write: "✎", change: "◆", problem: "⚠", event: "·" };

const CHANGES = ["membership", "partition", "restore"];

function kindOf({ kind, category }) {
  if (kind === "request") return kind;
  return CHANGES.includes(category) ? "change" : category in SIGNS ? category : "event";
}

export class EventList {
  #items = new WeakMap();
  #drawn = "";
  #follows = true; // whether to scroll to new events; off after the user scrolls away from the end

  constructor(list, filters, playback) {
    this.list = list;
    this.playback = playback;
    this.members = new Set();
    this.filtered = new Set(); // the members that have a filter
    this.filters = filters;
    this.kinds = new Set(KINDS.map(([kind]) => kind));
    this.filterVersion = 0;
    let top = 0;
    list.addEventListener("scroll", () => {
      // The event of the list's own scrolling may come after it has shrunk, so only a move upwards counts as leaving.
      const atEnd = list.scrollTop + list.clientHeight >= list.scrollHeight - 30;
      this.#follows = atEnd || (this.#follows && list.scrollTop >= top);
      top = list.scrollTop;
    });
    new ResizeObserver(() => this.#follow()).observe(list);
    filters.replaceChildren(...KINDS.map(([kind, words]) => this.#filter(kind, `${SIGNS[kind]} ${words}`, this.kinds)));
  }

  update(history) {
    const { playback } = this;
    const current = playback.live ? null : history.eventAt(playback.time);
    const state = `${history.version} ${this.filterVersion} ${playback.time}`;
    if (state === this.#drawn && history === this.history) return;
    this.#drawn = state;
    this.history = history;
    for (const name of history.names.filter((each) => !this.filtered.has(each))) {
      this.filtered.add(name);
      this.members.add(name);
      this.filters.append(this.#filter(name, name, this.members));
    }
    if (playback.live && this.shownTime !== null) this.#follows = true; // has returned to live
    this.shownTime = playback.time;
    const isShown = (name) => this.members.has(name) || !this.filtered.has(name);
    const wanted = history.events.filter((event) => isShown(event.member) && this.kinds.has(kindOf(event)));
    const end = playback.live ? wanted.length : wanted.findLastIndex((event) => event.time <= playback.time) + 60;
    const shown = wanted.slice(Math.max(0, end - SHOWN), Math.max(end, 0));
    const items = shown.map((event) => this.#item(event));
    shown.forEach((event, index) => {
      const future = !playback.live && event.time > playback.time;
      setClass(items[index], `${kindOf(event)}${future ? " future" : ""}${event === current ? " current" : ""}`);
      items[index].firstChild.setAttribute("aria-current", event === current ? "step" : "false");
    });
    syncChildren(this.list, items);
    if (current) this.#reveal(current);
    else this.#follow();
  }

  #follow() {
    if (this.playback.live && this.#follows) this.list.scrollTop = this.list.scrollHeight;
  }

  #reveal(event) {
    const item = this.#items.get(event);
    if (!item?.isConnected) return;
    const top = item.offsetTop;
    const { scrollTop, clientHeight } = this.list;
    if (top < scrollTop || top > scrollTop + clientHeight - 60) this.list.scrollTop = top - clientHeight / 2;
  }

  #item(event) {
    const known = this.#items.get(event);
    if (known) return known;
    const kind = kindOf(event);
    const item = html("li", {},
      html("button", { type: "button", title: "Show this moment", onclick: () => this.playback.goTo(event.time) },
        html("time", {}, clock(event.time)),
        html("span", { class: "who" }, event.member),
        html("span", { class: "sign", "aria-hidden": "true" }, SIGNS[kind]),
        html("span", { class: "what" }, ...marked(event))));
    this.#items.set(event, item);
    return item;
  }

  #filter(value, words, set) {
    const box = html("input", { type: "checkbox", checked: true, onchange: () => {
      if (box.checked) set.add(value);
      else set.delete(value);
      this.filterVersion += 1;
      this.playback.changed();
    } });
    return html("label", {}, box, ` ${words}`);
  }
}

// Emphasizes the important part: who was elected, or why a vote was refused.
function marked(event) {
  const words = eventWords(event);
  if (event.step === "elected") {
    const [elected] = words.split(",", 1);
    return [html("em", {}, ...explained(elected, false)), words.slice(elected.length)];
  }
  const colon = words.indexOf(": ");
  if (event.category !== "election" && !CHANGES.includes(event.category)) return [words]; // it may hold a user's key
  if (event.category !== "election" || colon < 0 || !words.includes("refused")) return explained(words, false);
  return [...explained(words.slice(0, colon + 2), false), html("em", {}, words.slice(colon + 2))];
}
