// How far the learner has come in one step of a lesson.

import { linesOf } from "./instructions.js";
import { baselineOf, hasEffect } from "./typed.js";

/** @import { Write } from "./lesson.js" */
/** @import { SlowElection } from "./slow-election.js" */
/** @import { Baseline } from "./typed.js" */
/** @import { Action, Answer, Known, Step } from "./types.js" */

/** @type {(words: string | ((known: Known) => string) | undefined, known: Known) => string} */
const wordsOf = (words, known) => (typeof words === "function" ? words(known) : (words ?? ""));

export class Attempt {
  /** @type {"to do" | "running" | "done" | "failed" | "seen"} */
  state = "to do";
  /** @type {Action[]} */
  actions = [];
  /** @type {Action[] | null} those that are still to do, once some have been typed or refused */
  left = null;
  /** @type {Baseline | undefined} */
  baseline;
  /** @type {number | undefined} the picture shows no earlier write or vote */
  since;
  /** @type {Write[]} */
  writes = [];
  /** @type {SlowElection | undefined} */
  election;
  said = "";
  expected = "";
  found = "";
  reason = "";
  quote = "";
  failure = "";
  isFinal = false;

  /** @param {Step} step */
  constructor(step) {
    this.step = step;
  }

  /** What is kept for a reload. That ends a run, and the effects of its actions then show which of them are left. */
  get progress() {
    const { step: _step, election: _election, ...kept } = this;
    return this.state === "running" ? { ...kept, state: "to do", left: this.actions } : kept;
  }

  get mayRepeat() {
    return (this.state === "failed" && !this.isFinal) || (this.state === "done" && Boolean(this.step.again));
  }

  /**
   * Until it has begun, a step follows the cluster: another member may become the leader, for example.
   * @param {Known} known
   */
  plan(known) {
    if (this.state !== "to do" || this.left) return;
    this.said = wordsOf(this.step.say, known);
    this.expected = wordsOf(this.step.expect, known);
    this.actions = this.step.run?.(known) ?? [];
    this.baseline ??= baselineOf(known);
  }

  /**
   * A step has failed if a command was refused, or if a put or get has not had the expected answer.
   * @type {(actions: Action[], answer: Answer | undefined, left: Action[] | null) => void}
   */
  finish(actions, answer, left) {
    const { tooLate, again } = this.step;
    this.left = left;
    this.state = left || actions.at(-1)?.operation ? "failed" : "done";
    const lateness = !left && !answer?.ok && tooLate;
    // To ask again helps against a timeout, but not against an answer.
    this.isFinal = Boolean(lateness || (!left && answer?.ok && !again));
    this.failure = lateness || `${left ? "" : "not as expected: "}${answer?.text ?? answer?.message}`;
  }

  /**
   * A put or get that has failed in another state of the cluster than the step needs shows nothing.
   * @param {Known} known
   */
  forgetRefusal({ answer }) {
    if (this.state === "failed" && !this.left && !answer?.ok && !this.step.tooLate) this.state = "to do";
  }

  /** @param {Known} known */
  check(known) {
    const { step, state, left } = this;
    if ((state !== "done" && state !== "failed") || left?.[0].command || (left && !step.seen)) return;
    this.conclude(step.seen ? step.seen(known.now, known) : "done", known);
  }

  /**
   * Ends the step if its result has been found.
   * @type {(found: string | false | null | undefined, known: Known) => void}
   */
  conclude(found, known) {
    if (!found) return;
    this.state = "seen";
    this.found = found;
    this.reason = wordsOf(this.step.why, known);
    this.quote = wordsOf(this.step.quote, known);
  }

  /**
   * Returns what is left to do, as actions and as lines for a terminal.
   * @param {Known} known
   */
  commands(known) {
    const { step, baseline } = this;
    const { now, cluster } = known;
    const effects = this.actions.map((action) => baseline && hasEffect(action, step, known, baseline));
    const isHalfTyped = this.state === "to do" && this.left;
    const actions = this.actions.filter((_, index) => !isHalfTyped || !effects[index]);
    const lines = linesOf(actions, now, cluster);
    // The playground has no terminal but its own, which has no &&. But it can stop time.
    const hasShell = cluster.source !== "playground";
    return {
      actions,
      // Nobody types a second command before the leader steps down.
      lines: step.tooLate && hasShell ? [lines.join(" && ")] : lines,
      leavesNoTrace: hasShell && this.state === "to do" && lines.length > 0 && effects.every((one) => one === null),
    };
  }
}
