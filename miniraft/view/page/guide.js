// Guides through a scenario: the next step, the equivalent shell commands, and whether the expected result has
// been observed.

import { actionLine, scenarios as ofSource } from "./shell.js";
import { hasHappened, isPossible, preparation } from "./preparation.js";
import { byId, html, setClass, setText } from "./dom.js";
import { Introduction } from "./introduction.js";
import { commandOf } from "./command.js";
import { explained, setExplained } from "./glossary.js";
import { openPanel } from "./panels.js";
import { majorities } from "./majorities.js";
import { now } from "./connection.js";
import { of, scenarios } from "./scenarios.js";
import { baselineOf, hasEffect, outcomeOf } from "./typed.js";

const INTRODUCTION = "introduction"; // its value in the list of scenarios

export class Guide {
  since = 0; // when the scenario was chosen; the picture leaves out what happened before
  typedKeys = new Set(); // those that the user has put in a terminal, as a step asked
  #typed = null; // the command that the user has to type, and what to call when it has had its effect

  constructor(place, chooser, cluster, { carryOut, ask, changed, hasModules, isWriting }) {
    Object.assign(this, { place, cluster, carryOut, ask, changed, chooser, hasModules });
    this.introduction = new Introduction(byId("introduction"), cluster, {
      run: (actions, isWanted) => this.#carryOutAll(actions, isWanted),
      clear: () => this.#clear(now()),
      changed: () => this.#redraw(),
      isWriting,
      leave: () => {
        chooser.value = 0;
        chooser.onchange({});
      },
    });
    this.about = html("p", { class: "about" });
    this.list = html("ol", { class: "steps" });
    // A scenario starts with all members up, because its steps depend on which member is the leader.
    this.lacks = html("p");
    this.lines = html("div", { class: "line" });
    this.count = html("span", { class: "note" });
    this.prepare = html("button", { type: "button", class: "do", onclick: () => this.#prepare() });
    this.prepareError = html("p", { class: "bad", role: "status" });
    this.repair = html("div", { class: "repair" }, this.lacks, this.lines, this.prepare, this.prepareError);
    this.again = html("button", { type: "button", class: "quiet right", onclick: () => {
      this.#choose(this.scenario, now());
      bringIntoView(chooser);
    } }, "restart scenario");
    place.replaceChildren(this.about, this.repair, this.list, html("div", { class: "buttons" }, this.count, this.again));
    this.offer([]);
  }

  // Offers the page's scenarios, after those of modules.
  offer(ofModules = this.ofModules) {
    const { chooser, cluster } = this;
    this.ofModules = ofModules;
    const fitting = [...ofModules, ...scenarios, ...majorities, ...ofSource].filter((scenario) => isPossible(scenario, cluster));
    chooser.closest("section").hidden = !fitting.length;
    const { isPossible: hasIntroduction, isNew, isUnderWay, place, obstacle } = this.introduction;
    this.obstacle = obstacle;
    setText(byId("no-introduction"), obstacle);
    byId("no-introduction").hidden = !obstacle;
    chooser.replaceChildren(...(hasIntroduction ? [html("option", { value: INTRODUCTION }, "Introduction from zero")] : []),
      ...fitting.map((scenario, index) => html("option", { value: index }, scenario.title)));
    // A run that has gone back keeps its later actions only as long as the page makes no new one.
    chooser.onchange = ({ detail }) => this.#choose(fitting[chooser.value], now(), detail === "gone back");
    if ((this.known || this.since) && fitting.includes(this.scenario)) chooser.value = fitting.indexOf(this.scenario);
    else if (hasIntroduction && (!place.hidden || isUnderWay || (isNew && !this.hasModules))) {
      if (place.hidden) this.#choose(undefined, 0);
    } else if (fitting.length) {
      chooser.value = 0;
      this.#choose(fitting[0], 0);
    }
  }

  // Without a scenario, it shows the introduction.
  #choose(scenario, since, hasGoneBack = false) {
    Object.assign(this, { scenario, since });
    this.known = null; // the scenario's state; created when its first step is run
    this.shownRoles = null; // until then, the roles with which the first step was last shown
    this.steps = (scenario?.steps ?? []).map((step, index) =>
      new StepView(step, index + 1, () => this.#run(index), () => this.#takeAsTyped(index)));
    if (!hasGoneBack) this.ask.endScenario();
    if (since) this.#clear(since);
    this.place.hidden = !scenario;
    if (!scenario) return this.introduction.open();
    this.introduction.close();
    setExplained(this.about, scenario.about);
    setText(this.prepareError, "");
    this.list.replaceChildren(...this.steps.map((step) => step.root));
    this.#redraw();
  }

  #clear(since) {
    this.since = since;
    this.#typed?.settle(false);
    this.ask.answers.replaceChildren();
    setText(byId("result"), "");
  }

  #redraw() {
    if (this.present) this.update(this.present, this.history, this.usable);
    this.changed();
  }

  // Returns what the cluster lacks for the scenario to start, or null.
  #lacking() {
    const { scenario, present, history } = this;
    const words = scenario.ready?.(present, history);
    return preparation(scenario, present, this.cluster) ?? (words ? { words, label: "prepare", actions: scenario.repair ?? [] } : null);
  }

  update(present, history, usable) {
    Object.assign(this, { present, history, usable });
    if (this.obstacle !== this.introduction.obstacle) this.offer(); // the cluster has grown or shrunk
    if (this.#typed && hasHappened(this.#typed.action, present)) this.#typed.settle(true);
    if (!this.introduction.place.hidden) this.introduction.update(present, history, usable, this.#typed?.action);
    if (!this.scenario) return;
    this.#noticeTyped();
    this.again.hidden = !this.known;
    setText(this.count, `${this.steps.filter((step) => step.state === "seen").length} of ${this.steps.length} steps done`);
    const lacking = this.known ? null : this.#lacking();
    this.repair.hidden = !lacking && !this.preparing;
    this.list.hidden = !this.repair.hidden;
    const typed = this.preparing && this.#typed?.action;
    if (typed) setText(this.lacks, "In a terminal, type the command that is shown below the diagram.");
    else if (lacking) setText(this.lacks, lacking.words);
    drawLines(this.lines, lacking?.lines ?? linesOf(lacking?.actions ?? [], present, this.cluster));
    setText(this.prepare, typed ? "waiting for you …" : this.preparing ? "working …" : lacking?.label);
    this.prepare.hidden = !this.preparing && !lacking?.actions.length;
    this.prepare.disabled = !usable || Boolean(this.preparing);
    if (this.list.hidden) {
      // The first step may fail the leader. After any other failure, it can no longer have its expected result.
      if (this.shownRoles?.others.some((name) => !of(present, name)?.answers)) this.shownRoles = null;
      return;
    }
    // Until the scenario has changed a member, another one may still become the leader.
    if (!this.known) this.shownRoles = this.#assignRoles();
    else if (!this.known.acted && present.leader && !this.#isOldLeaderInDoubt()) {
      Object.assign(this.known, this.#assignRoles(), { begun: this.known.begun });
    }
    const known = this.#allKnown();
    const next = () => this.steps.find((step) => step.state !== "seen");
    const first = next();
    first?.check(known);
    this.steps.forEach((step) => step.update(known, this.cluster, step === next(), usable, this.#typed?.action));
    if (first !== next()) bringIntoView((next() ?? first).root);
  }

  // The new leader may be reported before the failure of the old one, which the user may just have caused.
  #isOldLeaderInDoubt() {
    const old = of(this.present, this.known.leader);
    return old?.role === "leader" && old.name !== this.present.leader.name && (old.status === "running" || old.heard);
  }

  // The commands of the next step also count if the user types them without pressing "do it".
  #noticeTyped() {
    const step = this.steps.find(({ state }) => state !== "seen");
    if (step?.state !== "to do" || !step.baseline || this.preparing || !(this.known ?? this.shownRoles)) return;
    const { actions, baseline } = step;
    const current = this.#allKnown();
    const left = actions.filter((action) => !hasEffect(action, step.step, current, baseline));
    if (left.length === actions.length && !step.left) return;
    if (!step.left) this.#begin(step, actions);
    step.left = left;
    for (const action of actions.filter((each) => !left.includes(each))) {
      if (action.command === "pause") this.cluster.paused.add(action.member);
      if (action.write) this.known.hasOwnLoop = true;
      if (action.key) this.typedKeys.add(action.key);
    }
    const last = actions.at(-1);
    const isTooLate = step.step.tooLate && left[0] === last && of(this.present, last.member)?.role !== "leader";
    if (left.length && !isTooLate) return;
    if (last.operation) this.known.answer = outcomeOf(last, current, baseline);
    step.finish(actions, this.known.answer, null);
  }

  // For a step whose commands leave no trace that the page could see.
  #takeAsTyped(index) {
    const step = this.steps[index];
    this.#begin(step, step.actions);
    Object.assign(step, { state: "seen", found: "typed in a terminal" });
    this.#redraw();
    bringIntoView((this.steps[index + 1] ?? step).root);
  }

  #begin(step, actions) {
    this.known ??= this.shownRoles;
    openPanel(step.step.shows);
    this.known.answer = undefined;
    this.known.doneAt = now();
    this.known.acted ||= actions.some((what) => what.command || what.post);
  }

  #allKnown() {
    const { present, history } = this;
    const written = history.requests.filter(({ writer, ok, time }) => writer && ok && time > this.known?.doneAt).length;
    return {
      ...(this.known ?? this.shownRoles), now: present, writer: this.ask.writer, written, events: history.events, history,
      cluster: this.cluster,
    };
  }

  // Assigns the members' roles in the scenario, based on the current leader.
  #assignRoles() {
    const { members, leader, term, quorum } = this.present;
    const all = members.map((member) => member.name);
    const others = all.filter((name) => name !== leader.name);
    const victims = others.slice(0, all.length - quorum + 1);
    return { leader: leader.name, term, all, others, victims, begun: now() };
  }

  async #run(index) {
    this.known ??= this.#assignRoles();
    const { known } = this;
    const step = this.steps[index];
    let actions = step.left ?? step.step.run(this.#allKnown());
    this.#begin(step, actions);
    if (step.step.tooLate && !step.left) actions = [{ ...actions.at(-1), before: actions.slice(0, -1) }];
    step.state = "running";
    this.#redraw();
    const { answer, left } = await this.#carryOutAll(actions, () => known === this.known);
    known.answer = answer;
    step.finish(actions, answer, left);
    this.#redraw();
  }

  async #prepare() {
    const { steps } = this;
    this.preparing = true;
    setText(this.prepareError, "");
    this.#redraw();
    const { answer, left } = await this.#carryOutAll(this.#lacking()?.actions ?? [], () => steps === this.steps);
    if (left && steps === this.steps) setText(this.prepareError, `✗ ${answer.message}`);
    // The records come after the answers. Until then, the button would offer the same change again.
    for (let tries = left ? 0 : 50; tries && this.#lacking()?.actions.length; tries -= 1) {
      await new Promise((done) => setTimeout(done, 100));
    }
    this.preparing = false;
    this.#redraw();
  }

  // Stops at a command that fails, and returns it and the actions after it as `left`. A put or get may fail.
  async #carryOutAll(actions, isWanted) {
    let answer;
    for (const [index, action] of actions.entries()) {
      if (!isWanted()) break;
      const result = await this.carryOut(action);
      if (result.typed && !(await this.#effectOf(action))) break;
      if (action.operation || action.post) answer = result;
      if (!result.ok && !(action.operation && result.text)) return { answer: result, left: actions.slice(index) };
    }
    return { answer, left: null };
  }

  #effectOf(action) {
    return new Promise((resolve) => {
      this.#typed = { action, settle: (happened) => {
        this.#typed = null;
        resolve(happened);
      } };
      this.#redraw();
    });
  }
}

// Scrolls the panel, or the page if the panel does not scroll; does nothing if the element is visible.
const bringIntoView = (element) => element.scrollIntoView({ block: "nearest" });

class StepView {
  constructor(step, number, run, takeAsTyped) {
    this.step = step;
    this.state = "to do"; // then running, then done or failed, then seen
    this.expected = html("span");
    this.say = html("span");
    this.lines = html("div", { class: "line" });
    this.button = html("button", { type: "button", class: "do", onclick: run }, "do it");
    this.seen = html("p", { class: "seen", role: "status" });
    this.typedIt = html("p", { class: "note typed-it" }, "The page cannot see this in your terminal. ",
      html("button", { type: "button", class: "quiet", onclick: takeAsTyped }, "I typed it"));
    this.root = html("li", {},
      html("div", { class: "bar" }, html("b", { class: "number" }, String(number)), this.say, this.button),
      html("div", { class: "more" },
        this.lines,
        html("p", {}, html("b", {}, "Expected: "), this.expected),
        this.typedIt,
        this.seen,
        step.why ? html("p", { class: "why" }, html("b", {}, "Why: "), ...explained(step.why)) : null));
  }

  // A step has failed if a command was refused, or if a put or get has not had the expected answer.
  finish(actions, answer, left) {
    this.left = left;
    this.state = left || actions.at(-1)?.operation ? "failed" : "done";
    this.isFinal = !left && !answer?.ok && Boolean(this.step.tooLate);
    this.failure = this.isFinal ? `${this.step.tooLate} Restart the scenario.`
      : `${left ? "" : "not as expected: "}${answer?.text ?? answer?.message}`;
  }

  check(known) {
    const { step, state, left } = this;
    if ((state !== "done" && state !== "failed") || left?.[0].command || (left && !step.seen)) return;
    this.found = step.seen ? step.seen(known.now, known) : "done";
    if (this.found) this.state = "seen";
  }

  update(known, cluster, next, usable, typed) {
    const { step, state } = this;
    if (state === "to do" && !this.left) {
      setText(this.say, step.say(known));
      setExplained(this.expected, typeof step.expect === "function" ? step.expect(known) : step.expect);
      this.actions = step.run(known);
      this.#drawLines(this.actions, known, cluster);
      if (next) this.baseline ??= baselineOf(known);
    }
    this.typedIt.hidden = !(next && state === "to do" && this.#leavesNoTrace(known));
    const awaited = state === "to do" ? this.left?.[0] : typed;
    const waiting = awaited ? `… waiting for you to type: ${awaited.line ?? actionLine(awaited, known.now, cluster)}` : "";
    setText(this.seen, { "to do": waiting, running: waiting, done: "… not observed yet", failed: `✗ ${this.failure}`, seen: `✓ ${this.found}` }[state]);
    const again = (state === "failed" && !this.isFinal) || (state === "done" && Boolean(step.again));
    this.button.disabled = !usable || !(again || (next && state === "to do"));
    setText(this.button, again ? "again" : { "to do": "do it", failed: "failed" }[state] ?? "…");
    setClass(this.root, `${state.replace(" ", "-")}${next ? " next" : ""}`);
  }

  // Whether it shows a command whose effect the page cannot recognise. The playground has no terminal but its own.
  #leavesNoTrace(known) {
    const { actions, step, baseline } = this;
    return known.cluster.source !== "playground" && Boolean(this.lines.textContent)
      && actions.every((action) => hasEffect(action, step, known, baseline) === null);
  }

  #drawLines(actions, known, cluster) {
    const lines = linesOf(actions, known.now, cluster);
    // Nobody types a second command before the leader steps down. The playground has no &&, but can stop time.
    const isOneLine = this.step.tooLate && cluster.source !== "playground";
    drawLines(this.lines, isOneLine ? [lines.join(" && ")] : lines);
  }
}

const linesOf = (actions, now, cluster) => actions.map((what) => what.line ?? actionLine(what, now, cluster)).filter(Boolean);

function drawLines(place, lines) {
  if (place.textContent !== lines.join("")) place.replaceChildren(...lines.map(commandOf));
}
