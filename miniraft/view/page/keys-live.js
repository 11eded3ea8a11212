// Keeps the view "Keys" up to date, where reading again is cheap.

import { html } from "./dom.js";
import { ask, once } from "./keys-parts.js";

/**
 * What the viewer knows without asking the cluster.
 * @typedef {object} State
 * @property {number} applied changes whenever anything that the view shows may have; 0 if no member answers
 * @property {number} health changes when a member comes or goes, gains or loses its leader, or has other alarms
 * @property {number} bytes of the largest member's database
 * @property {number} cheapBytes the most at which the view reads unasked
 * @property {boolean} isLocal whether `miniraft cluster` serves the page
 */

const PAUSE_MS = 1000;
const LONGEST_PAUSE_MS = 10_000;
const PAUSE_PER_READING = 4; // a slow cluster is asked less often
const PRESS_MS = 100;

/** @type {(ms: number) => Promise<void>} */
const sleep = (ms) => new Promise((done) => setTimeout(done, ms));

/** @type {(state: State) => boolean} */
export const isCheap = ({ bytes, cheapBytes }) => bytes > 0 && bytes <= cheapBytes;

/**
 * Calls `changed` at first, and whenever the state changes, while the tab is visible.
 * @param {AbortSignal} signal
 * @param {(state: State) => Promise<void>} changed
 */
export async function followChanges(signal, changed) {
  let seen = "";
  while (!signal.aborted) {
    const began = performance.now();
    /** @type {State | null} */
    const state = document.hidden && seen ? null : await ask("state", {}, signal).catch(() => null);
    if (state && JSON.stringify(state) !== seen) {
      seen = JSON.stringify(state);
      await changed(state);
    }
    await sleep(Math.min(Math.max(PAUSE_MS, PAUSE_PER_READING * (performance.now() - began)), LONGEST_PAUSE_MS));
  }
}

/**
 * Replaces what is in `place`, but not under a pressed button, and gives the focus back to the button of that name.
 * @param {HTMLElement} place
 * @param {HTMLElement} content
 * @param {() => boolean} isWanted asked at the last moment
 */
export async function exchange(place, content, isWanted) {
  while (place.matches(":active")) await sleep(PRESS_MS);
  if (!isWanted()) return;
  const focused = place.contains(document.activeElement) && document.activeElement?.textContent;
  place.replaceChildren(content);
  const buttons = [...content.querySelectorAll("button")];
  buttons.find((one) => one.textContent === focused)?.focus({ preventScroll: true });
}

// A part of the view that can be read again. Once the user has opened or selected something in it, it only offers that.
export class Renewed {
  place = html("div", { class: "renewed", onclick: () => this.#use() });
  #isUsed = false;
  #drawn = "";

  /** @param {(content: HTMLElement) => Promise<void>} fill */
  constructor(fill) {
    this.fill = fill;
  }

  async show() {
    const content = html("div");
    this.place.replaceChildren(content);
    await this.fill(content);
    this.#drawn = content.innerHTML;
  }

  async renew() {
    if (this.place.querySelector(".newer")) return;
    const content = html("div");
    await this.fill(content);
    if (content.innerHTML === this.#drawn) return;
    await exchange(this.place, content, () => {
      const selection = getSelection();
      const isInUse = this.#isUsed || (!selection?.isCollapsed && selection?.containsNode(this.place, true));
      if (isInUse) this.#offerNewer();
      else this.#drawn = content.innerHTML;
      return !isInUse;
    });
  }

  #use() {
    this.#isUsed = true;
  }

  #offerNewer() {
    const offer = once("show what has changed", () => this.show(), "newer do");
    offer.addEventListener("click", (/** @type {Event} */ event) => {
      event.stopPropagation();
      this.#isUsed = false;
    });
    this.place.prepend(offer);
  }
}
