// Shows one step of a lesson: what to do, and then what has happened and why.

import { AT_ITEMS, setCommand } from "./command.js";
import { html, setAttributes, setClass, setText, syncChildren } from "./dom.js";
import { setExplained } from "./glossary.js";
import { forButton, Instructions, linesOf } from "./instructions.js";

/** @import { Attempt } from "./attempt.js" */
/** @import { WayBack } from "./situation.js" */
/** @import { Action, Cluster, Moment } from "./types.js" */

/** @typedef {{label: string, press?: (() => void) | false}} Offer without `press`, it only tells what goes on */

/**
 * @typedef {object} Screen
 * @property {Attempt[]} steps
 * @property {number} at the step that is shown; -1 for the lesson's cover
 * @property {number} reached the last step that a click may show
 * @property {{heading: string, about: string}} cover
 * @property {{actions: Action[], lines: string[], leavesNoTrace?: boolean} | null} task none while the step is astray
 * @property {WayBack | null} way
 * @property {string} failure
 * @property {Offer | null} offer
 * @property {Record<string, (() => void) | false>} links the lesser buttons, by their labels
 */

export class StepCard {
  #dots = html("nav", { class: "dots", "aria-label": "Steps" });
  #title = html("h3");
  #idea = html("p", { class: "idea" });
  #prompt = html("p", { class: "note" });
  #task = new Instructions();
  #expected = html("span");
  #status = html("p", { class: "status" });
  #result = html("p", { class: "result" });
  #why = html("span");
  #quote = html("code");
  #lacks = html("p");
  #wayBack = new Instructions();
  #repair = html("div", { role: "status" }, this.#lacks, this.#wayBack.lines, this.#wayBack.otherwise);
  #failure = html("p", { class: "bad", role: "status" });
  #button = html("button", { type: "button", class: "do", onclick: () => this.#press() });
  #links = html("span", { class: "right" });
  /** @type {Screen | null} */
  #screen = null;
  #scrolledFor = "";

  /**
   * @param {HTMLElement} place
   * @param {{show: (index: number) => void, takeAsTyped: () => void}} guide
   */
  constructor(place, { show, takeAsTyped }) {
    this.show = show;
    const typedIt = html("button", { type: "button", class: "quiet", onclick: takeAsTyped }, "I typed it");
    this.typedIt = html("p", { class: "note typed-it" }, "The page cannot see this in your terminal. ", typedIt);
    const expected = html("p", { class: "expected" }, html("b", {}, "Expected: "), this.#expected);
    const why = html("p", { class: "why" }, html("b", {}, "Why: "), this.#why, this.#quote);
    this.outcome = html("div", { class: "outcome" }, this.#result, why);
    const task = [this.#prompt, this.#task.lines, this.#task.otherwise, expected, this.typedIt, this.#status];
    this.step = html("div", { "aria-live": "polite" }, this.#title, this.#idea, ...task, this.outcome);
    const buttons = html("div", { class: "buttons" }, this.#button, this.#links);
    place.replaceChildren(this.#dots, this.step, this.#repair, this.#failure, buttons);
  }

  /** @type {(screen: Screen, now: Moment, cluster: Cluster) => void} */
  update(screen, now, cluster) {
    this.#screen = screen;
    const { way, offer } = screen;
    this.#drawDots(screen);
    this.#drawStep(screen, now, cluster);
    setClass(this.#repair, way && !way.isPassing && screen.at >= 0 ? "repair slip" : "repair");
    this.#repair.hidden = !way;
    setText(this.#lacks, way?.words);
    this.#wayBack.update(way?.lines ?? linesOf(way?.actions ?? [], now, cluster), way?.actions ?? [], now, cluster);
    setText(this.#failure, screen.failure);
    this.#button.hidden = !offer;
    setText(this.#button, offer?.label);
    // It is never `disabled`, which would take the keyboard's focus from it.
    setAttributes(this.#button, { "aria-disabled": !offer?.press });
    this.#drawLinks(screen);
    this.#scrollToNews(screen);
  }

  #press() {
    const press = this.#screen?.offer?.press;
    if (press) press();
  }

  /** @type {(screen: Screen, now: Moment, cluster: Cluster) => void} */
  #drawStep({ steps, at, cover, task }, now, cluster) {
    const attempt = steps[at];
    const { state = "cover", step, found = "", left, failure } = attempt ?? {};
    const isOpen = attempt && state !== "seen";
    setClass(this.step, `step ${state.replace(" ", "-")}${isOpen ? " next" : ""}${isOpen && !task ? " astray" : ""}`);
    setAttributes(this.step, { "data-index": at });
    setText(this.#title, attempt?.said || cover.heading);
    setExplained(this.#idea, attempt?.said ? step.idea : cover.about);
    const { actions = [], lines = [], leavesNoTrace = false } = task ?? {};
    setText(this.#prompt, forButton(actions, cluster).length < actions.length ? "Type this in a terminal:" : "");
    this.#task.update(lines, actions, now, cluster);
    // What a step expects does not hold while the cluster is in another state than it needs.
    setExplained(this.#expected, isOpen && !task ? "" : attempt?.expected);
    this.typedIt.hidden = !leavesNoTrace;
    const waiting = state === "to do" && left && lines.length ? "… waiting for you to type this" : "";
    setText(this.#status, task && state === "failed" ? `✗ ${failure}` : waiting);
    this.outcome.hidden = !found;
    setExplained(this.#result, found && step.expect ? `✓ ${found}` : found);
    setExplained(this.#why, attempt?.reason);
    this.#quote.hidden = !attempt?.quote;
    setCommand(this.#quote, attempt?.quote, AT_ITEMS);
  }

  /** @param {Screen} screen */
  #drawDots({ steps, at, reached }) {
    this.#dots.hidden = at < 0;
    const dots = steps.map(({ state }, index) => {
      const dot = this.#dots.children[index] ?? html("button", { type: "button", onclick: () => this.show(index) });
      dot.disabled = index > reached;
      setClass(dot, state === "seen" ? "seen" : "");
      const label = `Step ${index + 1} of ${steps.length}`;
      return setAttributes(dot, { title: label, "aria-current": index === at && "step" });
    });
    syncChildren(this.#dots, dots);
  }

  /** @param {Screen} screen */
  #drawLinks({ links }) {
    const buttons = Object.keys(links)
      .filter((label) => links[label])
      .map((label) => {
        const onclick = () => (this.#screen?.links[label] || (() => {}))();
        const old = [...this.#links.children].find((button) => button.textContent === label);
        return old ?? html("button", { type: "button", class: "quiet", onclick }, label);
      });
    syncChildren(this.#links, buttons);
  }

  /**
   * Whenever a step opens, begins its action, or has a new command or result, the page returns to the picture at its
   * top. From there, it scrolls only as far as it takes to show that command or result.
   * @param {Screen} screen
   */
  #scrollToNews({ steps, at }) {
    const parts = [this.#task.lines, this.#wayBack.lines, this.outcome];
    const news = JSON.stringify([at, steps[at]?.state === "to do", ...parts.map((part) => part.textContent)]);
    const isNew = news !== this.#scrolledFor;
    this.#scrolledFor = news;
    if (!isNew || at < 0) return;
    // In a microtask, because the picture's caption is drawn later in this frame.
    queueMicrotask(() => {
      scrollTo(0, 0);
      for (const part of [...parts, this.#button]) part.scrollIntoView({ block: "nearest" });
    });
  }
}
