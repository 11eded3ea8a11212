// Draws the control plane from top to bottom: the load balancer, the nodes with their components, and etcd.

import { html, setClass, setDrawing, setText, svg } from "/dom.js";
import { ELECTED, isEnded, isReady, leasesAt, planeAt } from "./plane.js";

/** @import { History } from "/history.js" */
/** @import { Page } from "/modules.js" */
/** @import { Answer, Member, Moment } from "/types.js" */
/** @import { Component, Lease, Plane, PlaneNode } from "./plane.js" */
/** @typedef {(command: string, target: string) => Promise<void>} Act */

const FLASH_MS = 1500; // a wire is highlighted for this long after a request
/** @type {Record<string, string>} */
const TONES = {
  ready: "good",
  active: "good",
  running: "good",
  leader: "good",
  standby: "",
  follower: "",
  learner: "",
  starting: "warn",
  waiting: "warn",
};

export class PlanePanel {
  /**
   * @param {HTMLElement} element
   * @param {Page} page
   */
  constructor(element, page) {
    this.page = page;
    /** @type {Act} */
    this.act = (command, member) => this.#send("/member", { command, member }, `${command} ${member}`);
    /** @type {NodeCard[]} */
    this.cards = [];
    this.summary = html("b", { id: "plane-summary" });
    this.topologies = ["stacked", "external"].map((name) =>
      html("button", { type: "button", "data-topology": name, onclick: () => this.act("topology", name) }, name),
    );
    const ask = () => this.#send("/kubernetes/kubectl", { line: "get pods" }, "kubectl get pods");
    this.ask = html("button", { type: "button", onclick: ask }, "kubectl get pods");
    this.balancer = new Row("balancer", "", this.act);
    this.statistics = html("a", { target: "_blank", rel: "noreferrer" }, "statistics");
    this.wires = svg("svg", { class: "wires", viewBox: "0 0 100 10", preserveAspectRatio: "none" });
    this.nodes = html("div", { class: "columns nodes" });
    this.etcdWires = this.wires.cloneNode();
    this.members = html("div", { class: "columns" });
    this.external = html("div", { class: "external" }, this.etcdWires, this.members);
    this.result = html("pre", { id: "plane-result", role: "status" });
    element.id = "plane";
    element.append(
      html(
        "div",
        { class: "bar" },
        html("h2", {}, "Kubernetes"),
        this.summary,
        html("span", { class: "buttons right", role: "group", "aria-label": "topology" }, ...this.topologies),
      ),
      html(
        "div",
        { class: "front" },
        this.ask,
        "→",
        html("div", { class: "box" }, this.balancer.root),
        this.statistics,
      ),
      this.wires,
      this.nodes,
      this.external,
      this.result,
    );
  }

  /**
   * @param {Moment} moment
   * @param {History} history
   */
  update(moment, history) {
    const time = Math.min(moment.time, this.page.now());
    const plane = planeAt(history, moment.time) ?? planeAt(history, history.begin);
    this.nodes.hidden = !plane;
    if (!plane) return;
    const usable = this.page.usable();
    this.#drawTop(plane, usable);
    if (this.cards.length !== plane.nodes.length) {
      this.cards = plane.nodes.map((node) => new NodeCard(node.name, this.act));
      this.nodes.replaceChildren(...this.cards.map((card) => card.root));
    }
    const leases = leasesAt(history, moment.time);
    for (const [place, node] of plane.nodes.entries()) {
      const member = moment.members.find(({ name }) => name === node.member);
      this.cards[place].update(node, member, leases, time, usable);
    }
    const before = planeAt(history, time - FLASH_MS) ?? plane;
    const wires = plane.nodes.map((node, place) => {
      const isBusy = node.requests > (before.nodes[place]?.requests ?? 0);
      return wire(50, centre(place, plane.nodes), isBusy ? "busy" : node.inRotation ? "used" : "unused");
    });
    setDrawing(this.wires, ...wires);
    this.external.hidden = plane.topology !== "external";
    if (!this.external.hidden) this.#drawExternal(plane, moment.members);
  }

  /**
   * @param {Plane} plane
   * @param {boolean} usable
   */
  #drawTop(plane, usable) {
    const ready = plane.nodes.filter(isReady).length;
    const phase = plane.hasStarted ? "" : "starting: ";
    setText(this.summary, `${phase}${ready} of ${plane.nodes.length} API servers ready`);
    setClass(this.summary, !plane.hasStarted ? "warn" : ready ? "good" : "bad");
    for (const button of this.topologies) {
      button.setAttribute("aria-pressed", String(button.dataset.topology === plane.topology));
    }
    for (const button of [this.ask, ...this.topologies]) button.disabled = !usable;
    setText(this.balancer.name, plane.balancerProgram);
    this.balancer.update(plane.balancer, new URL(plane.url).host, usable);
    this.statistics.hidden = !plane.statisticsUrl;
    this.statistics.href = plane.statisticsUrl;
  }

  /**
   * Every API server is configured with every member.
   * @param {Plane} plane
   * @param {Member[]} members
   */
  #drawExternal({ nodes }, members) {
    const wires = nodes.flatMap((node, from) =>
      members.map((member, to) => {
        const isUsed = node.components.apiserver.state === "running" && member.status === "running";
        return wire(centre(from, nodes), centre(to, members), isUsed ? "used" : "unused");
      }),
    );
    setDrawing(this.etcdWires, ...wires);
    const boxes = members.map((member) => {
      const { role } = asComponent(member);
      return html(
        "div",
        { class: "box" },
        html("b", {}, `etcd ${member.name} `),
        html("span", { class: tone(role) }, role),
      );
    });
    if (this.members.textContent !== boxes.map((box) => box.textContent).join(""))
      this.members.replaceChildren(...boxes);
  }

  /**
   * @param {string} path
   * @param {object} body
   * @param {string} line
   */
  async #send(path, body, line) {
    setText(this.result, `${line} …`);
    setClass(this.result, "");
    /** @type {Answer} */
    const answer = await this.page.post(path, body);
    setText(this.result, answer.message ?? "");
    setClass(this.result, answer.ok ? "" : "bad");
  }
}

class NodeCard {
  /**
   * @param {string} name
   * @param {Act} act
   */
  constructor(name, act) {
    this.kill = button("kill node", "kill", name, act);
    this.start = button("start", "restart", name, act);
    this.rows = Object.fromEntries(
      ["apiserver", ...ELECTED].map((kind) => [kind, new Row(`${name}/${kind}`, kind, act)]),
    );
    this.etcd = new Row("", "", act);
    const top = html(
      "div",
      { class: "bar" },
      html("h3", {}, name),
      html("span", { class: "buttons right" }, this.start, this.kill),
    );
    const rows = [...Object.values(this.rows), this.etcd].map((row) => row.root);
    this.root = html("div", { class: "box", "data-node": name }, top, ...rows);
  }

  /**
   * @param {PlaneNode} node
   * @param {Member | undefined} member
   * @param {Record<string, Lease | undefined>} leases
   * @param {number} time
   * @param {boolean} usable
   */
  update(node, member, leases, time, usable) {
    const requests = `${node.requests} request${node.requests === 1 ? "" : "s"}`;
    this.rows.apiserver.update(node.components.apiserver, requests, usable);
    this.rows.apiserver.root.title = node.lastRequest && `last request: ${node.lastRequest}`;
    for (const kind of ELECTED) {
      const lease = leases[kind];
      const held = lease?.node === node.name ? lease : undefined;
      const leftMs = held ? Math.max(0, Math.min(held.durationMs, held.renewedMs + held.durationMs - time)) : 0;
      const words = !held ? "" : leftMs ? `${Math.ceil(leftMs / 1000)}\u00a0s left` : "expired";
      this.rows[kind].update(node.components[kind], words, usable, held && leftMs / held.durationMs);
    }
    const all = Object.values(node.components);
    this.etcd.root.hidden = !member;
    if (member) {
      all.push(asComponent(member));
      this.etcd.target = member.name;
      setText(this.etcd.name, `etcd ${member.name}`);
      this.etcd.update(asComponent(member), "", usable);
    }
    this.kill.disabled = !usable || all.every(isEnded);
    this.start.disabled = !usable || all.every(({ state }) => state === "running");
    this.root.classList.toggle("down", all.every(isEnded));
  }
}

// One process: its name, its role, a detail, and a button that kills or starts it.
class Row {
  /**
   * @param {string} target
   * @param {string} name
   * @param {Act} act
   */
  constructor(target, name, act) {
    this.target = target;
    this.command = "kill";
    this.name = html("b", {}, name);
    this.role = html("span");
    this.lease = html("progress", { max: 1, title: "what is left of its lease" });
    this.detail = html("span");
    this.button = html("button", { type: "button", onclick: () => act(this.command, this.target) });
    const note = html("div", { class: "note" }, this.role, this.lease, this.detail);
    this.root = html("div", { class: "part" }, this.name, this.button, note);
  }

  /**
   * @param {Component} component
   * @param {string} detail
   * @param {boolean} usable
   * @param {number} [leaseShare] what is left of the lease, from 0 to 1, if it is this one's
   */
  update(component, detail, usable, leaseShare) {
    const { state, role, restarts } = component;
    this.command = isEnded(component) ? "restart" : state === "paused" ? "resume" : "kill";
    const word = this.command === "restart" ? "start" : this.command;
    setText(this.role, role);
    setClass(this.role, `role ${tone(role)}`);
    setText(this.detail, detail || (restarts ? `restarted ${restarts}×` : ""));
    this.lease.hidden = leaseShare === undefined;
    this.lease.value = leaseShare ?? 0;
    setClass(this.lease, role === "active" ? "good" : "bad");
    setText(this.button, word);
    this.button.setAttribute("aria-label", `${word} ${this.target}`);
    this.button.disabled = !usable;
  }
}

/** @type {(words: string, command: string, target: string, act: Act) => HTMLButtonElement} */
const button = (words, command, target, act) =>
  html("button", { type: "button", "aria-label": `${words} ${target}`, onclick: () => act(command, target) }, words);

/** @type {(member: Member) => Component} */
const asComponent = ({ status, state, role }) => ({
  state: status === "down" ? "killed" : status,
  role: status === "running" ? role || "starting" : state,
  pid: null,
  restarts: 0,
});

/** @type {(role: string) => string} */
const tone = (role) => TONES[role] ?? "bad";

/** @type {(place: number, all: unknown[]) => number} */
const centre = (place, all) => (100 * (place + 0.5)) / all.length;

/** @type {(from: number, to: number, kind: string) => SVGElement} */
const wire = (from, to, kind) => svg("path", { class: kind, d: `M${from} 0C${from} 6 ${to} 4 ${to} 10` });
