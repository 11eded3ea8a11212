// The view "Keys": the switch to it, its layout, and doctor's findings. It asks for nothing until it is shown.

import { html, setText } from "./dom.js";
import { Details } from "./keys-details.js";
import { followChanges, isCheap } from "./keys-live.js";
import { ask, button, command, counted, note, size, working } from "./keys-parts.js";
import { Tree } from "./keys-tree.js";

/** @import { State } from "./keys-live.js" */
/** @import { Open } from "./keys-parts.js" */

/** @typedef {string | [string]} Instruction A paragraph, or a command. */
/** @typedef {{needs_action: boolean, sentence: string, evidence: string[], instructions: Instruction[]}} Finding */

const search = html("input", { type: "search", placeholder: "Search key names", "aria-label": "Search key names" });
const doctor = html("section", { id: "doctor", "aria-label": "Doctor's findings" });
const access = html("div", { id: "key-access", role: "status" });
const freshness = html("p", { id: "key-freshness", class: "note" });
const details = html("section", { id: "key-details", "aria-label": "The chosen folder or key" });
const tree = new Tree(html("div", { id: "key-tree" }), (...choice) => open(...choice));
let choosing = new AbortController();
let examining = new AbortController();
let following = new AbortController();
let readsUnasked = false;
let health = 0;
/** @type {Details | null} */
let chosen = null;

/** @type {Open} */
function open(id, isFolder, { measures = false, revision = 0 } = {}) {
  choosing.abort();
  choosing = new AbortController();
  tree.mark(id, isFolder);
  chosen = new Details(details, id, choosing.signal, open);
  const { heading } = chosen;
  const shown = isFolder ? chosen.showFolder(measures, readsUnasked) : chosen.showKey(revision);
  // In one column the details are below the tree, where a folder is opened to go on choosing.
  if (!isFolder || measures) shown.then(() => heading.scrollIntoView({ block: "nearest" }));
}

/**
 * Shows the cluster's present state, as far as that is cheap.
 * @param {State} state
 */
async function renew(state) {
  const { signal } = following;
  const wasCheap = readsUnasked;
  if (state.applied) readsUnasked = isCheap(state);
  setText(freshness, freshnessWords(state));
  if (chosen && readsUnasked && state.health !== health) examine();
  health = state.health;
  if (!chosen) {
    tree.show(search.value);
    open("", true);
  } else if (isCheap(state)) {
    const lacksParts = chosen.isFolder && (!wasCheap || details.querySelector(":scope > .failure"));
    await Promise.all([tree.renew(), lacksParts ? open(chosen.id, true) : chosen.renew()]);
  }
  const found = state.isLocal ? await ask("access", {}, signal).catch(() => null) : { words: "" };
  if (found && found.words !== (access.firstChild?.textContent ?? "")) {
    access.replaceChildren(...(found.words ? [html("p", {}, found.words), html("code", {}, found.line)] : []));
    const showsValues = found.words && details.querySelector(".summary");
    if (showsValues && chosen) open(chosen.id, chosen.isFolder);
  }
}

/** @param {State} state */
function freshnessWords(state) {
  if (isCheap(state)) return "● Live: changes appear by themselves.";
  const why = state.applied
    ? `The database has ${size(state.bytes)}. Above ${size(state.cheapBytes)},`
    : "No member tells its status, so";
  return `Not live. ${why} this view reads only what you ask for.`;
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
    const verdict = problems ? `${counted(problems, "problem")} to fix` : "nothing needs action";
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
function findingOf({ needs_action: needsAction, sentence, evidence, instructions }) {
  return html(
    "details",
    { class: "finding" },
    html("summary", {}, html("b", { class: needsAction && "bad" }, needsAction ? "Problem: " : "Note: "), sentence),
    html("ul", {}, ...evidence.map((line) => html("li", {}, line))),
    ...instructions.map((piece) => (typeof piece === "string" ? html("p", {}, piece) : command("", piece[0]))),
  );
}

function follow() {
  const isShown = location.hash === "#keys";
  document.body.classList.toggle("shows-keys", isShown);
  for (const link of document.querySelectorAll("#views a")) {
    if ((link.getAttribute("href") === "#keys") === isShown) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  following.abort();
  if (!isShown) return;
  following = new AbortController();
  chosen = null;
  followChanges(following.signal, renew);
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
    freshness,
    tree.place,
  );
  document.body.append(html("div", { id: "keys" }, access, doctor, browser, details));
  document.getElementById("views")?.removeAttribute("hidden");
  addEventListener("hashchange", follow);
  follow();
}
