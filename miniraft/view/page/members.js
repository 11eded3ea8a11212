// A card for each member: its status, the commands for it, and the equivalent shell commands.

import { NOTE, commandLines, processWords } from "./shell.js";
import { byId, html, setClass, setText, syncChildren } from "./dom.js";
import { definitionOf } from "./glossary.js";
import { setCommand } from "./command.js";
import { canBeStarted, lineOfSource, offerWords, offers } from "./preparation.js";
import { roleWords, size, termClass } from "./words.js";

const COMMANDS = [
  ["kill", "kill -9", "SIGKILL: no clean shutdown"],
  ["stop", "stop", "SIGTERM: a leader first transfers its leadership"],
  ["pause", "pause", "SIGSTOP: connections stay open, but it does not respond"],
  ["resume", "resume", "SIGCONT: continues a paused member"],
  ["restart", "restart", "starts with the existing data; stops it first if it runs"],
  ["replace", "replace", "removes it, deletes its data, and adds it again as a new member"],
  ["remove", "remove", "removes it from the cluster for good"],
];
const FINAL = ["replace", "remove"]; // only in a member's menu, where they are not pressed by mistake
const MOST_MEMBERS = 7;
const FACTS = [
  ["revision", (report) => report.revision],
  ["db", (report) => size(report.bytes)],
];

const alive = (member) => member.status === "running" || member.status === "paused";

function possible(command, member, { members }, cluster) {
  if (FINAL.includes(command)) return members.length > 1;
  if (command === "restart") return canBeStarted(member, cluster);
  if (command === "pause") return member.status === "running";
  // A source without processes cannot tell a paused member from a dead one.
  if (command === "resume") return member.status === "paused" || member.state === "unreachable";
  return alive(member);
}

export class Members {
  #shown = null; // the command and member whose lines are shown
  #cards = new Map();

  constructor(place, lines, cluster, act) {
    Object.assign(this, { place, lines, cluster, act });
    this.commands = COMMANDS.filter(([command]) => offers(cluster, command));
    lines.replaceChildren(html("code"), html("code"));
    lines.parentElement.hidden = !this.commands.length;
    setText(byId("lines-note"), !this.commands.length ? "" : cluster.can.includes("kill") ? NOTE : "Type in a terminal:");
    setText(byId("members-offer"), offerWords(cluster));
    byId("add").hidden = !offers(cluster, "add");
    byId("add").onclick = () => act("add", "");
    document.body.classList.toggle("can-act", this.commands.length > 0);
  }

  update(moment, live) {
    Object.assign(this, { moment, live });
    this.#cards = new Map(moment.members.map(({ name }) => [name, this.#cards.get(name) ?? this.#card(name)]));
    syncChildren(this.place, [...this.#cards.values()].map((card) => card.root));
    for (const member of moment.members) this.#cards.get(member.name).update(member, live, moment, this.cluster);
    byId("add").disabled = !live || moment.members.length >= MOST_MEMBERS;
    this.#drawLines();
  }

  // Opens a menu of all that can be done with a member, at a place in the window.
  openMenu(name, x, y) {
    const member = this.moment?.members.find((each) => each.name === name);
    const commands = this.commands.filter(([command]) => member && possible(command, member, this.moment, this.cluster));
    if (!this.live || !commands.length) return;
    const menu = byId("menu");
    const role = member.status === "running" ? member.role : "";
    menu.replaceChildren(html("b", {}, role ? `${name}, ${role}` : name), html("p", { class: "note" }, definitionOf(role)),
      ...commands.map((command) => this.#button(command, name)));
    menu.onclick = () => menu.hidePopover();
    menu.showPopover();
    menu.style.left = `${Math.max(4, Math.min(x, innerWidth - menu.offsetWidth - 4))}px`;
    menu.style.top = `${Math.max(4, Math.min(y, innerHeight - menu.offsetHeight - 4))}px`;
    menu.querySelector("button").focus();
  }

  #card(name) {
    const buttons = this.commands.filter(([command]) => !FINAL.includes(command)).map((command) => this.#button(command, name));
    const more = this.commands.length > buttons.length && html("button", { type: "button", class: "more", "aria-label": `more for ${name}`,
      onclick: () => this.openMenu(name, more.getBoundingClientRect().left, more.getBoundingClientRect().bottom) }, "⋯");
    return new Card(name, buttons, more);
  }

  #button([command, label, words], name) {
    const lines = () => {
      this.#shown = { command, name };
      this.#drawLines();
    };
    const shown = command === "restart" && !this.cluster.can.includes(command) ? "start" : label;
    return html("button", { type: "button", title: words, "aria-label": `${shown} ${name}`, "data-command": command,
      onclick: () => this.act(command, name), onfocus: lines, onmouseenter: lines }, shown);
  }

  #drawLines() {
    const { members } = this.moment;
    const { command, name } = this.#shown ?? { command: this.commands[0]?.[0], name: members[0]?.name };
    const member = members.find((each) => each.name === name);
    if (!command || !member) return;
    const lines = this.cluster.can.includes(command) ? commandLines(command, member, this.cluster)
      : [lineOfSource(this.cluster, command, name), ""];
    [...this.lines.children].forEach((line, index) => setCommand(line, lines[index]));
  }
}

class Card {
  constructor(name, buttons, more) {
    this.badge = html("span", { class: "badge" });
    this.term = html("span", { class: "term", "data-word": "Term" });
    this.pid = html("span", { class: "pid" });
    this.values = FACTS.map(() => html("dd"));
    this.facts = html("dl", {}, ...FACTS.map(([label], index) => html("div", {}, html("dt", { "data-word": label === "revision" && "Revision" }, label), this.values[index])));
    this.buttons = buttons;
    this.more = more;
    this.root = html("article", { "aria-label": name, "data-member": name },
      html("div", { class: "bar" }, html("h3", { title: name }, name), this.badge, this.term),
      html("div", { class: "bar facts" }, this.facts, this.pid),
      html("div", { class: "buttons" }, ...this.buttons, more),
    );
  }

  update(member, live, moment, cluster) {
    const { status, report, answers } = member;
    setClass(this.root, `member ${termClass(member.term)} ${status === "running" ? member.role || "starting" : status}`);
    setText(this.badge, (member.role === "leader" && status === "running" ? "★ " : "") + roleWords(member));
    this.badge.dataset.word = status === "running" ? member.role : "";
    setText(this.term, member.term ? `term ${member.term}` : "");
    setText(this.pid, processWords(member));
    FACTS.forEach(([, value], index) => setText(this.values[index], report ? String(value(report)) : "–"));
    setClass(this.facts, answers ? "" : "old");
    this.facts.title = answers ? "" : "last known status";
    for (const button of this.buttons) button.disabled = !live || !possible(button.dataset.command, member, moment, cluster);
    if (this.more) this.more.disabled = !live;
  }
}
