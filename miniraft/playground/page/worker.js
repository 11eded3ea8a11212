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
  report("loading", "starting the members …");
  return python;
}

const python = await load();
// Each run starts at midnight, so that the page's clock shows how long it has lasted. The worker's name is the link.
const page = python.pyimport("miniraft.playground.worker").begin((message) => postMessage(message), new Date().setHours(0, 0, 0, 0), self.name);
// A command may take long. If the browser supports it, Python is suspended meanwhile, without blocking the worker.
// iPhones do not support it: see countArgumentsWith.
const canSuspend = WebAssembly.Suspending && python._module._PyEM_CountArgsPtr;
const advance = canSuspend ? page.advance.callPromising.bind(page.advance) : page.advance;
const timer = setInterval(() => advance(Date.now()), STEP_MS);
addEventListener("message", ({ data }) => page.receive(...data));
addEventListener("error", () => clearInterval(timer));
