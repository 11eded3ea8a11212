// Runs the cluster's Python in a worker, so that it never blocks the page.

import built from "./built.js";
import { countArgumentsWith, startPython } from "./start.mjs";

const STEP_MS = 40;
const report = (type, text) => postMessage(JSON.stringify({ type, text }));

addEventListener("unhandledrejection", ({ reason }) => { throw reason; }); // handle it like any other error

async function fetchFile(name) {
  const answer = await fetch(new URL(name, import.meta.url));
  if (!answer.ok) throw new Error(`${name}: ${answer.status}`);
  return answer;
}

// Starts Python from the memory snapshot that ../snapshot.mjs has made.
async function restorePython(code) {
  const { body } = await fetchFile("memory.gz");
  const memory = new Response(body.pipeThrough(new DecompressionStream("gzip"))).arrayBuffer();
  const python = await startPython(code, { _loadSnapshot: memory });
  countArgumentsWith(python._module._PyEM_CountArgsPtr, python);
  return python;
}

async function load() {
  report("loading", "loading Python and etcd …");
  const code = fetchFile("code.zip").then((answer) => answer.arrayBuffer());
  // Restoring uses internals of Pyodide. If it fails, Python starts normally, which takes longer.
  const python = await (built.hasSnapshot ? restorePython(code).catch(() => startPython(code)) : startPython(code));
  report("loading", "starting three members …");
  return python;
}

const python = await load();
const page = python.pyimport("miniraft.playground.worker").begin((message) => postMessage(message));
const timer = setInterval(() => page.advance(Date.now()), STEP_MS);
// A command may take long. If the browser supports it, Python is suspended meanwhile, without blocking the worker.
// iPhones do not support it: see countArgumentsWith.
const canSuspend = WebAssembly.Suspending && python._module._PyEM_CountArgsPtr;
const receive = canSuspend ? page.receive.callPromising.bind(page.receive) : page.receive;
addEventListener("message", ({ data }) => receive(...data));
addEventListener("error", () => clearInterval(timer));
