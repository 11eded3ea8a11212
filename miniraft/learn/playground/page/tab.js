// Parts of the page that only the playground has: loading progress, and a prompt for etcdctl. controls.js has the rest.

import "./controls.js";
import built from "./built.js";
import { byId, html, setText } from "./dom.js";
import { listen, post, whenFailed } from "./connection.js";

// Loading -----------------------------------------------------------------------------------------
const progress = html("p", { role: "status", class: "progress" }, "loading …");
const welcome = html("section", { class: "panel welcome" },
  html("h2", {}, "A whole etcd, in this tab"),
  html("p", {}, "Three real members are starting in this tab, without a server and without an installation. Kill, pause and "
    + "restart them, read and write meanwhile, and see which one leads and why."),
  html("p", { class: "note" }, "This takes a few seconds. No data leaves your browser, and closing the tab deletes everything."),
  progress);
document.body.classList.add("loading");
document.querySelector("main").before(welcome);
setText(byId("leads"), "");
listen("loading", ({ text }) => setText(progress, text));
whenFailed((error) => {
  if (!welcome.isConnected) return;
  loadAgain(() => {
    progress.className = "bad";
    setText(progress, `This does not work in this browser. Use a current Firefox, Chrome, Edge or Safari. (${error || "no module workers"})`);
  });
});
listen("hello", () => {
  sessionStorage.removeItem("tries");
  document.body.classList.remove("loading");
  welcome.remove();
});

// etcdctl -----------------------------------------------------------------------------------------
const EXAMPLES = [
  "etcdctl put greeting hello",
  "etcdctl get greeting",
  "miniraft cluster kill leader",
  "etcdctl endpoint status -w table",
  "etcdctl member list -w table",
  "etcdctl watch greeting",
  'etcdctl txn\nvalue("greeting") = "hello"\n\nput greeting goodbye\n\nget greeting\n\n',
];
const MAX_CHARACTERS = 20_000;
const typed = []; // previous lines, for the arrow keys
let place = 0;
let waits = false; // for the end of a command that was typed here

const printed = html("pre", { id: "printed", tabindex: 0, "aria-label": "Output of etcdctl", "aria-live": "polite" });
const line = html("textarea", { id: "line", rows: 1, spellcheck: "false", autocapitalize: "off", autocomplete: "off",
  "aria-label": "Command line", placeholder: EXAMPLES[0] });
const stalled = html("p", { class: "note", role: "status" });
const run = html("button", { type: "submit" }, "run");
const stop = html("button", { type: "button", title: "Ctrl-C", disabled: true, onclick: () => post("/interrupt", {}) }, "stop");

function print(text) {
  setText(printed, (printed.textContent + text).slice(-MAX_CHARACTERS));
  printed.scrollTop = printed.scrollHeight;
}
listen("printed", ({ text }) => print(text));

function write(text) {
  line.value = text;
  line.rows = text.split("\n").length;
  line.focus();
}

async function runLine() {
  const text = line.value || EXAMPLES[0];
  if (run.disabled) return;
  typed.push(text);
  place = typed.length;
  write("");
  waits = run.disabled = true;
  const answer = await post("/etcdctl", { line: text });
  if (!answer.ok) print(`${answer.message}\n`);
  waits = run.disabled = false;
}

// A replay runs commands too.
listen("time", ({ isCommandRunning, stopped }) => {
  run.disabled = waits || isCommandRunning;
  stop.disabled = !isCommandRunning;
  setText(stalled, isCommandRunning && stopped ? "The command waits, because time is stopped." : "");
});
listen("hello", () => setText(printed, ""));

line.addEventListener("input", () => { line.rows = line.value.split("\n").length; });
line.addEventListener("keydown", (event) => {
  const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
  if (event.key === "Enter" && !event.shiftKey) {
    event.preventDefault();
    runLine();
  } else if (event.key === "c" && event.ctrlKey && !stop.disabled) {
    stop.click();
  } else if (step && !line.value.includes("\n") && typed[place + step] !== undefined) {
    event.preventDefault();
    place += step;
    write(typed[place]);
  }
});

document.querySelector(".picture").after(
  html("section", { class: "card prompt", "aria-label": "etcdctl, the real command-line client" },
    printed,
    html("form", { onsubmit: (event) => { event.preventDefault(); runLine(); } }, html("span", { "aria-hidden": "true" }, "$"), line, run, stop),
    stalled,
    html("div", { class: "bar" }, html("span", { class: "note" }, "Try:"),
      ...EXAMPLES.map((example) => html("button", { type: "button", class: "example", onclick: () => write(example) },
        example.split("\n")[0].replace(/^(etcdctl|miniraft cluster) /, "").replace(" -w table", "")))),
  ),
);
if (built.pyodide) document.querySelector("main").append(html("p", { class: "note python" }, `Python in this tab: ${built.pyodide}.`));
setText(document.querySelector("h1"), "miniraft playground");
