// Offers the introduction, and leads through its screens (screens.js) on the running members.

import { now as clock, post } from "./connection.js";
import { Copies } from "./copies.js";
import { html, setAttributes, setText } from "./dom.js";
import { doneEarly } from "./early.js";
import { setExplained } from "./glossary.js";
import { forButton, Instructions, labelFor, linesOf } from "./instructions.js";
import { closePanel, openPanel, recall, recallProgress, remember, rememberProgress } from "./panels.js";
import { isPossible, isResizable, preparation, repairs } from "./preparation.js";
import { SCREENS, USES } from "./screens.js";
import { expecting, followed, lastingChange, situationAt, wayBack } from "./situation.js";
import { SlowElection } from "./slow-election.js";

/** @import { History } from "./history.js" */
/** @import { Lesson, Write } from "./lesson.js" */
/** @import { Begins } from "./preparation.js" */
/** @import { Screen } from "./screens.js" */
/** @import { Situation } from "./situation.js" */
/** @import { Action, Answer, Cluster, Moment } from "./types.js" */

/**
 * What the introduction needs of the guide.
 * @typedef {object} Host
 * @property {(actions: Action[], isWanted: () => boolean) => Promise<{answer?: Answer, left: Action[] | null}>} run
 * @property {() => void} clear removes the traces of the last action
 * @property {() => void} changed
 * @property {() => boolean} isWriting whether the picture still shows a write on its way
 * @property {() => void} leave
 */

/**
 * @typedef {object} Visit
 * @property {"to do" | "running" | "done" | "seen"} state
 * @property {Moment} [before] the cluster when the screen's own action began
 * @property {number} [since] the time of that
 * @property {Situation} [situation] what the screen needs from then on
 * @property {Write[]} [writes]
 * @property {SlowElection} [election]
 * @property {string} [seen]
 * @property {string} [failure]
 */

const OFFER = -1; // comes before the first screen
const REDRAW_MS = 80; // while an action has its effects

export class Introduction {
  #index = OFFER;
  /** @type {Visit} */
  #visit = { state: "to do" };
  #press = () => {};
  #timer = 0;
  #scrolledFor = "";
  #wentBackAt = 0; // whoever goes back wants to do a step again, and has not done it early
  /** @type {Lesson | null} */
  lesson = null;

  /**
   * @param {HTMLElement} place
   * @param {Cluster} cluster
   * @param {Host} host
   */
  constructor(place, cluster, host) {
    this.place = place;
    this.cluster = cluster;
    this.host = host;
    this.#index = this.#keptIndex;
    this.copies = new Copies(host.changed);
    this.progress = html("div", { class: "dots", role: "img" });
    this.title = html("h3");
    this.idea = html("p", { class: "idea" });
    this.lacks = html("p", { class: "note" });
    this.instructions = new Instructions();
    const { lines, otherwise } = this.instructions;
    this.seen = html("p", { class: "result" });
    this.failure = html("p", { class: "bad" });
    this.button = html("button", { type: "button", class: "do", onclick: () => this.#press() });
    this.back = html("button", { type: "button", class: "quiet", onclick: () => this.#goBack() }, "back");
    const skip = () => this.#go(this.#index === OFFER ? Infinity : this.#index + 1);
    this.skip = html("button", { type: "button", class: "quiet", onclick: skip });
    place.replaceChildren(
      this.progress,
      html("div", { class: "words", "aria-live": "polite" }, this.title, this.idea, this.seen),
      html("div", { class: "words", role: "status" }, this.lacks, lines, otherwise, this.failure),
      html("div", { class: "buttons" }, this.button, html("span", { class: "right" }, this.back, this.skip)),
    );
  }

  get isPossible() {
    const { cluster } = this;
    return isPossible({ uses: USES }, cluster) && (cluster.size === 3 || isResizable(cluster));
  }

  /** Why it is not offered, if only the size of the cluster is in the way; otherwise "". */
  get obstacle() {
    if (this.isPossible || !isPossible({ uses: USES }, this.cluster)) return "";
    return `The introduction needs three members, and this cluster has ${this.cluster.size}.`;
  }

  /** Whether this browser has neither finished nor declined it. */
  get isNew() {
    return !recall("introduction");
  }

  /** Whether this tab is in the middle of it, also if it has been reloaded since. */
  get isUnderWay() {
    return this.#keptIndex !== OFFER;
  }

  get #keptIndex() {
    const kept = recallProgress("step", this.cluster);
    return this.#screens.findIndex(({ title }) => title === kept);
  }

  /** @param {Screen} [screen] */
  #keep(screen) {
    if (!screen || !this.#hasAsked(screen)) rememberProgress("asked", this.cluster, "");
    rememberProgress("step", this.cluster, screen?.title ?? "");
  }

  /**
   * Whether the screen has already shown its command to type, also if it has begun again since.
   * @param {Screen} screen
   */
  #hasAsked({ title }) {
    return recallProgress("asked", this.cluster) === title;
  }

  get #screens() {
    return SCREENS.filter(({ hasFour }) => !hasFour || isResizable(this.cluster));
  }

  /** Shows the offer, or begins the present screen again. */
  open() {
    this.place.hidden = false;
    this.#go(this.#index);
  }

  close() {
    // Otherwise the user has not left it. A viewer that has just started cannot offer it yet, for example.
    if (!this.place.hidden && this.isPossible) {
      remember("introduction", "seen");
      this.#keep();
    }
    this.place.hidden = true;
    this.#visit = { state: "to do" };
    this.lesson = null;
  }

  #goBack() {
    this.#wentBackAt = clock();
    this.#go(this.#index - 1);
  }

  /** @param {number} index */
  #go(index) {
    const screens = this.#screens;
    closePanel(screens[this.#index]?.shows);
    this.copies.forgetChanges();
    this.#visit = { state: "to do" };
    this.#index = index < screens.length ? index : OFFER;
    if (index >= screens.length) return this.host.leave();
    const screen = screens[index];
    this.#keep(screen);
    setText(this.title, screen?.title ?? "New to etcd?");
    const offer =
      `See in ${screens.length} short steps how it keeps data safe when machines fail. ` +
      "The circles show a live cluster, and you get to break it.";
    setExplained(this.idea, screen?.idea ?? offer);
    this.progress.hidden = !screen;
    this.progress.replaceChildren(...screens.map((_, at) => html("i", { class: at <= index && "reached" })));
    setAttributes(this.progress, { "aria-label": `Step ${index + 1} of ${screens.length}` });
    this.back.hidden = index <= 0;
    setText(this.skip, screen ? "skip" : "no, thanks");
    openPanel(screen?.shows);
    if (screen) this.host.clear();
    this.host.changed();
  }

  /**
   * @param {Moment} now
   * @param {History} history
   * @param {boolean} usable
   * @param {Action} [typed] the command that the user has to type
   */
  update(now, history, usable, typed) {
    if (this.#hasSlipped(now)) return this.#go(this.#index); // which updates again
    const [screen, visit] = [this.#screens[this.#index], this.#visit];
    const { copies, cluster } = this;
    const needs = visit.state === "to do" && screen?.begins;
    const begins = typeof needs === "function" ? needs(now, cluster) : needs;
    const lacking = begins ? preparation(begins, now, cluster) : null;
    if (begins && lacking && usable && this.#takeUpEarly(screen, begins, now, history)) return;
    const actions = lacking ? forButton(lacking.actions, cluster) : (screen?.run?.(now, cluster) ?? []);
    const isIdle = !lacking && !actions.length && !screen?.writes;
    this.lesson = screen ? this.#lessonOf(screen, now, history) : null;
    if (screen && !this.lesson?.time && (visit.state === "done" || (visit.state === "to do" && isIdle))) {
      this.#observe(screen, now, history);
    }
    clearTimeout(this.#timer);
    const isBusy = (visit.state === "running" || visit.state === "done") && usable && !typed;
    if (isBusy) this.#timer = setTimeout(this.host.changed, REDRAW_MS);
    setExplained(this.seen, visit.seen);
    setText(this.failure, visit.failure);
    const isSlip = Boolean(lacking?.actions.length || lacking?.lines);
    setText(this.lacks, typed ? "Type this in a terminal:" : lacking?.words);
    this.lacks.classList.toggle("slip", isSlip);
    if (typed && visit.situation && !this.#hasAsked(screen)) rememberProgress("asked", cluster, screen.title);
    const asked = typed ? [typed] : (lacking?.actions ?? []);
    const lines = lacking?.lines ?? linesOf(asked, now, cluster);
    this.instructions.update(lines, asked, now, cluster);
    this.#scrollToNews();
    this.skip.hidden = visit.state === "seen";
    if (screen?.leavesAllUp && visit.state === "seen") {
      this.#offer("Next, with all members", () => {
        this.#go(this.#index + 1);
        this.#run(repairs(now), null, now, history);
      });
    } else if (!screen || visit.state === "seen") {
      const next = this.#index + 1 < this.#screens.length ? "Next" : "Finish";
      this.#offer(screen ? next : "Start the introduction", () => this.#go(this.#index + 1));
    } else if (this.lesson?.time) this.#offer("slow motion …", null);
    else if (visit.state !== "to do" || (lacking && !actions.length)) {
      this.#offer(asked.length || lines.length ? "waiting for you …" : "waiting …", null);
    } else {
      const press = () => this.#run(actions, lacking ? null : screen, now, history);
      const isReady = usable && (lacking || copies.areRead(screen.keys ?? [], now));
      this.#offer(lacking ? capitalised(labelFor(actions)) : screen.label(now, copies), isReady ? press : null);
      // The user may type that command again without the button, so the screen waits for it again by itself.
      const isOnlyTyped = actions.length > 0 && !forButton(actions, cluster).length;
      if (isOnlyTyped && !visit.failure && this.#hasAsked(screen)) this.#press();
    }
  }

  /**
   * Whenever a screen opens, begins its action, or has a new command or result, the page returns to the picture at its
   * top. From there, it scrolls only as far as it takes to show that command or result.
   */
  #scrollToNews() {
    const parts = [this.instructions.lines, this.seen];
    const hasBegun = this.#visit.state !== "to do";
    const news = JSON.stringify([this.#index, hasBegun, ...parts.map((part) => part.textContent)]);
    const isNew = news !== this.#scrolledFor;
    this.#scrolledFor = news;
    if (!isNew || this.#index === OFFER) return;
    // In a microtask, because the picture's caption is drawn later in this frame.
    queueMicrotask(() => {
      scrollTo(0, 0);
      for (const part of parts) part.scrollIntoView({ block: "nearest" });
    });
  }

  /**
   * Goes on with a screen whose action the user has already begun. Returns whether that is so.
   * @type {(screen: Screen, begins: Begins, now: Moment, history: History) => boolean}
   */
  #takeUpEarly(screen, begins, now, history) {
    const { run } = screen;
    if (!run || this.#visit.failure) return false;
    const early = doneEarly({ begins, run }, now, history, this.cluster, this.#wentBackAt);
    // The page kills no further member unless its button is pressed.
    if (!early || forButton(early.left, this.cluster).length) return false;
    this.#run(run(early.before, this.cluster, now), screen, early.before, history, early.left);
    return true;
  }

  /**
   * Whether anything but the screen's own action has changed the cluster since that began. Its result would then have
   * another cause than the screen says, or never come. So the screen begins again, which shows the way back.
   * @param {Moment} now
   */
  #hasSlipped(now) {
    const visit = this.#visit;
    if (!visit.situation || visit.state === "to do" || visit.state === "seen") return false;
    visit.situation = followed(visit.situation, now);
    // To the introduction, a member that is killed instead of paused has failed just as well.
    const hasOtherMembers = lastingChange({ ...visit.situation, away: {} }, now);
    return Boolean(hasOtherMembers || wayBack(visit.situation, now));
  }

  /** @type {(screen: Screen, now: Moment, history: History) => Lesson} */
  #lessonOf({ marks, keys = [], sizes }, now, history) {
    const { since = Infinity, writes = [], election } = this.#visit;
    // A copy changes when the picture's slow entry arrives, not before.
    const isOnItsWay = writes.length > 0 && marks.includes("entry") && this.host.isWriting();
    if (!isOnItsWay) this.copies.update(keys, now, history);
    return {
      marks,
      since,
      sizes,
      cards: this.copies.cards(keys, now, marks),
      writes: isOnItsWay ? writes.map(({ action }) => ({ action })) : writes,
      ...election?.shown(now, clock()),
    };
  }

  /**
   * Sends the screen's writes once the cluster is ready for them, and then waits for its result.
   * @type {(screen: Screen, now: Moment, history: History) => void}
   */
  #observe(screen, now, history) {
    const visit = this.#visit;
    const before = visit.before ?? now;
    if (screen.writes && !visit.writes) {
      const puts = screen.writes(now, before, this.copies);
      if (puts) this.#write(puts, visit);
      return;
    }
    const writes = visit.writes?.map(({ action }) => action) ?? [];
    visit.seen = screen.seen(now, before, this.copies, writes, history) || "";
    if (visit.seen) visit.state = "seen";
  }

  /** @type {(puts: Action[], visit: Visit) => Promise<void>} */
  async #write(puts, visit) {
    visit.state = "running";
    visit.writes = puts.map((action) => ({ action }));
    for (const write of visit.writes) {
      /** @type {Answer} */
      const answer = await post("/key", write.action);
      write.answer = answer;
      // Only the writes that are meant to be refused ask for a leader.
      if (answer.ok && write.action.needsLeader) visit.failure = "The cluster has changed meanwhile. Try again.";
      if (!answer.ok && !write.action.needsLeader) visit.failure = failureWords(answer);
    }
    visit.state = visit.failure ? "to do" : "done";
    this.host.changed();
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

  /**
   * Without a screen, the actions only prepare one. Only those that are `due` are carried out.
   * @type {(actions: Action[], screen: Screen | null, before: Moment, history: History, due?: Action[]) => Promise<void>}
   */
  async #run(actions, screen, before, history, due = actions) {
    /** @type {Visit} */
    const visit = { state: "running", before };
    this.#visit = visit;
    if (screen) {
      visit.situation = expecting(situationAt(before), actions);
      const isElection = screen.marks.includes("vote");
      // The page's clock may be ahead of the source's, and would then hide the screen's own write.
      visit.since = isElection ? Math.min(clock(), before.time) : (history.latest("written")?.time ?? 0) + 1;
      if (isElection) visit.election = new SlowElection(before, history);
      this.copies.noteChanges();
    }
    this.host.changed();
    const { answer, left } = await this.host.run(due, () => visit === this.#visit);
    if (left || answer?.ok === false) visit.failure = failureWords(answer);
    // The records come after the answer. Until then, the button would offer the same preparation again.
    if (!screen) await new Promise((done) => setTimeout(done, 500));
    visit.state = screen && !visit.failure ? "done" : "to do";
    this.host.changed();
  }
}

/** @param {string} words */
const capitalised = (words) => words.charAt(0).toUpperCase() + words.slice(1);

/** @param {Answer} [answer] */
const failureWords = (answer) => `That did not work: ${answer?.text ?? answer?.message}`;
