// A card for each member: its status, the commands for it, and the equivalent shell commands.

import { NOTE, commandLines, processWords } from "./shell.js";
import { byId, html, setClass, setText } from "./dom.js";
import { roleWords, size } from "./words.js";

const COMMANDS = [
  ["kill", "kill -9", "SIGKILL: no clean shutdown"],
  ["stop", "stop", "SIGTERM: a leader first transfers its leadership"],
  ["pause", "pause", "SIGSTOP: connections stay open, but it does not respond"],
  ["resume", "resume", "SIGCONT: continues a paused member"],
  ["restart", "restart", "starts with the existing data; stops it first if it runs"],
];
const FACTS = [
  ["revision", (report) => report.revision],
  ["applied", (report) => report.applied],
  ["commit", (report) => report.committed],
  ["db size", (report) => size(report.bytes)],
];

const alive = (member) => member.status === "running" || member.status === "paused";

function possible(command, member) {
  if (command === "restart") return member.status !== "unknown";
  if (command === "pause") return member.status === "running";
  if (command === "resume") return member.status === "paused";
  return alive(member);
}

export class Members {
  #shown = null; // the command and member whose lines are shown

  constructor(place, lines, cluster, act) {
    this.cluster = cluster;
    this.lines = lines;
    lines.replaceChildren(html("code"), html("code"));
    setText(byId("lines-note"), NOTE);
    const show = (command, name) => {
      this.#shown = { command, name };
      this.#drawLines();
    };
    this.cards = [...cluster.members.keys()].map((name) => new Card(name, act, show));
    place.replaceChildren(...this.cards.map((card) => card.root));
  }

  update(moment, live) {
    this.moment = moment;
    moment.members.forEach((member, index) => this.cards[index].update(member, live));
    this.#drawLines();
  }

  #drawLines() {
    const { command, name } = this.#shown ?? { command: "kill", name: this.moment.members[0].name };
    const member = this.moment.members.find((each) => each.name === name);
    const lines = commandLines(command, member, this.cluster);
    [...this.lines.children].forEach((line, index) => setText(line, lines[index]));
  }
}

class Card {
  constructor(name, act, show) {
    this.badge = html("span", { class: "badge" });
    this.term = html("span", { class: "term" });
    this.pid = html("span", { class: "pid" });
    this.values = FACTS.map(() => html("dd"));
    this.facts = html("dl", {}, ...FACTS.map(([label], index) => html("div", {}, html("dt", {}, label), this.values[index])));
    this.buttons = COMMANDS.map(([command, label, words]) => {
      const lines = () => show(command, name);
      return html("button", { type: "button", title: words, "aria-label": `${label} ${name}`, "data-command": command,
        onclick: () => act(command, name), onfocus: lines, onmouseenter: lines }, label);
    });
    this.root = html("article", { "aria-label": name, "data-member": name },
      html("div", { class: "bar" }, html("h2", {}, name), this.badge, this.term, this.pid),
      this.facts,
      html("div", { class: "buttons" }, ...this.buttons),
    );
  }

  update(member, live) {
    const { status, report, answers } = member;
    setClass(this.root, `panel member ${status === "running" ? member.role || "starting" : status}`);
    setText(this.badge, (member.role === "leader" && status === "running" ? "★ " : "") + roleWords(member));
    setText(this.term, member.term ? `term ${member.term}` : "");
    setText(this.pid, processWords(member));
    FACTS.forEach(([, value], index) => setText(this.values[index], report ? String(value(report)) : "–"));
    setClass(this.facts, answers ? "" : "old");
    this.facts.title = answers ? "" : "last known status";
    COMMANDS.forEach(([command], index) => {
      this.buttons[index].disabled = !live || !possible(command, member);
    });
  }
}
