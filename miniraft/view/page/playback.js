// Controls which moment is shown: the present, or an earlier one that the user has selected.

import { now } from "./connection.js";

const PACES = { slow: 2000, normal: 900, fast: 250 }; // milliseconds per event

export class Playback {
  #timer = null;

  constructor(changed) {
    this.changed = changed;
    this.history = null;
    this.time = null; // null: live
    this.pace = "normal";
    this.span = 120_000; // length of the timeline's window in milliseconds; Infinity: everything
    this.since = 0; // the timeline shows nothing earlier
    this.end = null; // end of the window while it is fixed; null: now
  }

  get live() {
    return this.time === null;
  }

  get playing() {
    return this.#timer !== null;
  }

  // The time whose state is shown; Infinity while live.
  get shown() {
    return this.time ?? Infinity;
  }

  // Returns the range of time that the timeline shows.
  window(now) {
    const end = this.end ?? now;
    const begin = Math.min(Math.max(this.history?.begin ?? end, this.since), end);
    return { from: Math.max(begin, end - this.span), until: Math.max(end, begin + 5000) };
  }

  goLive() {
    this.#stop();
    this.time = this.end = null;
    this.changed();
  }

  goTo(time) {
    // The playground has no second kind of past: it takes its run back instead.
    if (!document.dispatchEvent(new CustomEvent("miniraft:moment", { detail: time, cancelable: true }))) return;
    this.#stop();
    this.#show(time);
  }

  hold() {
    if (this.live) this.goTo(now());
    else {
      this.#stop();
      this.changed();
    }
  }

  back() {
    const event = this.history?.eventBefore(this.shown);
    if (event) this.goTo(event.time);
  }

  forward() {
    const event = this.live ? null : this.history?.eventAfter(this.time);
    if (event) this.goTo(event.time);
    else this.goLive();
  }

  play() {
    if (this.live) this.#show(this.window(now()).from);
    this.#stop();
    this.#timer = setInterval(() => this.#playOn(), PACES[this.pace]);
    this.changed();
  }

  setPace(pace) {
    this.pace = pace;
    if (this.playing) this.play();
  }

  setSpan(span) {
    this.span = span;
    if (!this.live) this.#show(this.time);
    this.changed();
  }

  #playOn() {
    const event = this.history?.eventAfter(this.time);
    if (event) this.#show(event.time);
    else this.goLive();
  }

  #show(time) {
    this.time = Math.max(time, this.history?.begin ?? time);
    this.end ??= now();
    const { from, until } = this.window(this.end);
    // The window is fixed while the selected time is inside it, and moves when it is not.
    if (this.time < from || this.time > until) this.end = Math.min(now(), this.time + this.span / 2);
    this.changed();
  }

  #stop() {
    clearInterval(this.#timer);
    this.#timer = null;
  }
}
