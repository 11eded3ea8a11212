// The connection to the cluster in this tab. A worker runs it, and sends the messages of `miniraft cluster`'s server.

export const lostWords = () => ({
  headline: "the cluster in this tab has stopped",
  mode: "✕ not connected: reload the page",
  style: "bad",
});

// The run that the page's address holds, or "".
export const linkedRun = () => new URLSearchParams(location.hash.slice(1)).get("run") ?? "";

const worker = new Worker(new URL("worker.js", import.meta.url), { type: "module", name: linkedRun() });
const listeners = new Map(); // by the type of message
const waiting = new Map(); // the resolve function of each pending request, by number
let requests = 0;

// Calls `take` with every message of a type.
export function listen(type, take) {
  listeners.set(type, [...(listeners.get(type) ?? []), take]);
}

worker.addEventListener("message", ({ data }) => {
  const message = JSON.parse(data);
  for (const take of listeners.get(message.type) ?? []) take(message);
});

listen("answer", ({ number, answer }) => {
  waiting.get(number)(answer);
  waiting.delete(number);
});

// The cluster's time, which may be slow or stopped. Between two messages it is estimated, and never runs backwards.
const MAX_AHEAD_MS = 60;
const clock = { toldMs: 0, toldAt: 0, speed: 0, shownMs: 0 };
listen("hello", ({ nowMs }) => Object.assign(clock, { toldMs: nowMs, shownMs: nowMs, speed: 0 }));
listen("time", ({ startMs, nowUs, goalUs, stopped, slowness }) => {
  if (goalUs !== null) return;
  Object.assign(clock, { toldMs: startMs + nowUs / 1000, toldAt: performance.now(), speed: stopped ? 0 : 1 / slowness });
  if (stopped) clock.shownMs = clock.toldMs;
});

// Whether time is slow enough to follow single messages.
export const isSlowed = () => clock.speed < 1;

export function now() {
  const aheadMs = Math.min(performance.now() - clock.toldAt, MAX_AHEAD_MS) * clock.speed;
  clock.shownMs = Math.max(clock.shownMs, clock.toldMs + aheadMs);
  return clock.shownMs;
}

// An uncaught error ends the worker's cluster.
export const whenFailed = (report) => worker.addEventListener("error", ({ message }) => report(message));

export function connect({ hello, news, lost }) {
  listen("hello", hello);
  listen("news", news);
  whenFailed(lost);
}

export function post(path, body) {
  requests += 1;
  worker.postMessage([requests, path, JSON.stringify(body)]);
  return new Promise((answered) => waiting.set(requests, answered));
}
