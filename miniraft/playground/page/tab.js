// Parts of the page that only the playground has: loading progress, the speed of time, and a prompt for etcdctl.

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

// Time --------------------------------------------------------------------------------------------
const pace = html("select", { id: "slowness", onchange: () => post("/pace", { slowness: Number(pace.value) }) },
  html("option", { value: 1 }, "real time"), html("option", { value: 5 }, "five times slower"),
  html("option", { value: 20 }, "twenty times slower"));
byId("mode").before(html("label", { title: "At low speed, you can follow an election. It does not affect the members, which measure their own time" }, "time ", pace));

// etcdctl -----------------------------------------------------------------------------------------
const EXAMPLES = [
  "etcdctl put greeting hello",
  "etcdctl get greeting",
  "etcdctl endpoint status -w table",
  "etcdctl member list -w table",
  "etcdctl watch greeting",
  'etcdctl txn\nvalue("greeting") = "hello"\n\nput greeting goodbye\n\nget greeting\n\n',
];
const MAX_CHARACTERS = 20_000;
const typed = []; // previous lines, for the arrow keys
let place = 0;

const printed = html("pre", { id: "printed", tabindex: 0, "aria-label": "Output of etcdctl", "aria-live": "polite" });
const line = html("textarea", { id: "line", rows: 1, spellcheck: "false", autocapitalize: "off", autocomplete: "off",
  "aria-label": "Command line", placeholder: EXAMPLES[0] });
const run = html("button", { type: "submit" }, "run");
const stop = html("button", { type: "button", title: "Ctrl-C", disabled: true, onclick: () => post("/interrupt", {}) }, "stop");

function print(text) {
  printed.textContent = (printed.textContent + text).slice(-MAX_CHARACTERS);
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
  print(`$ ${text}\n`);
  run.disabled = true;
  stop.disabled = false;
  await post("/etcdctl", { line: text });
  run.disabled = false;
  stop.disabled = true;
}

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

document.querySelector(".timeline").after(
  html("section", { class: "panel prompt", "aria-labelledby": "prompt-heading" },
    html("div", { class: "bar" }, html("h2", { id: "prompt-heading" }, "etcdctl"),
      html("span", { class: "note" }, "The real command-line client. Try:"),
      ...EXAMPLES.map((example) => html("button", { type: "button", class: "example", onclick: () => write(example) },
        example.split("\n")[0].replace("etcdctl ", "")))),
    printed,
    html("form", { onsubmit: (event) => { event.preventDefault(); runLine(); } }, html("span", { "aria-hidden": "true" }, "$"), line, run, stop),
  ),
);
