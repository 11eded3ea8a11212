// Opens a message between members, and lets the user drop or delay it.

import { listen, post } from "./connection.js";
import { html, setText } from "./dom.js";

/** @import { Time } from "./controls.js" */
/** @import { Answer, Message } from "./types.js" */
/** @typedef {Omit<Message, "arrives" | "fate"> & {arrives: number | null, fate: string, why: string}} Flight */

const DELAYS_MS = [100, 1000, 5000];

/** @type {Record<string, string>} */
const MEANINGS = {
  heartbeat: "The leader is alive. This restarts the follower's election timer.",
  "heartbeat reply": "The follower still follows. A leader that hears from no majority steps down.",
  append: "Entries for the follower's log. It takes them only if it has the previous entry, with the same term.",
  "append reply": "The follower's log is on its disk, and matches the leader's up to this index.",
  "append rejection":
    "The follower lacks the previous entry, or has one of another term there, so the leader has to begin earlier.",
  "commit notice": "The leader has committed the entries up to this index, so the follower may apply them.",
  "pre-vote": "Would you vote for me in this term? Nobody's term changes yet.",
  "pre-vote reply":
    "Yes only if the voter hears no leader, and the candidate's log is at least as up to date as its own.",
  vote: "Vote for me in this term. My log ends with this entry.",
  "vote reply":
    "A member has one vote in each term, and only for a candidate whose log is at least as up to date as its own.",
  "timeout now": "The leader hands over: stand for election at once.",
  "progress query": "The follower has not acknowledged entries for a while, and the leader asks why.",
  "progress report": "The follower says whether entries are arriving, wait for its disk, or do not arrive.",
  handover: "The leader steps down, because only heartbeats get through between it and a majority.",
  "forward proposals": "A follower passes a client's write on to the leader.",
  "forward query": "A follower's write is still unanswered, so it asks whether its messages arrive.",
  "forwards missing": "The leader has received none of this follower's writes for a while.",
  "read index": "A follower asks how far it must have applied the log before it answers a read.",
  "read index reply": "A majority has confirmed the leader. The read may be answered from this index on.",
};

/** @type {(flight: Flight) => string} */
const title = ({ from, to, type }) => `${from} → ${to}: ${type}`;

/** @type {(flight: Flight, nowMs: number) => string} */
function whereabouts({ fate, why, arrives }, nowMs) {
  if (fate === "dropped") return `lost: ${why}`;
  if (arrives === null) return "held by the network";
  return arrives > nowMs ? `arrives in ${(arrives - nowMs).toFixed(1)}\u00a0ms` : "has arrived";
}

/** @type {(fields: Record<string, unknown>) => HTMLElement[]} */
const rowsOf = (fields) =>
  Object.entries(fields).map(([name, value]) => {
    const text = Array.isArray(value) ? value.join(", ") || "none" : String(value);
    return html("div", {}, html("dt", {}, name.replaceAll("_", " ")), html("dd", {}, text));
  });

/**
 * Returns the element with the messages on their way, and the one that is open.
 * @param {(path: string, body?: object) => Promise<Answer>} ask
 */
export function inspector(ask) {
  /** @type {Flight | null} */
  let opened = null;
  /** @type {Time} */
  let time;
  let listed = "";
  const nowMs = () => time.startMs + time.nowUs / 1000;

  /** @type {(path: string, body: object) => Promise<void>} */
  async function change(path, body) {
    if (!opened) return;
    const { id, time: sent } = opened;
    await post("/stop", { on: true });
    if (!time.flights.some((flight) => flight.id === id)) {
      // Back to shortly after it was sent. Every message takes longer than this.
      await ask("/seek", { timeUs: Math.min(Math.round((sent - time.startMs) * 1000) + 10_000, time.reachedUs) });
    }
    await ask(path, { id, ...body });
  }

  /** @type {(label: string, onclick: () => void) => HTMLButtonElement} */
  const button = (label, onclick) => html("button", { type: "button", onclick }, label);
  const heading = html("b");
  const state = html("span", { class: "note", role: "status" });
  const meaning = html("p");
  const fields = html("dl");
  const choices = [
    button("drop", () => change("/drop", {})),
    ...DELAYS_MS.map((ms) => button(`delay ${ms / 1000} s`, () => change("/delay", { ms }))),
  ];
  const hint = html("span", { class: "note" });
  const close = button("close", () => open(null));
  close.className = "right";
  const card = html(
    "div",
    { id: "message", hidden: true },
    html("div", { class: "bar" }, heading, state, close),
    meaning,
    fields,
    html("div", { class: "bar" }, ...choices, hint),
  );
  const flights = html("div", { id: "flights", class: "bar", role: "group", "aria-label": "Messages on their way" });

  /** @param {Flight | null} flight */
  function open(flight) {
    opened = flight;
    card.hidden = !flight;
    if (!flight) return;
    setText(heading, title(flight));
    setText(meaning, MEANINGS[flight.type] ?? "");
    fields.replaceChildren(...rowsOf({ term: flight.term, ...flight.fields }));
    showState();
  }

  function showState() {
    if (!opened) return;
    const isLost = opened.fate === "dropped";
    setText(state, whereabouts(opened, nowMs()));
    setText(hint, !isLost && (opened.arrives ?? Infinity) <= nowMs() ? "These take the run back to its way." : "");
    for (const choice of choices) choice.disabled = isLost;
  }

  listen("time", (/** @type {Time} */ next) => {
    // After going back further, the same number may be another message's.
    const isElsewhere = next.seed !== time?.seed || next.startMs + next.nowUs / 1000 < (opened?.time ?? 0);
    time = next;
    if (next.goalUs === null && isElsewhere) open(null);
    showState();
    const shown = `${next.stopped} ${next.slowness} ${next.flights.map(({ id }) => id)}`;
    if (shown === listed) return;
    listed = shown;
    const words = next.flights.length ? "On their way:" : "No message is on its way: step on.";
    flights.hidden = !next.stopped && next.slowness === 1;
    flights.replaceChildren(
      html("span", { class: "note" }, next.stopped ? words : "Click on a message to open it."),
      ...next.flights.map((flight) =>
        button(title(flight), () => open(time.flights.find(({ id }) => id === flight.id) ?? flight)),
      ),
    );
  });
  for (const type of ["hello", "news"]) {
    listen(type, (/** @type {{records: (Flight & {kind: string})[]}} */ { records }) => {
      const newer = opened && records.findLast(({ kind, id }) => kind === "message" && id === opened?.id);
      if (newer) open(newer);
    });
  }
  document.addEventListener("miniraft:message", (event) => {
    post("/stop", { on: true });
    open(/** @type {CustomEvent<Flight>} */ (event).detail);
  });
  return html("div", { class: "inspector" }, flights, card);
}
