// Guides through a scenario: the next step, the equivalent shell commands, and whether the expected result has
// been observed.

import { actionLine, scenarios as ofSource } from "./shell.js";
import { html, setText } from "./dom.js";
import { now, post } from "./connection.js";
import { scenarios } from "./scenarios.js";

export class Guide {
  constructor(place, chooser, cluster, { act, ask }) {
    this.cluster = cluster;
    this.act = act;
    this.ask = ask;
    this.about = html("p");
    this.list = html("ol", { class: "steps" });
    // A scenario starts with all members up, because its steps depend on which member is the leader.
    this.repair = html("div", { class: "repair" },
      html("p", {}, "This needs all members to be up, and a leader."),
      html("button", { type: "button", class: "do", onclick: () => this.#startAll() }, "start all members"));
    const again = html("button", { type: "button", onclick: () => {
      this.#choose(this.scenario);
      bringIntoView(chooser);
    } }, "restart scenario");
    place.replaceChildren(this.about, this.repair, this.list, html("div", { class: "buttons" }, again));
    this.chooser = chooser;
    this.offer([]);
  }

  // Offers the page's scenarios, after those of modules.
  offer(ofModules) {
    const { chooser, cluster } = this;
    const fitting = [...ofModules, ...scenarios, ...ofSource].filter((scenario) => cluster.members.size >= scenario.needs);
    chooser.replaceChildren(...fitting.map((scenario, index) => html("option", { value: index }, scenario.title)));
    chooser.onchange = () => this.#choose(fitting[chooser.value]);
    this.#choose(fitting[0]);
  }

  #choose(scenario) {
    this.scenario = scenario;
    this.known = null; // the scenario's state; created when its first step is run
    this.steps = scenario.steps.map((step, index) => new StepView(step, index + 1, () => this.#run(index)));
    setText(this.about, scenario.about);
    this.list.replaceChildren(...this.steps.map((step) => step.root));
    if (this.present) this.update(this.present, this.history, this.usable);
  }

  update(present, history, usable) {
    Object.assign(this, { present, history, usable });
    const ready = Boolean(this.known) || (present.alive === present.total && Boolean(present.leader));
    this.repair.hidden = ready;
    this.list.hidden = !ready;
    this.repair.lastChild.disabled = !usable;
    if (!ready) return;
    // Until the scenario has changed a member, another one may still become the leader.
    if (this.known && !this.known.acted && present.leader) {
      Object.assign(this.known, this.#assignRoles(), { begun: this.known.begun });
    }
    const written = history.requests.filter(({ writer, ok, time }) => writer && ok && time > this.known?.doneAt).length;
    const known = {
      ...(this.known ?? this.#assignRoles()), now: present, writer: this.ask.writer, written, events: history.events, history,
    };
    const next = this.steps.findIndex((step) => step.state === "to do" || step.state === "running");
    this.steps.forEach((step, index) => step.update(known, this.cluster, index === next, usable));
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
    const { known, steps } = this;
    const step = steps[index];
    known.answer = undefined;
    known.doneAt = now();
    const actions = step.step.run({ ...known, now: this.present, writer: this.ask.writer });
    known.acted ||= actions.some((what) => what.command || what.post);
    step.state = "running";
    this.update(this.present, this.history, this.usable);
    for (const what of actions) {
      if (what.command) await this.act(what.command, what.member);
      else if (what.operation) known.answer = await this.ask.send(what);
      else if (what.post) known.answer = await post(what.post, what.body);
      else await this.ask.write(what.write);
    }
    step.state = "done";
    this.update(this.present, this.history, this.usable);
    bringIntoView((steps[index + 1] ?? step).root);
  }

  async #startAll() {
    for (const { name, status } of this.present.members) {
      if (status === "paused") await this.act("resume", name);
      else if (status !== "running") await this.act("restart", name);
    }
  }
}

// Scrolls the panel, or the page if the panel does not scroll; does nothing if the element is visible.
const bringIntoView = (element) => element.scrollIntoView({ block: "nearest" });

class StepView {
  constructor(step, number, run) {
    this.step = step;
    this.state = "to do"; // then running, then done, then seen
    this.say = html("span");
    this.lines = html("div", { class: "line" });
    this.button = html("button", { type: "button", class: "do", onclick: run }, "do it");
    this.seen = html("p", { class: "seen", role: "status" });
    this.root = html("li", {},
      html("div", { class: "bar" }, html("b", { class: "number" }, String(number)), this.say, this.button),
      html("div", { class: "more" },
        this.lines,
        html("p", {}, html("b", {}, "Expected: "), step.expect),
        step.why ? html("p", {}, html("b", {}, "Why: "), step.why) : null,
        this.seen));
  }

  update(known, cluster, next, usable) {
    const { step } = this;
    if (this.state === "to do") {
      setText(this.say, step.say(known));
      this.#drawLines(step.run(known), known, cluster);
    }
    if (this.state === "done") {
      const found = step.seen ? step.seen(known.now, known) : "done";
      if (found) {
        this.state = "seen";
        setText(this.seen, `✓ ${found}`);
      } else setText(this.seen, "… not observed yet");
    }
    // A read may have been too early, so it can be repeated.
    const again = this.state === "done" && step.run(known).every((what) => what.operation === "get");
    this.button.disabled = !usable || !(again || (next && this.state === "to do"));
    setText(this.button, { running: "…", "to do": "do it" }[this.state] ?? (again ? "again" : "done"));
    this.root.className = `${this.state.replace(" ", "-")}${next ? " next" : ""}`;
  }

  #drawLines(actions, known, cluster) {
    const lines = actions.map((what) => what.line ?? actionLine(what, known.now, cluster)).filter(Boolean);
    if (this.lines.textContent === lines.join("")) return;
    this.lines.replaceChildren(...lines.map((line) => html("code", {}, line)));
  }
}
