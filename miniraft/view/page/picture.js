// Draws the members as nodes, with the links between them, the sides of a partition and the votes of an election.

import { RIM, SUM, along, between, distance, layOut, letterSizes, pairsOf, pathThrough, rifts } from "./ring.js";
import { ballotsOf, requestsOf, stands } from "./election.js";
import { answerTag, cardRoom, copyCard } from "./cards.js";
import { Labels, overlap } from "./labels.js";
import { draws } from "./lesson.js";
import { leaderWords, list, quorumWords, roleWords, termClass, withUnits } from "./words.js";
import { setAttributes, setDrawing, setText, svg } from "./dom.js";
import { isCut } from "./network.js";
import { reducedMotion } from "./motion.js";

const VOTES_SHOWN_MS = 5000;
const GLIDE_MS = 450; // of members to their new places

export class Picture {
  places = new Map();
  #glide = null;

  constructor(drawing, words, changed) {
    this.drawing = drawing;
    this.words = words;
    this.changed = changed;
  }

  // Votes cast before `since` are left out. A lesson chooses what else is.
  update(moment, now, since, lesson, cards) {
    const { width, height } = this.drawing.getBoundingClientRect();
    const { members, cuts } = moment;
    const sides = cuts.sides.length > 1 ? cuts.sides : [];
    const wanted = layOut(members.map((member) => member.name), sides, width, height, cardRoom(lesson?.cardRows ?? cards[0]?.rows.length, { width, height }));
    const places = this.#glideTo(wanted, `${width} ${height}`);
    const labels = new Labels(places, sides, { width, height });
    const ballots = !lesson ? ballotsOf(moment, Math.max(since, now - VOTES_SHOWN_MS))
      : draws(lesson, "vote") ? [...(draws(lesson, "request") ? requestsOf(moment) : []),
        ...ballotsOf(moment, since).filter((vote) => (vote.granted || draws(lesson, "refusal")) && !vote.preVote)] : [];
    const tags = [];
    const voted = ballots.map(({ from, to }) => [from, to]);
    setAttributes(this.drawing, { viewBox: `0 0 ${width} ${height}` });
    setDrawing(
      this.drawing,
      arrowHeads(),
      ...sides.map((side) => island(side, places)),
      ...rifts(places, sides).map((rift) => svg("path", { class: "rift", d: pathThrough(rift) })),
      ...pairsOf(members).map((pair) => link(pair, places, cuts, voted, lesson)),
      ...ballots.map((vote) => voteArrow(vote, places, ballots.length <= 4, tags)),
      ...members.map((member) => node(member, places.get(member.name), moment, lesson)),
      ...cards.map((card) => copyCard(card, labels)),
      ...sides.map((side) => sum(side, labels.sum(side))),
      ...(lesson?.writes ?? []).map((write) => answerTag(write, labels)),
    );
    setText(this.words, description(moment));
  }

  #glideTo(wanted, frame) {
    const goal = JSON.stringify([...wanted]);
    if (goal !== this.#glide?.goal) {
      const jumps = reducedMotion.matches || frame !== this.#glide?.frame;
      this.#glide = { goal, frame, from: this.places, begun: jumps ? -Infinity : performance.now() };
    }
    const { from, begun } = this.#glide;
    const part = 1 - (1 - Math.min(1, (performance.now() - begun) / GLIDE_MS)) ** 3;
    this.places = new Map([...wanted].map(([name, place]) => {
      const old = from.get(name) ?? place;
      return [name, part < 1 ? { ...along(old, place, part), size: old.size + (place.size - old.size) * part } : place];
    }));
    if (part < 1) this.changed();
    return this.places;
  }
}

export function eventWords(event) {
  if (event.kind === "event") return event.category === "write" ? event.text : withUnits(event.text);
  const request = event.operation === "put" ? `put ${event.key} ${event.value}` : `get ${event.key}`;
  const how = event.serializable ? ", serializable" : "";
  const failure = event.unknown ? "outcome unknown" : event.operation === "put" ? "refused" : "failed";
  return `${request}${how}: ${event.ok ? event.text : `${failure}: ${withUnits(event.text)}`} (${event.tookMs}\u00a0ms)`;
}

function arrowHeads() {
  const head = (name) =>
    svg("marker", { id: `head-${name}`, class: name, viewBox: "0 0 10 10", refX: 9, refY: 5,
      markerWidth: 5.5, markerHeight: 5.5, orient: "auto-start-reverse" }, svg("path", { d: "M0 0 10 5 0 10z" }));
  return svg("defs", {}, head("granted"), head("refused"));
}

const sumWords = ({ voters, total, needs }) => `${voters} of ${total}, needs ${needs}`;
const sideClass = ({ voters, needs }) => (voters >= needs ? "majority" : "minority");

function island(side, places) {
  const own = [...places].filter(([name]) => side.members.includes(name)).map(([, place]) => place);
  if (!own.length) return null;
  return svg("path", { class: `island ${sideClass(side)}`, d: `${pathThrough([...own, own[0]])}z`,
    "stroke-width": 2 * (own[0].size + RIM + 4) });
}

function sum(side, { x, y }) {
  const { width, height } = SUM;
  return svg("g", { class: `sum ${sideClass(side)}`, transform: `translate(${x} ${y})` },
    svg("rect", { x: -width / 2, y: -height / 2, width, height, rx: height / 2 }),
    svg("text", { y: 4.5 }, sumWords(side)));
}

// Draws the link between two members: cut, as a strong line between a follower and its leader, or as a faint one.
// It has no arrowhead, because messages travel on it in both directions.
function link([one, other], places, cuts, voted, lesson) {
  const names = [one.name, other.name];
  const line = (from, to) => between(places.get(from.name), places.get(to.name), 0);
  if (isCut(cuts.links, names)) {
    if (cuts.sides.some(({ members }) => members.includes(one.name) !== members.includes(other.name))) return null;
    const { x, y } = along(...line(one, other), 0.5);
    return svg("g", { class: "cut", "data-link": JSON.stringify(names) },
      svg("title", {}, `The link between ${list(names)} is cut. Click to restore it.`),
      svg("path", { d: pathThrough(line(one, other)) }),
      svg("circle", { cx: x, cy: y, r: 12 }),
      svg("text", { x, y: y + 5 }, "✕"));
  }
  const follows = (from, to) => from.status === "running" && from.leader === to.name && draws(lesson, "follows");
  const [from, to] = follows(one, other) ? [one, other] : [other, one];
  if (!follows(from, to)) return isCut(voted, names) || !draws(lesson, "link") ? null : svg("path", { class: "link", d: pathThrough(line(from, to)) });
  return svg("path", { class: "follows", d: pathThrough(line(from, to)) });
}

// Returns the longest of the texts that fits on an arrow beside the `taken` tags, with its box.
export function placeTag(start, end, texts, taken) {
  const choices = texts.flatMap((words) => [0.42, 0.3, 0.55, 0.18, 0.7].map((part) => (
    { ...along(start, end, part), width: words.length * 7.4 + 12, height: 20, words })));
  const covered = (box) => taken.reduce((total, other) => total + overlap(box, other), 0);
  return choices.reduce((best, box) => (covered(box) < covered(best) ? box : best));
}

function voteArrow(vote, places, hasRoom, tags) {
  const from = places.get(vote.from);
  const to = places.get(vote.to);
  if (!from || !to) return null;
  const [start, end] = between(from, to, 14);
  const kind = vote.granted || vote.asks ? "granted" : "refused";
  const name = vote.preVote ? "pre-vote" : "vote";
  const isLong = hasRoom && distance(start, end) > 110;
  const sign = vote.asks ? "?" : vote.granted ? "✓" : "✗";
  const tag = placeTag(start, end, isLong ? [vote.asks ? "vote for me?" : `${sign} ${name}`, sign] : [sign], tags);
  tags.push(tag);
  const { words, width } = tag;
  return svg("g", { class: vote.asks ? "request" : "ballot" },
    svg("title", {}, vote.asks ? `${vote.from} asks ${vote.to} for its vote in term ${vote.term}`
      : vote.granted ? `${vote.from} gave its ${name} to ${vote.to} for term ${vote.term}`
      : `${vote.from} refused its ${name} to ${vote.to} for term ${vote.term}: ${vote.reason}`),
    svg("path", {
      class: `vote ${kind}${vote.preVote ? " pre" : ""}`,
      d: pathThrough([start, end]),
      "marker-end": `url(#head-${kind})`,
    }),
    svg("rect", { class: `tag ${kind}`, x: tag.x - width / 2, y: tag.y - 10, width, height: 20, rx: 10 }),
    svg("text", { class: `tag ${kind}`, x: tag.x, y: tag.y + 4.5, "data-word": name }, words),
  );
}

const SIGNS = { leader: "★", down: "✕", paused: "❚❚" };

function node(member, place, moment, lesson) {
  const { x, y, size } = place;
  const { status, role } = member;
  const what = status === "running" ? role || "starting" : status;
  const sign = SIGNS[status] ?? SIGNS[role];
  const silent = status === "running" && role && !member.answers && !member.refusal;
  const words = silent ? "no answer" : what === "pre-candidate" ? "seeks votes" : `${sign ? `${sign} ` : ""}${roleWords(member)}`;
  const glossary = { role: status === "running" && role, term: "Term" };
  const name = member.name.length > 16 ? `${member.name.slice(0, 7)}…${member.name.slice(-8)}` : member.name;
  const below = !member.term ? "" : status === "paused" && role === "leader" ? `led term ${member.term}` : `term ${member.term}`;
  // The size of the letters makes a text fit into the node.
  const text = (kind, line, height, most, room) => svg("text", { class: kind, y: size * height, "data-word": glossary[kind],
    "font-size": Math.min(most, (size * room) / Math.max(1, line.length)).toFixed(1) }, line);
  return svg("g", { class: `node ${what} ${termClass(member.term)}`, transform: `translate(${x} ${y})`, "data-node": member.name },
    name === member.name ? null : svg("title", {}, member.name),
    what === "leader" ? svg("circle", { class: "halo", r: size + 7 }) : null,
    member.votes ? svg("circle", { class: "body", r: size })
      : svg("rect", { class: "body", x: -0.88 * size, y: -0.88 * size, width: 1.76 * size, height: 1.76 * size, rx: 0.5 * size }),
    text("name", name, -0.22, size * 0.44, 2.5),
    text("role", words, 0.16, letterSizes(size).role, 2.8),
    text("term", below, 0.48, letterSizes(size).term, 2.5),
    stands(member) && member.received && draws(lesson, "tally") ? tally(member, moment.quorum, size) : null,
  );
}

// Draws a dot for each vote that a candidate needs, filled if it has the vote. It always has its own.
function tally({ name, received }, quorum, size) {
  const votes = 1 + received.votes.filter((vote) => vote.granted && vote.member !== name).length;
  return svg("g", { class: "tally" },
    svg("title", {}, `has ${votes} of ${quorum} needed`),
    ...Array.from({ length: quorum }, (_, index) => svg("circle", { class: index < votes ? "has" : "",
      cx: (index - (quorum - 1) / 2) * size * 0.22, cy: size * 0.7, r: size * 0.07 })));
}

function description(moment) {
  const each = moment.members.map((member) => {
    const leader = roleWords(member) === "follower" ? ` of ${member.leader}` : "";
    return `${member.name} is ${roleWords(member)}${leader}`;
  });
  const { links, sides } = moment.cuts;
  const cuts = sides.length > 1 ? sides.map((side) => ` ${list(side.members)}: ${sumWords(side)}.`)
    : links.map((names) => ` The link between ${list(names)} is cut.`);
  return `${leaderWords(moment)}; ${quorumWords(moment)}. ${each.join("; ")}.${cuts.join("")}`;
}
