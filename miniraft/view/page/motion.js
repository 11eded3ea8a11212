// The layer above the picture for what moves: election timers and messages. It draws often only while something moves.

import { setAttributes, svg, syncChildren } from "./dom.js";
import { stands, timerOf } from "./election.js";
import { flightOf, LEG_MS, Replay } from "./flights.js";
import { drawLegend } from "./legend.js";
import { draws } from "./lesson.js";
import { along, between, pathThrough, RIM } from "./ring.js";
import { isCurrent, isMisleading, WayLine, wayOf } from "./way.js";
import { termClass } from "./words.js";

/** @import { Flight } from "./flights.js" */
/** @import { History } from "./history.js" */
/** @import { Lesson } from "./lesson.js" */
/** @import { Place, Places } from "./ring.js" */
/** @import { Member } from "./types.js" */

/**
 * What to draw.
 * @typedef {object} Scene
 * @property {History} history
 * @property {Places} places
 * @property {number} time
 * @property {boolean} live
 * @property {number} since nothing earlier is shown
 * @property {boolean} slowed the source reports its messages, and is slow enough to follow them
 * @property {Lesson | null} lesson
 */

const FRAME_MS = 33;
const REST_MS = 250;
// Drawing heartbeats is most of what an idle page costs, so they get rare while nobody uses it.
const HEARTBEAT_EVERY_MS = { taught: 600, used: 2000, idle: 12_000 };
const TAUGHT_LEG_MS = 800;
const IDLE_AFTER_MS = 10_000;
const HELD_AT = 0.35; // where a message waits that the playground holds; it has no time of arrival
const LOST_AT = 0.5; // the part of its way that a lost message travels
/** @type {Record<string, string>} */
const SIGNS = { ask: "?", granted: "✓", refused: "✗" };
/** @type {Record<string, string>} the marks of the reported messages of an election; a replay has arrows instead */
const MARKS = { ask: "request", granted: "vote", refused: "refusal" };

export const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");

export class Motion {
  #replay = new Replay();
  /** @type {Map<string, SVGElement>} */
  #parts = new Map();
  /** @type {Map<string, Flight>} */
  #flights = new Map();
  #timer = 0;
  #drawnTime = 0;
  #inSight = true;
  #usedAt = performance.now();

  /**
   * @param {SVGSVGElement} layer
   * @param {HTMLElement} wayLine
   * @param {() => Scene} scene
   */
  constructor(layer, wayLine, scene) {
    this.layer = layer;
    this.wayLine = new WayLine(wayLine);
    this.scene = scene;
    new IntersectionObserver((changes) => {
      this.#inSight = changes.at(-1)?.isIntersecting ?? true;
    }).observe(layer);
    for (const type of ["pointermove", "pointerdown", "keydown"]) {
      document.addEventListener(type, () => {
        this.#usedAt = performance.now();
      });
    }
  }

  /** Whether the replay of a write has not yet reached the followers. */
  get isWriting() {
    return this.#replay.station < 2;
  }

  /** Draws now, and from then on as often as needed. */
  draw() {
    clearTimeout(this.#timer);
    const { history, places, time, live, since, slowed, lesson } = this.scene();
    const moment = history.at(live ? Infinity : time);
    const animated = live && this.#inSight && !document.hidden && !reducedMotion.matches;
    const replayed = animated && !slowed;
    if (!replayed) this.#replay.reset();
    const isUsed = performance.now() - this.#usedAt < IDLE_AFTER_MS;
    const everyMs = HEARTBEAT_EVERY_MS[lesson ? "taught" : isUsed ? "used" : "idle"];
    this.#replay.legMs = lesson ? TAUGHT_LEG_MS : LEG_MS;
    const reported = slowed ? history.messages.underWay(time).map(flightOf) : [];
    const flights = (replayed ? this.#replay.advance(moment, history, time, everyMs) : reported).filter(
      ({ kind, lost }) => draws(lesson, (slowed && MARKS[kind]) || kind) && (!lost || draws(lesson, "lost")),
    );
    this.#flights = new Map(flights.map((flight) => [flight.id, flight]));

    /** @type {Map<string, SVGElement>} */
    const parts = new Map();
    let moves = flights.length > 0 || this.#replay.station < Infinity;
    for (const member of moment.members) {
      const [place, timer] = [places.get(member.name), timerOf(member, history, time, slowed)];
      if (!place || !timer || !draws(lesson, "timer")) continue;
      if (lesson?.stations && stands(member)) continue; // its new timer would hide that the old one has run out
      const id = `timer ${member.name}`;
      parts.set(id, this.#arc(id, member, place, timer.remainingMs / history.longestTimerMs, timer.runsDown));
      moves ||= timer.runsDown;
    }
    for (const flight of flights) {
      const [from, to] = [places.get(flight.from), places.get(flight.to)];
      if (from && to) parts.set(flight.id, this.#flight(flight, from, to, time));
    }
    this.#parts = parts;
    syncChildren(this.layer, [...parts.values()]);
    drawLegend(lesson);

    const written = history.latest("written", moment.time);
    const way = written && written.time >= since && draws(lesson, "way") ? wayOf(written.entry, moment, history) : null;
    const ageMs = way ? time - written.time : 0;
    // A step's text speaks of its write, however old that is.
    const isRecent = way && (lesson || isCurrent(way, ageMs, moment, history.listed(written.time)));
    const isShown = isRecent && !isMisleading(way, written.time, moment, history);
    this.wayLine.update(isShown ? way : null, moment, this.#replay.station, ageMs);

    const soon = animated && moves && time !== this.#drawnTime; // the playground's time may stand still
    this.#drawnTime = time;
    if (live) this.#timer = setTimeout(() => this.draw(), soon ? FRAME_MS : REST_MS);
  }

  /**
   * All arcs have one scale, so the shortest belongs to the member that will stand first.
   * @type {(id: string, member: Member, place: Place, part: number, runsDown: boolean) => SVGElement}
   */
  #arc(id, { name, term }, { x, y, size }, part, runsDown) {
    const arc = this.#parts.get(id) ?? svg("circle", { pathLength: 100, "data-timer": name });
    return setAttributes(arc, {
      class: `timer ${termClass(term)}${runsDown ? " runs-down" : ""}`,
      r: (size + RIM / 2 + 1).toFixed(1),
      transform: `translate(${x.toFixed(1)} ${y.toFixed(1)}) rotate(-90)`,
      "stroke-dasharray": `${(100 * part).toFixed(1)} 100`,
    });
  }

  /** @type {(flight: Flight, from: Place, to: Place, time: number) => SVGElement} */
  #flight(flight, from, to, time) {
    const group = this.#parts.get(flight.id) ?? this.#newFlight(flight);
    const [start, end] = between(from, to, flight.message ? 9 : 0);
    const part = flight.arrives ? (time - flight.time) / (flight.arrives - flight.time) : HELD_AT;
    const gone = flight.lost && (part >= LOST_AT || Boolean(flight.message));
    const at = along(start, end, flight.lost ? Math.min(part, LOST_AT) : part);
    const [trail, body] = group.children;
    const tail = along(start, at, flight.kind === "heartbeat" || flight.message ? 0.8 : 0);
    setAttributes(trail, { d: pathThrough([tail, at]) });
    setAttributes(body, { transform: `translate(${at.x.toFixed(1)} ${at.y.toFixed(1)})` });
    const delayed = flight.message?.fate === "delayed";
    return setAttributes(group, { class: `flight ${flight.kind}${gone ? " lost" : ""}${delayed ? " delayed" : ""}` });
  }

  /** @type {(flight: Flight) => SVGElement} */
  #newFlight({ id, kind, message }) {
    const radius = kind in SIGNS ? 10 : kind === "entry" ? 8 : 5.5;
    const shape = { x: -radius, y: -radius, width: 2 * radius, height: 2 * radius, rx: kind === "entry" ? 3 : radius };
    const body = svg(
      "g",
      {},
      svg("rect", shape),
      svg("text", { y: 4.5 }, SIGNS[kind]),
      svg("path", { class: "cross", d: "M-5-5 5 5M5-5-5 5" }),
    );
    if (message) {
      const open = () => {
        const detail = this.#flights.get(id)?.message ?? message;
        document.dispatchEvent(new CustomEvent("miniraft:message", { detail }));
      };
      const words = `${message.type} from ${message.from} to ${message.to}`;
      setAttributes(body, { role: "button", tabindex: 0, "aria-label": words, "data-message": message.id });
      body.append(svg("title", {}, words), svg("circle", { class: "target", r: 14 }));
      body.addEventListener("click", open);
      body.addEventListener("keydown", (/** @type {KeyboardEvent} */ { key }) => key === "Enter" && open());
    }
    return svg("g", {}, svg("path", { class: "trail" }), body);
  }
}
