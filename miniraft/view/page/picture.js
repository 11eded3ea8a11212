// Draws the members as nodes, with arrows for followers and for the votes of the last election.

import { clock, leaderWords, quorumWords, roleWords, termClass } from "./words.js";
import { setDrawing, setText, svg } from "./dom.js";

const WIDTH = 520;
const LINE = 15; // height of a line of text beside a node
const OLD_MS = 15_000; // votes older than this are dimmed

export class Picture {
  constructor(drawing, words, caption) {
    this.drawing = drawing;
    this.words = words;
    this.caption = caption;
  }

  update(moment, event, now) {
    const box = this.drawing.getBoundingClientRect();
    const { height, places } = layOut(moment.members, (WIDTH * box.height) / (box.width || 1));
    this.drawing.setAttribute("viewBox", `0 0 ${WIDTH} ${height}`);
    const follows = moment.members.filter((member) => member.leader && member.leader !== member.name);
    setDrawing(
      this.drawing,
      arrowHeads(),
      ...follows.filter((member) => places.has(member.leader)).map((member) => followArrow(member, places)),
      ...votesOf(moment).map((vote) => voteArrow(vote, places, now)),
      ...moment.members.map((member) => node(member, places.get(member.name), moment.total)),
    );
    setText(this.words, description(moment));
    setText(this.caption, event ? `${clock(event.time)}  ${event.member}  ${eventWords(event)}` : "");
  }
}

export function eventWords(event) {
  if (event.kind === "event") return event.text;
  const request = event.operation === "put" ? `put ${event.key} ${event.value}` : `get ${event.key}`;
  const how = event.serializable ? ", serializable" : "";
  return `${request}${how}: ${event.ok ? event.text : `refused: ${event.text}`} (${event.tookMs} ms)`;
}

// Places the members on a ring, the first one at the top. If `room` is more than the drawing's height, the ring is
// stretched.
function layOut(members, room) {
  const count = members.length;
  const few = count <= 3;
  const height = few ? 350 : 480;
  const size = few ? 50 : count <= 5 ? 46 : 40;
  const [wide, high] = count === 1 ? [0, 0] : few ? [152, 113] : [196, 172];
  const middle = height / 2 + (count === 3 ? 10 : few ? -6 : -11);
  const more = count === 1 ? 0 : Math.max(0, room - height) / 2;
  const places = new Map(
    members.map((member, index) => {
      const angle = (2 * Math.PI * index) / count - Math.PI / 2;
      const [x, y] = [WIDTH / 2 + wide * Math.cos(angle), middle + (high + more) * Math.sin(angle)];
      return [member.name, { x, y, size, isAbove: y < middle - 1, isCentred: Math.abs(x - WIDTH / 2) < 1 }];
    }),
  );
  return { height, places };
}

function arrowHeads() {
  const head = (name) =>
    svg("marker", { id: `head-${name}`, class: name, viewBox: "0 0 10 10", refX: 9, refY: 5,
      markerWidth: 7, markerHeight: 7, orient: "auto-start-reverse" }, svg("path", { d: "M0 0 10 5 0 10z" }));
  return svg("defs", {}, head("tip"), head("granted"), head("refused"));
}

// Returns a line between the edges of two nodes, shifted sideways by `aside`. `tag` is the place for its label.
function between(from, to, aside) {
  const length = Math.hypot(to.x - from.x, to.y - from.y) || 1;
  const along = { x: (to.x - from.x) / length, y: (to.y - from.y) / length };
  const side = { x: -along.y * aside, y: along.x * aside };
  const gap = 6;
  const start = { x: from.x + along.x * (from.size + gap) + side.x, y: from.y + along.y * (from.size + gap) + side.y };
  const end = { x: to.x - along.x * (to.size + gap) + side.x, y: to.y - along.y * (to.size + gap) + side.y };
  return { start, end, tag: { x: 0.58 * start.x + 0.42 * end.x, y: 0.58 * start.y + 0.42 * end.y } };
}

function followArrow(member, places) {
  const { start, end } = between(places.get(member.name), places.get(member.leader), -7);
  const frozen = member.status !== "running";
  return svg("path", {
    class: `follows${frozen ? " frozen" : ""}`,
    d: `M${start.x} ${start.y}L${end.x} ${end.y}`,
    "marker-end": "url(#head-tip)",
  });
}

// Returns the votes of the latest round: [{from, to, granted, preVote, reason, time}].
function votesOf(moment) {
  const rounds = [];
  for (const { name, votedAt, cast, received } of moment.members) {
    for (const vote of cast?.votes ?? []) rounds.push({ ...vote, ...roundOf(cast, votedAt), from: name, to: vote.member });
    for (const vote of received?.votes ?? []) rounds.push({ ...vote, ...roundOf(received, votedAt), from: vote.member, to: name });
  }
  const known = moment.leader ? rounds.filter((vote) => vote.term <= moment.leader.term) : rounds;
  const newest = Math.max(0, ...known.map((vote) => vote.order));
  const drawn = new Map();
  for (const vote of known) {
    if (vote.order === newest && vote.from !== vote.to) drawn.set(`${vote.from} ${vote.to}`, vote);
  }
  return [...drawn.values()];
}

function roundOf({ term, preVote }, time) {
  return { term, preVote, time, order: term * 2 + (preVote ? 0 : 1) };
}

function voteArrow(vote, places, now) {
  const from = places.get(vote.from);
  const to = places.get(vote.to);
  if (!from || !to) return null;
  const { start, end, tag } = between(from, to, 12);
  const kind = vote.granted ? "granted" : "refused";
  const words = `${vote.granted ? "✓" : "✗"} ${vote.preVote ? "pre-vote" : "vote"}`;
  const width = words.length * 7.4 + 12;
  return svg("g", { class: `ballot${now - vote.time > OLD_MS ? " old" : ""}` },
    svg("title", {}, vote.granted ? `${vote.from} voted for ${vote.to} in term ${vote.term}`
      : `${vote.from} refused to vote for ${vote.to} in term ${vote.term}: ${vote.reason}`),
    svg("path", {
      class: `vote ${kind}${vote.preVote ? " pre" : ""}`,
      d: `M${start.x} ${start.y}L${end.x} ${end.y}`,
      "marker-end": `url(#head-${kind})`,
    }),
    svg("rect", { class: `tag ${kind}`, x: tag.x - width / 2, y: tag.y - 10, width, height: 20, rx: 10 }),
    svg("text", { class: `tag ${kind}`, x: tag.x, y: tag.y + 4.5 }, words),
  );
}

const SIGNS = { leader: "★", down: "✕", paused: "❚❚" };

function node(member, place, total) {
  const { x, y, size } = place;
  const { status, role } = member;
  const what = status === "running" ? role || "starting" : status;
  const sign = SIGNS[status] ?? SIGNS[role];
  const words = `${sign ? `${sign} ` : ""}${roleWords(member)}`;
  const letter = Math.min(size * 0.26, (size * 2.7) / words.length); // so that the text fits into the node
  return svg("g", { class: `node ${what} ${termClass(member.term)}`, transform: `translate(${x} ${y})` },
    what === "leader" ? svg("circle", { class: "halo", r: size + 6 }) : null,
    what === "learner" ? svg("rect", { class: "body", x: -size, y: -size, width: 2 * size, height: 2 * size, rx: 10 })
      : svg("circle", { class: "body", r: size }),
    svg("text", { class: "name", y: -size * 0.28, "font-size": size * 0.42 }, member.name),
    svg("text", { class: "role", y: size * 0.12, "font-size": letter }, words),
    svg("text", { class: "term", y: size * 0.48, "font-size": size * 0.25 }, member.term ? `term ${member.term}` : ""),
    ...beside(place, besides(member, total)),
  );
}

// Places lines of text on the outer side of the node, where there are no arrows.
function beside({ x, size, isAbove, isCentred }, lines) {
  const isRight = x > WIDTH / 2;
  const out = Math.min(size + 26, (isRight ? WIDTH - x : x) - 4);
  const [name, from, first] = isCentred ? ["beside starts", size + 10, isAbove ? -0.8 * size : 0.6 * size]
    : [`beside ${isRight ? "ends" : "starts"}`, isRight ? out : -out,
      isAbove ? -size - 13 - LINE * (lines.length - 1) : size + 19];
  return lines.map((line, index) => svg("text", { class: name, x: from, y: first + LINE * index, "font-size": 12 }, line));
}

function besides(member, total) {
  const { status, role, received } = member;
  if (status === "down") return [];
  if (status === "paused") return role ? ["frozen as", role] : [];
  if (role === "candidate" || role === "pre-candidate") {
    const votes = received.votes.filter((vote) => vote.granted).length;
    return received.needed ? [`has ${votes} of`, `${received.needed} needed`] : [];
  }
  // Not the number of votes received: the leader stops counting at a quorum, while arrows also show later votes.
  if (role === "leader" && total > 1 && received?.term === member.term) {
    return [`needed ${received.needed} of`, `${total} votes,`, "own included"];
  }
  return member.answers ? [] : ["no answer"];
}

function description(moment) {
  const each = moment.members.map((member) => {
    const leader = roleWords(member) === "follower" ? ` of ${member.leader}` : "";
    return `${member.name} is ${roleWords(member)}${leader}`;
  });
  return `${leaderWords(moment)}; ${quorumWords(moment)}. ${each.join("; ")}.`;
}
