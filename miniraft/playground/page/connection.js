// The connection to the cluster in this tab. A worker runs it, and sends the messages of `miniraft cluster`'s server.

export const LOST = "reload the page";
export const ENDED = "the cluster in this tab has stopped";
export const now = () => Date.now();

const worker = new Worker(new URL("worker.js", import.meta.url), { type: "module" });
const waiting = new Map(); // the resolve function of each pending request, by number
let requests = 0;

// Calls `take` with every message of a type.
export function listen(type, take) {
  worker.addEventListener("message", ({ data }) => {
    const message = JSON.parse(data);
    if (message.type === type) take(message);
  });
}

listen("answer", ({ number, answer }) => {
  waiting.get(number)(answer);
  waiting.delete(number);
});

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
