// Offers the introduction, and leads through its screens (screens.js) on the running members.

import { commandOf } from "./command.js";
import { html, setAttributes, setText } from "./dom.js";
import { setExplained } from "./glossary.js";
import { openPanel, recall, remember } from "./panels.js";
import { isPossible, offers, preparation } from "./preparation.js";
import { down, followers, kill, SCREENS, USES } from "./screens.js";
import { actionLine } from "./shell.js";

/** @import { Action, Answer, Cluster, Moment } from "./types.js" */

/**
 * What the introduction needs of the guide.
 * @typedef {object} Host
 * @property {(actions: Action[], isWanted: () => boolean) => Promise<{answer?: Answer, left: Action[] | null}>} run
 * @property {() => void} clear removes the traces of the last action
 * @property {() => void} changed
 * @property {() => void} leave
 */

/** @typedef {{state: "to do" | "running" | "done" | "seen", before?: Moment, seen?: string, failure?: string}} Visit */

const OFFER = -1; // comes before the first screen

export class Introduction {
  #index = OFFER;
  /** @type {Visit} */
  #visit = { state: "to do" };
  #press = () => {};

  /**
   * @param {HTMLElement} place
   * @param {Cluster} cluster
   * @param {Host} host
   */
  constructor(place, cluster, host) {
    this.place = place;
    this.cluster = cluster;
    this.host = host;
    this.progress = html("div", { class: "dots", role: "img" });
    this.title = html("h3");
    this.idea = html("p", { class: "idea" });
    this.table = html("table");
    this.lacks = html("p", { class: "note" });
    this.typed = html("div", { class: "line" });
    this.seen = html("p", { class: "result" });
    this.failure = html("p", { class: "bad" });
    this.button = html("button", { type: "button", class: "do", onclick: () => this.#press() });
    this.back = html("button", { type: "button", class: "quiet", onclick: () => this.#go(this.#index - 1) }, "back");
    const skip = () => this.#go(this.#index === OFFER ? Infinity : this.#index + 1);
    this.skip = html("button", { type: "button", class: "quiet", onclick: skip });
    place.replaceChildren(
      this.progress,
      html("div", { class: "words", "aria-live": "polite" }, this.title, this.idea, this.table, this.seen),
      html("div", { class: "words", role: "status" }, this.lacks, this.typed, this.failure),
      html("div", { class: "buttons" }, this.button, html("span", { class: "right" }, this.back, this.skip)),
    );
  }

  get isPossible() {
    const { members, can } = this.cluster;
    return isPossible({ uses: USES }, this.cluster) && (members.size === 3 || can.includes("add"));
  }

  /** Whether this browser has neither finished nor declined it. */
  get isNew() {
    return !recall("introduction");
  }

  get #screens() {
    return SCREENS.filter(({ uses = [] }) => uses.every((command) => offers(this.cluster, command)));
  }

  /** Shows the offer, or begins the present screen again. */
  open() {
    this.place.hidden = false;
    this.#go(this.#index);
  }

  close() {
    if (!this.place.hidden) remember("introduction", "seen");
    this.place.hidden = true;
    this.#visit = { state: "to do" };
  }

  /** @param {number} index */
  #go(index) {
    const screens = this.#screens;
    this.#visit = { state: "to do" };
    this.#index = index < screens.length ? index : OFFER;
    if (index >= screens.length) return this.host.leave();
    const screen = screens[index];
    setText(this.title, screen?.title ?? "New to etcd?");
    const offer =
      `See in ${screens.length} short steps how it keeps data safe when machines fail. ` +
      "The circles are running right now, and you get to break them.";
    setExplained(this.idea, screen?.idea ?? offer);
    const rows = screen?.table ?? [];
    this.table.replaceChildren(
      ...rows.map((row, at) => html("tr", {}, ...row.map((cell) => html(at ? "td" : "th", {}, String(cell))))),
    );
    this.progress.hidden = !screen;
    this.progress.replaceChildren(...screens.map((_, at) => html("i", { class: at <= index && "reached" })));
    setAttributes(this.progress, { "aria-label": `Step ${index + 1} of ${screens.length}` });
    this.place.classList.toggle("early", screen?.isEarly ?? !screen);
    this.back.hidden = index <= 0;
    setText(this.skip, screen ? "skip" : "no, thanks");
    openPanel(screen?.shows);
    if (screen) this.host.clear();
    this.host.changed();
  }

  /**
   * @param {Moment} now
   * @param {boolean} usable
   * @param {Action} [typed] the command that the user has to type
   */
  update(now, usable, typed) {
    const [screen, visit] = [this.#screens[this.#index], this.#visit];
    const lacking = screen?.begins && visit.state === "to do" ? this.#lacking(screen.begins, now) : null;
    const actions = lacking?.actions ?? screen?.run(now) ?? [];
    if (screen && (visit.state === "done" || (visit.state === "to do" && !lacking && !actions.length))) {
      visit.seen = screen.seen(now, visit.before ?? now) || "";
      if (visit.seen) visit.state = "seen";
    }
    setExplained(this.seen, visit.seen);
    setText(this.failure, visit.failure);
    setText(this.lacks, typed ? "Type this in a terminal:" : lacking?.words);
    const line = typed ? actionLine(typed, now, this.cluster) : "";
    if (this.typed.textContent !== line) this.typed.replaceChildren(...(line ? [commandOf(line)] : []));
    this.skip.hidden = visit.state === "seen";
    if (!screen || visit.state === "seen") {
      const next = this.#index + 1 < this.#screens.length ? "Next" : "Finish";
      this.#offer(screen ? next : "Start the introduction", () => this.#go(this.#index + 1));
    } else if (visit.state !== "to do" || !actions.length) this.#offer("waiting …", null);
    else this.#offer(lacking?.label ?? screen.label(now), usable ? () => this.#run(actions, now, !lacking) : null);
  }

  /**
   * The button is never `disabled`, which would take the keyboard's focus from it.
   * @type {(label: string, press: (() => void) | null) => void}
   */
  #offer(label, press) {
    setText(this.button, label);
    setAttributes(this.button, { "aria-disabled": !press });
    this.#press = () => {
      if (press) this.#offer(label, null);
      press?.();
    };
  }

  /** @type {(begins: {size: number, down: number}, now: Moment) => ReturnType<typeof preparation>} */
  #lacking(begins, now) {
    const whole = preparation({ needs: begins.size, size: begins.size }, now, this.cluster);
    if (!begins.down) return whole;
    if (now.members.length === begins.size && down(now).length === 1 && !now.cuts.links.length) return null;
    const [name] = followers(now);
    return whole ?? { words: "This step begins with one member down.", label: `Kill ${name}`, actions: [kill(name)] };
  }

  /** @type {(actions: Action[], before: Moment, isOwn: boolean) => Promise<void>} */
  async #run(actions, before, isOwn) {
    /** @type {Visit} */
    const visit = { state: "running", before };
    this.#visit = visit;
    this.host.changed();
    const { answer, left } = await this.host.run(actions, () => visit === this.#visit);
    if (left || answer?.ok === false) visit.failure = `That did not work: ${answer?.text ?? answer?.message}`;
    // The records come after the answer. Until then, the button would offer the same preparation again.
    if (!isOwn) await new Promise((done) => setTimeout(done, 500));
    visit.state = isOwn && !visit.failure ? "done" : "to do";
    this.host.changed();
  }
}
