// Draws the timeline: each member's roles and terms, the commands for it, elections, and the outcomes of
// requests. Dragging selects an earlier moment.

import { placeFlagWords } from "./flags.js";
import { clock, roleWords, termClass } from "./words.js";
import { byId, setDrawing, svg } from "./dom.js";
import { eventWords } from "./picture.js";

const LEFT = 56;
const RIGHT = 14;
const FLAGS = 26;
const LANE = 24;
const WRITES = 42;
const AXIS = 20;
const LABEL = 76; // width of a time on the axis
const SNAP = 5; // pixels within which a click selects an event

// Symbols of the commands for a member, centred at 0,0.
const GLYPHS = {
  killed: "M-5-5 5 5M5-5-5 5",
  stopped: "M-4.5-4.5h9v9h-9z",
  paused: "M-3-5V5M3-5V5",
  resumed: "M-4-5 5 0-4 5z",
  started: "M0 5.5V-5M-4.5-1 0-5.5 4.5-1",
};

export class Timeline {
  constructor(place, slider, playback) {
    this.playback = playback;
    this.slider = slider;
    this.drawing = svg("svg", { class: "lanes", role: "img", "aria-label": "Terms and events over time" });
    place.replaceChildren(this.drawing);
    this.place = place;
    this.bands = new Map();
    this.#listen();
  }

  update(history, now) {
    const { from, until } = this.playback.window(now);
    const width = Math.max(300, this.place.clientWidth);
    this.x = (time) => LEFT + ((time - from) / (until - from)) * (width - LEFT - RIGHT);
    this.timeAt = (x) => from + ((x - LEFT) / (width - LEFT - RIGHT)) * (until - from);
    this.history = history;
    const within = (record) => record.time >= from && record.time <= until;
    const events = history.events.filter(within);
    const isMember = (band) => band.status !== "unknown" && band.until > from && band.from < until;
    const present = history.listed(Infinity).map(({ name }) => name);
    this.names = history.names.filter((name) => present.includes(name) || this.#bandsOf(name).some(isMember));
    const marks = events.filter((event) => GLYPHS[event.action] && this.names.includes(event.member));
    const lanes = this.names.map((name, index) => {
      const marked = marks.filter((event) => event.member === name).map((event) => this.x(event.time));
      return this.#lane(name, FLAGS + index * LANE, { from, until: Math.min(until, now), marked });
    });
    const top = FLAGS + this.names.length * LANE;
    const height = top + WRITES + AXIS;
    this.drawing.setAttribute("viewBox", `0 0 ${width} ${height}`);
    this.drawing.setAttribute("height", height);
    setDrawing(
      this.drawing,
      hatch(),
      ...this.#partitions(history, from, Math.min(until, now), top),
      ...lanes,
      ...this.#flags(events, top, width),
      ...marks.map((event) => this.#mark(event)),
      ...this.#changes(events, top),
      this.#entries(events, top),
      this.#writes(history.requests.filter(within), top),
      ...this.#axis(from, until, top + WRITES),
      this.#cursor(now, top + WRITES),
    );
    this.#setSlider(history, from, until);
  }

  #lane(name, y, part) {
    const bands = this.#bandsOf(name).filter((band) => band.until > part.from && band.from < part.until);
    return svg("g", { class: "lane" },
      svg("text", { class: "label", x: 4, y: y + LANE / 2 + 5 }, name.length > 6 ? `…${name.slice(-5)}` : name),
      ...bands.map((band) => this.#band(band, y, part)));
  }

  // Cached, since bands change rarely but the window moves all the time.
  #bandsOf(name) {
    const known = this.bands.get(name);
    if (known?.history === this.history && known.bandsVersion === this.history.bandsVersion) return known.bands;
    const bands = this.history.bands(name);
    this.bands.set(name, { history: this.history, bandsVersion: this.history.bandsVersion, bands });
    return bands;
  }

  #band(band, y, { from, until, marked }) {
    const left = this.x(Math.max(band.from, from));
    const width = Math.max(1.5, this.x(Math.min(band.until, until)) - left);
    const what = band.status === "running" ? band.role || "starting" : band.status;
    const thin = what === "leader" ? 0 : what === "down" ? 8 : 2;
    const words = bandWords(band);
    const inset = marked.some((x) => Math.abs(x - left) < 14) ? 15 : 6; // leaves space for a mark
    const place = { x: left, y: y + 3 + thin, width, height: LANE - 6 - 2 * thin };
    return svg("g", { class: `band ${what} ${termClass(band.term)}` },
      svg("title", {}, `${roleWords(band)}${band.term ? `, term ${band.term}` : ""}, from ${clock(band.from)}`),
      svg("rect", place),
      what === "paused" || what === "candidate" || what === "pre-candidate"
        ? svg("rect", { ...place, class: "hatch" }) : null,
      width > words.length * 7.2 + inset ? svg("text", { x: left + inset, y: y + LANE / 2 + 4.5 }, words) : null);
  }

  #flags(events, bottom, end) {
    const elections = events.filter((event) => event.step === "elected");
    const flags = elections.map(({ time, member, term }) => ({ x: this.x(time), words: `★ ${member}, term ${term}` }));
    const lefts = placeFlagWords(flags, end);
    return elections.map((event, index) => {
      const { x, words } = flags[index];
      const left = lefts[index];
      const room = left !== null;
      return svg("g", { class: `flag ${termClass(event.term)}` },
        svg("title", {}, `${clock(event.time)} ${event.member} ${event.text}`),
        svg("path", { d: `M${x} ${room ? 6 : FLAGS - 6}V${bottom}` }),
        room ? svg("text", { x: left, y: 16 }, words) : null);
    });
  }

  // Shades the times during which links were cut.
  #partitions(history, from, until, bottom) {
    return (history.others.get("cuts") ?? []).map((cuts, index, all) => {
      const [left, right] = [Math.max(from, cuts.time), Math.min(until, all[index + 1]?.time ?? until)].map(this.x);
      if (!cuts.links.length || right <= left) return null;
      const words = cuts.sides.length > 1 ? cuts.sides.map((side) => side.members.join(",")).join(" | ") : "links cut";
      return svg("rect", { class: "split", x: left, y: FLAGS - 3, width: right - left, height: bottom - FLAGS + 6 },
        svg("title", {}, `${clock(cuts.time)} ${words}`));
    });
  }

  // Marks changes of the member list, and restores.
  #changes(events, bottom) {
    return events.filter(({ category }) => category === "membership" || category === "restore").map((event) => {
      const x = this.x(event.time);
      return svg("g", { class: `change ${event.category}` },
        svg("title", {}, `${clock(event.time)} ${event.member} ${event.text}`),
        svg("path", { d: `M${x} ${FLAGS}V${bottom}l-4 4 4 4 4-4-4-4` }),
        event.category === "restore" ? svg("text", { x: x - 8, y: bottom + 10 }, "restored") : null);
    });
  }

  // Marks the writes of all clients.
  #entries(events, y) {
    const byPlace = new Map(events.filter(({ category }) => category === "write").map((event) => [Math.round(this.x(event.time) / 3), event]));
    return svg("g", { class: "lane" },
      svg("text", { class: "label small", x: 0, y: y + 12 }, "committed"),
      ...[...byPlace.values()].map((event) => svg("rect", { class: "written", x: this.x(event.time) - 1, y: y + 4, width: 2.5, height: 9 },
        svg("title", {}, `${clock(event.time)} ${event.member} ${event.text}`))));
  }

  #mark(event) {
    const y = FLAGS + this.names.indexOf(event.member) * LANE + LANE / 2;
    return svg("g", { class: `mark ${event.action}`, transform: `translate(${this.x(event.time)} ${y})` },
      svg("title", {}, `${clock(event.time)} ${event.member} ${event.text}`),
      svg("circle", { r: 9 }),
      svg("path", { d: GLYPHS[event.action] ?? "" }));
  }

  #writes(requests, y) {
    if (!requests.length) return null;
    const drawn = {}; // x of the last one of each kind, to skip those that would overlap it
    const seen = requests.filter(({ time, ok, unknown, operation }) => {
      const kind = `${ok} ${unknown} ${operation}`;
      if (this.x(time) - (drawn[kind] ?? -Infinity) < 2) return false;
      drawn[kind] = this.x(time);
      return true;
    });
    const dots = seen.map((request) => {
      const x = this.x(request.time);
      const title = svg("title", {}, `${clock(request.time)} ${request.member} ${eventWords(request)}`);
      const kind = request.operation === "put" ? "put" : "get";
      if (request.unknown) return svg("g", { class: "request unknown put" }, title, svg("text", { x, y: y + 39 }, "?"));
      return request.ok
        ? svg("g", { class: `request ok ${kind}` }, title, svg("circle", { cx: x, cy: y + 22, r: 3.5 }))
        : svg("g", { class: `request refused ${kind}` }, title, svg("path", { d: `M${x - 4} ${y + 30}l8 8m0-8-8 8` }));
    });
    return svg("g", { class: "lane" },
      svg("text", { class: "label small", x: 0, y: y + 25 }, "OK"),
      svg("text", { class: "label small", x: 0, y: y + 38 }, "no OK"),
      ...dots);
  }

  #axis(from, until, y) {
    const steps = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 1800, 3600, 7200].map((seconds) => seconds * 1000);
    const room = this.x(until) - LEFT;
    const step = steps.find((each) => (room * each) / (until - from) >= LABEL) ?? steps.at(-1);
    const marks = [];
    for (let time = Math.ceil(from / step) * step; time <= until; time += step) {
      const x = this.x(time);
      marks.push(svg("path", { class: "tick", d: `M${x} ${y}v4` }),
        x < this.x(until) - LABEL / 4 ? svg("text", { class: "tick", x, y: y + 16 }, clock(time).slice(0, 8)) : "");
    }
    return [svg("path", { class: "tick", d: `M${LEFT} ${y}H${this.x(until)}` }), ...marks];
  }

  #cursor(now, height) {
    const x = this.x(this.playback.time ?? now);
    return svg("g", { class: `cursor ${this.playback.live ? "live" : ""}` },
      svg("path", { d: `M${x} 0V${height}` }), svg("path", { class: "knob", d: `M${x - 6} 0h12l-6 8z` }));
  }

  #setSlider(history, from, until) {
    const { slider, playback } = this;
    slider.min = from;
    slider.max = until;
    slider.value = playback.time ?? until;
    const event = playback.live ? null : history.eventAt(playback.time);
    const words = event ? `, ${event.member} ${eventWords(event)}` : "";
    slider.setAttribute("aria-valuetext", playback.live ? "live" : `${clock(playback.time)}${words}`);
  }

  #listen() {
    const scrubTo = (event) => {
      const x = event.clientX - this.drawing.getBoundingClientRect().left;
      const time = this.timeAt(x);
      const near = this.history.eventAt(this.timeAt(x + SNAP));
      this.playback.goTo(near && this.x(near.time) >= x - SNAP ? near.time : time);
    };
    this.drawing.addEventListener("pointerdown", (event) => {
      if (!this.history) return;
      this.drawing.setPointerCapture(event.pointerId);
      scrubTo(event);
    });
    this.drawing.addEventListener("pointermove", (event) => {
      if (this.drawing.hasPointerCapture(event.pointerId)) scrubTo(event);
    });
    this.slider.addEventListener("input", () => this.playback.goTo(Number(this.slider.value)));
    const keys = {
      ArrowLeft: () => this.playback.back(),
      ArrowRight: () => this.playback.forward(),
      Home: () => this.playback.goTo(this.history.begin),
      End: () => this.playback.goLive(),
    };
    document.addEventListener("keydown", (event) => {
      if (!keys[event.key] || (event.target !== this.slider && !this.#isFreeArrow(event))) return;
      event.preventDefault();
      keys[event.key]();
    });
  }

  // Whether an arrow key means nothing else. The playground has its own controls for time, and "Keys" hides the diagram.
  #isFreeArrow({ key, target, altKey, ctrlKey, metaKey, shiftKey }) {
    if (!key.startsWith("Arrow") || altKey || ctrlKey || metaKey || shiftKey) return false;
    if (getComputedStyle(this.slider).display === "none" || !byId("stage").clientWidth) return false;
    return !target.closest("input:not([type=checkbox]), select, textarea, .scroll");
  }
}

function bandWords(band) {
  if (band.status === "down" || band.status === "unknown") return "";
  if (band.status === "paused") return `❚❚ paused`;
  if (band.role === "refuses") return roleWords(band);
  const term = band.term ? `term ${band.term}` : "starting";
  return band.role === "leader" ? `★ ${term}` : term;
}

function hatch() {
  return svg("defs", {},
    svg("pattern", { id: "hatch", width: 7, height: 7, patternUnits: "userSpaceOnUse", patternTransform: "rotate(45)" },
      svg("path", { d: "M0 0V7", class: "stroke" })));
}

