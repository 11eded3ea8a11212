// The form for puts and gets to a chosen member. Also shows the equivalent etcdctl commands.

import { byId, html, setText } from "./dom.js";
import { etcdctlLine, writerWords } from "./words.js";
import { commandOf, setCommand } from "./command.js";
import { post } from "./connection.js";

const KEPT = 2; // answers

export class Ask {
  constructor(cluster) {
    this.cluster = cluster;
    this.answers = byId("answers");
    this.#offer([...cluster.members.keys()]);
    byId("ask").oninput = () => this.#drawLines();
    byId("ask").onsubmit = (event) => {
      event.preventDefault();
      this.send(this.#request("put"));
    };
    byId("get").onclick = () => this.send(this.#request("get"));
    byId("writer").onclick = () => this.write(byId("writer").getAttribute("aria-pressed") !== "true");
    addEventListener("pagehide", () => this.endScenario());
    this.#drawLines();
  }

  // The writer runs in the server, so all pages show the same counts.
  updateWriter(writer) {
    const { on, member, acknowledged, refused, unknown } = writer;
    this.writer = writer;
    byId("writer").setAttribute("aria-pressed", String(on));
    setText(byId("writer"), on ? "stop writing" : "write once a second");
    const target = member && member !== "any" ? ` (to ${member})` : "";
    setText(byId("written"), acknowledged + refused + unknown ? writerWords(writer) + target : "");
  }

  #offer(names) {
    if (JSON.stringify(names) === this.offered) return;
    this.offered = JSON.stringify(names);
    const chosen = byId("target").value;
    byId("target").replaceChildren(
      html("option", { value: "any" }, "any member"),
      ...names.map((name) => Object.assign(html("option", {}, name), { value: name })),
    );
    if (names.includes(chosen)) byId("target").value = chosen;
  }

  updateTargets(moment) {
    byId("ask").parentElement.hidden = !this.cluster.can.includes("key");
    byId("writer").hidden = !this.cluster.can.includes("writer");
    this.#offer(moment.members.map((member) => member.name));
    for (const member of moment.members) {
      const option = [...byId("target").options].find((each) => each.value === member.name);
      const leads = member === moment.leader ? " (leader)" : member.status === "running" ? "" : ` (${member.state})`;
      setText(option, member.name + leads);
    }
    this.#drawLines();
  }

  write(on, byScenario = false) {
    this.writesForScenario = on && byScenario;
    return post("/writer", { on, member: byId("target").value });
  }

  // A writer that the user has started goes on.
  endScenario() {
    if (this.writesForScenario) this.write(false);
  }

  // `before`: actions that the source carries out immediately before the request.
  async send({ before, ...request }, isShown = true) {
    const line = etcdctlLine(request, this.cluster);
    const place = html("span", { class: "waiting" }, "waiting for an answer …");
    const item = html("li", {}, commandOf(line), place);
    if (isShown) this.answers.prepend(item);
    while (this.answers.children.length > KEPT) this.answers.lastElementChild.remove();
    const first = before?.map(({ command, member, post: path, body }) => (path ? { path, body } : { path: "/member", body: { command, member } }));
    const answer = await (first ? post("/sequence", { requests: [...first, { path: "/key", body: request }] }) : post("/key", request));
    const words = answer.text ?? answer.message;
    const detail = answer.is_unknown ? "outcome unknown" : answer.detail;
    const how = answer.took_ms === undefined ? "" : ` ${answer.member}, ${answer.took_ms}\u00a0ms${detail ? `, ${detail}` : ""}`;
    item.className = answer.ok ? "ok" : answer.is_unknown ? "unknown" : "refused";
    place.className = "";
    place.replaceChildren(html("b", {}, answer.ok ? `✓ ${words}` : `✗ ${words}`), html("small", {}, how));
    return answer;
  }

  #request(operation) {
    return {
      operation,
      key: byId("key").value,
      value: byId("value").value,
      member: byId("target").value,
      serializable: operation === "get" && byId("consistency").value === "s",
    };
  }

  #drawLines() {
    setCommand(byId("ask-put"), etcdctlLine(this.#request("put"), this.cluster));
    setCommand(byId("ask-get"), etcdctlLine(this.#request("get"), this.cluster));
  }
}
