// Runs the cluster's Python in a worker, so that it never blocks the page.

import built from "./built.js";
import { startPython } from "./start.mjs";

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
  return startPython(code, { _loadSnapshot: memory });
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
const page = python.pyimport("miniraft.learn.playground.worker").begin((message) => postMessage(message), Date.now(), new Date().setHours(0, 0, 0, 0), self.name);
const timer = setInterval(() => page.advance(Date.now()), STEP_MS);
addEventListener("message", ({ data }) => page.receive(...data));
addEventListener("error", () => clearInterval(timer));
