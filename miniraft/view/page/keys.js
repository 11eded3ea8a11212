// The view "Keys": the switch to it, its layout, and doctor's findings. It asks for nothing until it is shown.

import { html } from "./dom.js";
import { Details } from "./keys-details.js";
import { ask, button, command, counted, note, working } from "./keys-parts.js";
import { Tree } from "./keys-tree.js";

/** @import { Open } from "./keys-parts.js" */

/** @typedef {{needs_action: boolean, sentence: string, evidence: string[], advice: string, commands: string[]}} Finding */

const search = html("input", { type: "search", placeholder: "Search key names", "aria-label": "Search key names" });
const doctor = html("section", { id: "doctor", "aria-label": "Doctor's findings" });
const details = html("section", { id: "key-details", "aria-label": "The chosen folder or key" });
const tree = new Tree(html("div", { id: "key-tree" }), (...choice) => open(...choice));
let choosing = new AbortController();
let examining = new AbortController();

/** @type {Open} */
function open(id, isFolder, { measures = false, revision = 0 } = {}) {
  choosing.abort();
  choosing = new AbortController();
  tree.mark(id, isFolder);
  const chosen = new Details(details, id, choosing.signal, open);
  const shown = isFolder ? chosen.showFolder(measures) : chosen.showKey(revision);
  // In one column the details are below the tree, where a folder is opened to go on choosing.
  if (!isFolder || measures) shown.then(() => chosen.heading.scrollIntoView({ block: "nearest" }));
}

function examine() {
  examining.abort();
  examining = new AbortController();
  const { signal } = examining;
  doctor.replaceChildren();
  return working(doctor, "Doctor examines the cluster …", signal, async () => {
    const report = await ask("doctor", {}, signal);
    /** @type {Finding[]} */
    const findings = report.findings;
    const problems = findings.filter((finding) => finding.needs_action).length;
    const verdict = problems ? `${counted(problems, "problem")} to mend` : "nothing needs action";
    const summary = html(
      "summary",
      {},
      html("b", { class: problems ? "bad" : "good" }, `Doctor: ${verdict}`),
      ` at ${new Date().toLocaleTimeString("en-GB")}`,
      report.unchecked.length > 0 && `. Not checked: ${report.unchecked.map(subjectOf).join("; ")}`,
    );
    const unchecked = report.unchecked.map((/** @type {string} */ text) => note(`Not checked: ${text}.`));
    const more = [note(report.summary), ...unchecked, command("In a terminal, with hashes:", report.doctor)];
    doctor.append(html("details", {}, summary, ...more), ...findings.map(findingOf));
  }).then(() => signal.aborted || doctor.append(button("examine again", examine, "again")));
}

/** @param {string} unchecked What was not checked, a colon, and why. */
function subjectOf(unchecked) {
  return unchecked.charAt(0).toLowerCase() + unchecked.split(": ")[0].slice(1);
}

/** @param {Finding} finding */
function findingOf({ needs_action: needsAction, sentence, evidence, advice, commands }) {
  return html(
    "details",
    { class: "finding" },
    html("summary", {}, html("b", { class: needsAction && "bad" }, needsAction ? "Problem: " : "Note: "), sentence),
    html("ul", {}, ...evidence.map((line) => html("li", {}, line))),
    html("p", {}, advice),
    ...commands.map((line) => command("", line)),
  );
}

function follow() {
  const isShown = location.hash === "#keys";
  document.body.classList.toggle("shows-keys", isShown);
  for (const link of document.querySelectorAll("#views a")) {
    if ((link.getAttribute("href") === "#keys") === isShown) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  if (!isShown) return;
  tree.show(search.value);
  open("", true);
  examine();
}

// Called with each `hello` of a server that has keys.
export function offer() {
  if (details.isConnected) return;
  /** @param {Event} event */
  const onsubmit = (event) => [event.preventDefault(), tree.show(search.value)];
  const again = button("↻", onsubmit);
  Object.assign(again, { title: "Read again", ariaLabel: "Read again" });
  Object.assign(search, { maxLength: 1024, spellcheck: false, oninput: () => search.value || tree.show("") });
  const browser = html(
    "div",
    { id: "key-browser" },
    html("form", { role: "search", onsubmit }, search, again),
    tree.place,
  );
  document.body.append(html("div", { id: "keys" }, doctor, browser, details));
  document.getElementById("views")?.removeAttribute("hidden");
  addEventListener("hashchange", follow);
  follow();
}
