// The controls under the picture: time, going back, a new run, and the link. ../page.py describes the messages.

import { linkedRun, listen, post } from "./connection.js";
import { html, setAttributes, setText } from "./dom.js";
import { inspector } from "./inspector.js";

/** @import { Flight } from "./inspector.js" */
/** @import { Answer } from "./types.js" */

/**
 * @typedef {object} Time
 * @property {number} startMs the page's time at which the run began
 * @property {number} nowUs
 * @property {number} reachedUs
 * @property {number | null} goalUs while the run is being replayed as fast as possible
 * @property {boolean} stopped
 * @property {number} slowness
 * @property {number} seed
 * @property {number} members at the start
 * @property {number} done how many actions have been carried out
 * @property {boolean} holdsVotes
 * @property {Flight[]} flights
 */

const SLOWNESS = [1, 5, 20, 100];
const AFTER_US = 1000; // an event has just happened at the moment that is shown for it
const DRAG_RESTS_MS = 200;
const SIZES = [1, 2, 3, 4, 5, 6, 7];

/** @type {Time | undefined} */
let time;
let isDragging = false;

/** @param {number} timeUs */
const seconds = (timeUs) => `${(timeUs / 1e6).toFixed(3)} s`;

const notice = html("p", { id: "notice", role: "status" });

/** @type {(path: string, body?: object) => Promise<Answer & {link?: string}>} */
async function ask(path, body = {}) {
  setText(notice, "");
  const answer = await post(path, body);
  if (!answer.ok) setText(notice, answer.message);
  return answer;
}

/** @type {(id: string, label: string, title: string, onclick: () => void) => HTMLButtonElement} */
const button = (id, label, title, onclick) => html("button", { type: "button", id, title, onclick }, label);

// Time ---------------------------------------------------------------------------------------------
const stop = button("stop-time", "", "Stops the members' own time", () => ask("/stop", { on: !time?.stopped }));
const step = button("step", "step", "Goes on by 10 ms, or until something happens", () => ask("/step"));
const speed = html(
  "select",
  { id: "slowness", "aria-label": "Speed", onchange: () => ask("/pace", { slowness: Number(speed.value) }) },
  ...SLOWNESS.map((value) => html("option", { value }, value === 1 ? "real time" : `${value} × slower`)),
);
const clock = html("span", { id: "run-time" });
const slider = html("input", {
  type: "range",
  id: "rewind",
  min: 0,
  step: "any",
  "aria-label": "Time of the run",
  title: "Rewinds the cluster. What you do then replaces what came after.",
  oninput: () => {
    isDragging = true;
    setText(clock, seconds(Number(slider.value)));
  },
  onchange: async () => {
    await ask("/seek", { timeUs: Math.floor(Number(slider.value)) });
    isDragging = false;
  },
});

// The run ------------------------------------------------------------------------------------------
const size = html(
  "select",
  { id: "size", "aria-label": "Members of the new run" },
  ...SIZES.map((value) => html("option", { value }, `${value} member${value > 1 ? "s" : ""}`)),
);
const shared = html("p", { class: "note", role: "status" });
const address = html("input", { id: "run-link", readonly: true, hidden: true, "aria-label": "Link to this run" });
const hold = html("input", {
  type: "checkbox",
  id: "hold-votes",
  onchange: () => ask("/hold", { on: hold.checked }),
});
const summary = html("span", { id: "actions-done" });
const actions = html("ol", { id: "actions" });

function startAnew() {
  const [seed] = crypto.getRandomValues(new Uint32Array(1));
  history.replaceState(null, "", location.pathname + location.search);
  address.hidden = true;
  setText(shared, "");
  ask("/new", { members: Number(size.value), seed });
}

async function share() {
  const { link } = await ask("/link");
  if (!link) return;
  address.value = new URL(`#run=${link}`, location.href).href;
  address.hidden = false;
  address.select();
  const what = "replays this run up to now, and holds all that you typed.";
  try {
    await navigator.clipboard.writeText(address.value);
    setText(shared, `Copied. The link ${what}`);
  } catch {
    setText(shared, `Copy this link. It ${what}`);
  }
}

/** @param {{actions: {timeUs: number, words: string}[]}} message */
function listActions(message) {
  const rows = message.actions.map(({ timeUs, words }, index) => {
    const onclick = () => ask("/seek", { before: index });
    const go = html("button", { type: "button", onclick, title: "Goes to just before this" }, seconds(timeUs));
    return html("li", {}, go, html("bdi", {}, words));
  });
  actions.replaceChildren(...rows);
  markActions();
}

function markActions() {
  const [rows, done] = [[...actions.children], time?.done ?? 0];
  for (const [index, row] of rows.entries()) row.classList.toggle("future", index >= done);
  setText(summary, `Your actions: ${done}${rows.length > done ? `, ${rows.length - done} to come` : ""}`);
}

/** @param {Time} next */
function show(next) {
  const before = time;
  time = next;
  setText(stop, next.stopped ? "▶ run" : "❚❚ stop time");
  setAttributes(stop, { "aria-pressed": next.stopped });
  if (next.seed !== before?.seed) {
    size.value = next.members;
    clock.title = `Time of the run with seed ${next.seed}`;
  }
  if (next.holdsVotes !== before?.holdsVotes) hold.checked = next.holdsVotes;
  if (!isDragging) {
    // In real time nobody can read thousandths, and drawing them would keep the processor busy.
    const isFast = !next.stopped && next.slowness === 1;
    const percent = next.goalUs ? Math.floor((100 * next.nowUs) / next.goalUs) : null;
    const shown = isFast ? `${Math.floor(next.nowUs / 1e6)} s` : seconds(next.nowUs);
    const words = percent === null ? shown : `replaying: ${percent} %`;
    if (words !== clock.textContent || !isFast) Object.assign(slider, { max: next.reachedUs, value: next.nowUs });
    setText(clock, words);
  }
  if (next.done !== before?.done) markActions();
}

listen("time", show);
listen("actions", listActions);
listen("notice", (/** @type {{text: string}} */ { text }) => setText(notice, text));
// A scenario's steps speak of a past that is gone. Wait until the page has taken the new records.
listen("hello", () => {
  const restart = new CustomEvent("change", { detail: "gone back" });
  if (time) setTimeout(() => document.getElementById("scenario")?.dispatchEvent(restart));
});
// A click on an event or in the timeline moves the slider. A drag does so when it rests.
let seeking = 0;
document.addEventListener("miniraft:moment", (event) => {
  event.preventDefault();
  if (!time) return;
  const { detail: timeMs } = /** @type {CustomEvent<number>} */ (event);
  const wantedUs = Math.round((timeMs - time.startMs) * 1000) + AFTER_US;
  const timeUs = Math.max(0, Math.min(wantedUs, time.reachedUs));
  clearTimeout(seeking);
  seeking = setTimeout(() => ask("/seek", { timeUs }), DRAG_RESTS_MS);
});
addEventListener("hashchange", () => linkedRun() && ask("/open", { link: linkedRun() }));

document
  .getElementById("source-controls")
  ?.append(
    html("div", { class: "bar", role: "group", "aria-label": "Time" }, stop, step, speed, slider, clock),
    inspector(ask),
    notice,
  );
document
  .querySelector("main")
  ?.append(
    html(
      "details",
      { class: "panel run" },
      html("summary", {}, html("h2", {}, "This run"), " ", html("span", {}, "share it as a link, or start another")),
      html(
        "div",
        { class: "bar" },
        button("share", "copy link", "A link that replays this run exactly", share),
        html(
          "span",
          { class: "bar" },
          size,
          button("new-run", "new run", "Starts again, with another seed", startAnew),
        ),
        html("label", {}, hold, " hold requests for votes"),
      ),
      shared,
      address,
      summary,
      actions,
    ),
  );
