// What a step of a lesson wants of the picture, and the parts around the picture that only lessons have.

import { byId, html, setChildren } from "./dom.js";

/** @import { Card } from "./copies.js" */
/** @import { Action, Answer, Member, Moment } from "./types.js" */

/** @typedef {{action: Action, answer?: Answer}} Write */

/**
 * @typedef {object} Lesson
 * @property {string[]} marks all that the picture draws besides the members, and all that its legend may have: the
 *   legend's `data-mark`s, and "way", "index", "seats" and "term start", which have their own words
 * @property {number} since nothing earlier is shown
 * @property {number} timelineSince the same for the timeline
 * @property {Card[]} cards
 * @property {number} cardRows the most that a card has in this lesson; there is always room for so many
 * @property {number} panelRows the same for the members in a panel below the picture
 * @property {Write[]} writes
 * @property {boolean} isOfModule the module's own panel takes the place of the picture
 * @property {number[]} [sizes] of the clusters to compare, in place of the members
 * @property {number} [time] to show instead of the present, in slow motion
 * @property {[string, boolean][]} [stations] of an election, each with whether it has been passed
 */

/** @type {(lesson: Lesson | null, mark: string) => boolean} */
export const draws = (lesson, mark) => !lesson || lesson.marks.includes(mark);

/** @type {(lesson: Lesson | null, moment: Moment) => void} */
export function drawLesson(lesson, moment) {
  document.body.classList.toggle("taught", Boolean(lesson));
  document.body.classList.toggle("of-module", Boolean(lesson?.isOfModule));
  byId("stage")?.style.setProperty("--panel-rows", String(lesson?.panelRows ?? 0));
  setChildren(byId("majority"), lesson?.marks.includes("seats") ? [seats(moment)] : []);
  const sizes = lesson?.sizes?.map((size) => sizeRow(size, moment));
  setChildren(byId("sizes"), sizes ?? []);
  const writes = lesson?.marks.includes("way") ? [] : (lesson?.writes ?? []);
  setChildren(byId("told"), [...writes.map(writeLine), ...(lesson?.stations ? [electionLine(lesson)] : [])]);
}

/**
 * The members that answer fill the seats of the majority first.
 * @param {Moment} moment
 */
function seats({ members, quorum, canLose }) {
  const voters = members.filter(({ votes }) => votes);
  /** @param {Member} member */
  const isUp = ({ answers, heard, refusal }) => answers || heard || refusal;
  const all = [
    ...voters.filter(isUp).map(({ name }) => html("b", {}, name)),
    ...voters.filter((voter) => !isUp(voter)).map(({ name }) => html("b", { class: "failed" }, `✕ ${name}`)),
  ];
  const words = canLose < 0 ? `needs ${quorum}, has only ${quorum + canLose}` : `a majority needs ${quorum}`;
  const needed = html("p", {}, ...all.slice(0, quorum));
  return html(
    "section",
    { class: "seats" },
    html("div", { class: canLose < 0 ? "needed lacks" : "needed" }, words, needed),
    html("div", {}, canLose > 0 ? `${canLose} spare` : "no spare", html("p", {}, ...all.slice(quorum))),
  );
}

/**
 * Returns a row for a cluster of this size: the members that a majority needs, and those that it can lose.
 * @type {(size: number, moment: Moment) => HTMLElement}
 */
function sizeRow(size, { members }) {
  const majority = Math.floor(size / 2) + 1;
  const isShown = size === members.length;
  const all = Array.from({ length: size }, (_, at) => html("i", {}, isShown ? members[at].name : ""));
  return html(
    "section",
    { class: isShown && "present" },
    html("p", {}, html("b", {}, `${size} members`), " ", isShown && html("small", {}, "your cluster")),
    html("div", { class: "needed" }, html("p", {}, ...all.slice(0, majority)), `a majority needs ${majority}`),
    html("div", { class: "spare" }, html("p", {}, ...all.slice(majority)), `can lose ${size - majority}`),
  );
}

/** @param {Write} write */
function writeLine({ action: { key, value, member }, answer }) {
  const reason = (answer?.text ?? answer?.message ?? "").replace("etcdserver: ", "");
  const words = !answer ? "…" : answer.ok ? "✓ OK" : `✗ ${reason}`;
  const result = html("b", { class: answer && (answer.ok ? "good" : "bad") }, words);
  return html("p", {}, html("code", {}, `put ${key} = ${value}`), ` sent to ${member}: `, result);
}

/** @param {Lesson} lesson */
function electionLine({ stations = [], time }) {
  const items = stations.map(([words, isPassed]) => html("li", { class: isPassed && "passed" }, words));
  const title = html("code", { class: time ? "warn" : "" }, time ? "slow motion" : "the election");
  return html("div", { class: "way" }, title, html("ol", {}, ...items));
}
