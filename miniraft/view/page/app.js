// Connects the parts of the page: adds the server's records to the history, and draws the selected moment.

import { Ask } from "./ask.js";
import { Guide } from "./guide.js";
import { History } from "./history.js";
import { Logs } from "./logs.js";
import { Members } from "./members.js";
import { Picture } from "./picture.js";
import { Playback } from "./playback.js";
import { EventList } from "./events.js";
import { Timeline } from "./timeline.js";
import { byId, setClass, setText } from "./dom.js";
import { clock, leaderWords, quorumWords } from "./words.js";
import { ENDED, LOST, connect, now as sourceNow, post } from "./connection.js";
import { mountModules } from "./modules.js";

const TICK_MS = 500; // redraws the timeline while live
const LONGEST_FRAME_MS = 1000; // busy browsers and hidden tabs may not call requestAnimationFrame for long

let views = null; // created by the first `hello`, which has the members
let panels = []; // of the source's modules
let connected = false;
let isScheduled = false;

const playback = new Playback(draw);

// Draws once for several changes in quick succession.
function draw() {
  if (isScheduled) return;
  isScheduled = true;
  const drawOnce = () => {
    clearTimeout(timer);
    cancelAnimationFrame(frame);
    isScheduled = false;
    if (views) drawMoment();
  };
  const frame = requestAnimationFrame(drawOnce);
  const timer = setTimeout(drawOnce, LONGEST_FRAME_MS);
}

function drawMoment() {
  const { history } = views;
  const now = sourceNow();
  const present = history.at(Infinity);
  const moment = playback.live ? present : history.at(playback.time);
  const usable = playback.live && connected;
  drawHeader(moment);
  views.picture.update(moment, history.eventAt(playback.shown), playback.time ?? now);
  views.members.update(moment, usable);
  views.timeline.update(history, now);
  views.events.update(history);
  views.logs.update(moment);
  views.ask.updateTargets(present);
  views.guide.update(present, history, usable);
  for (const panel of panels) panel.update(moment, history);
}

function drawHeader(moment) {
  const known = connected || !playback.live;
  setText(byId("leads"), known ? leaderWords(moment) : ENDED);
  setClass(byId("leads"), known && moment.leader ? "good" : "bad");
  setText(byId("quorum-words"), known ? quorumWords(moment) : "");
  setClass(byId("quorum"), moment.canLose >= 0 ? "good" : "bad");
  const pips = Array.from({ length: known ? moment.total : 0 }, (_, place) => (place < moment.alive ? "●" : "○"));
  setText(byId("pips"), pips.join(""));
  const mode = !connected ? `✕ not connected: ${LOST}`
    : playback.live ? "● live" : `◷ ${clock(playback.time)}, the past`;
  setText(byId("mode"), mode);
  setClass(byId("mode"), !connected ? "bad" : playback.live ? "live" : "past");
  document.body.classList.toggle("past", !playback.live);
  byId("live").disabled = playback.live;
  setText(byId("play"), playback.playing ? "❚❚ pause" : "▶ play");
}

async function act(command, name) {
  setText(byId("result"), `${command} ${name} …`);
  const answer = await post("/member", { command, member: name });
  setText(byId("result"), answer.message);
  setClass(byId("result"), answer.ok ? "" : "bad");
  return answer;
}

function initialize(message) {
  const cluster = {
    members: new Map(message.members.map((member) => [member.name, member])),
    arguments: message.arguments,
    etcdctl: message.etcdctl,
  };
  const names = [...cluster.members.keys()];
  const same = JSON.stringify([message.members, message.arguments]);
  if (views && views.same !== same) location.reload(); // a different cluster is running there now
  const history = new History(names, message.sinceMs);
  playback.history = history;
  document.title = `miniraft cluster: ${message.folder}`;
  const ask = views?.ask ?? new Ask(cluster);
  if (!views && message.modules?.length) {
    mountModules(message.modules, byId("modules"), { post, act, now: sourceNow, usable: () => playback.live && connected }).then((mounted) => {
      panels = mounted.panels;
      views.guide.offer(mounted.scenarios);
      draw();
    });
  }
  views = {
    same,
    history,
    picture: views?.picture ?? new Picture(byId("picture"), byId("picture-words"), byId("caption")),
    members: views?.members ?? new Members(byId("members"), byId("lines"), cluster, act),
    timeline: views?.timeline ?? new Timeline(byId("lanes"), byId("scrub"), playback),
    events: views?.events ?? new EventList(byId("events"), byId("filters"), names, playback),
    logs: views?.logs ?? new Logs(byId("logs")),
    ask,
    guide: views?.guide ?? new Guide(byId("guide"), byId("scenario"), cluster, { act, ask }),
  };
}

function addRecords(message) {
  views.history.add(message.records);
  views.ask.updateWriter(message.writer);
  draw();
}

connect({
  hello(message) {
    connected = true;
    initialize(message);
    addRecords(message);
  },
  news: addRecords,
  lost() {
    connected = false;
    setText(byId("mode"), `✕ not connected: ${LOST}`);
    setClass(byId("mode"), "bad");
    draw();
  },
});

byId("back").onclick = () => playback.back();
byId("forward").onclick = () => playback.forward();
byId("hold").onclick = () => playback.hold();
byId("play").onclick = () => (playback.playing ? playback.hold() : playback.play());
byId("live").onclick = () => playback.goLive();
byId("pace").onchange = (event) => playback.setPace(event.target.value);
byId("span").onchange = (event) => playback.setSpan(Number(event.target.value));
new ResizeObserver(draw).observe(byId("lanes"));
setInterval(() => {
  if (playback.live) draw();
}, TICK_MS);
