// The way of a write, as the members' logs show it: who received it, who appended it, who has it, and its answer.

import { html, setText } from "./dom.js";
import { areListed, NEWS_MS } from "./election.js";
import { explained } from "./glossary.js";

/** @import { History } from "./history.js" */
/** @import { Entry, Member, Moment } from "./types.js" */

/**
 * @typedef {object} WritePath
 * @property {Entry} entry
 * @property {string} leader the one that appended it; "" if not known
 * @property {string[]} holders the members that are known to have it, in their logs or in a snapshot
 * @property {"waiting" | "committed" | "answered" | "refused" | "overwritten"} state
 */

const REPORT_LAG_MS = 1000; // a log may show a write so much later than its answer came

/** @type {(member: Member, index: number) => Entry | undefined} */
export const entryAt = ({ log }, index) => log?.entries.find((entry) => entry.index === index);

/**
 * Returns how far an entry has come, or null if it is too old to be at the end of any log.
 * @param {Entry} entry
 * @param {Moment} moment
 * @param {History} history
 * @returns {WritePath | null}
 */
export function wayOf(entry, moment, history) {
  const { index, term, origin } = entry;
  const known = moment.members.filter((member) => entryAt(member, index));
  if (!known.length) return null;
  const logged = known.filter((member) => entryAt(member, index)?.term === term);
  const commits = moment.members.filter(({ log }) => log && log.commit >= index);
  const committed = commits.some((member) => logged.includes(member));
  const holders = moment.members.filter((member) => logged.includes(member) || (committed && commits.includes(member)));
  const answers = logged.some(({ name, log }) => name === origin && log && log.applied >= index);
  const state = answers ? "answered" : committed ? "committed" : logged.length ? "waiting" : "overwritten";
  return {
    entry: { ...entry, value: history.values.of(entry) },
    leader: history.leaders.get(term) ?? "",
    holders: holders.map((member) => member.name),
    state: committed && history.values.isRefused(entry) ? "refused" : state,
  };
}

/**
 * Whether a successful write would be taken for a put that has failed since: one of the page, or any that is typed
 * while puts fail. Such a put may be in no log, and so does not replace it.
 * @type {(way: WritePath, writtenAt: number, moment: Moment, history: History) => boolean}
 */
export function isMisleading({ state }, writtenAt, moment, { requests }) {
  if (state !== "committed" && state !== "answered") return false;
  if (moment.canLose < 0 || moment.alarms.length) return true;
  const since = requests.findLastIndex(({ time }) => time <= writtenAt - REPORT_LAG_MS) + 1;
  const puts = requests.slice(since).filter(({ operation, time }) => operation === "put" && time <= moment.time);
  // An earlier put may time out after a later one has succeeded.
  const sentLast = puts.sort((one, other) => one.time - one.tookMs - (other.time - other.tookMs)).at(-1);
  return Boolean(sentLast) && !sentLast.ok;
}

/**
 * Whether a write still belongs to the present: it is open, or recent, and no member has left since. Without that
 * member, it would seem to have been committed by another majority than it was.
 * @type {(way: WritePath, ageMs: number, moment: Moment, membersThen: {name: string}[]) => boolean}
 */
export function isCurrent({ entry, leader, state }, ageMs, { members }, membersThen) {
  const names = [entry.origin, leader, ...membersThen.map(({ name }) => name)].filter(Boolean);
  return (state === "waiting" || ageMs <= NEWS_MS) && areListed(names, members);
}

/**
 * Returns the four stations of a write, each as its words and whether the write has passed it.
 * @param {WritePath} way
 * @param {Moment} moment
 * @returns {[string, boolean][]}
 */
function stations({ entry, leader, holders, state }, { members, total, quorum }) {
  const voters = members.filter((member) => member.votes && holders.includes(member.name)).length;
  const committed = state !== "waiting" && state !== "overwritten";
  const count = `${voters} of ${total} ${voters === 1 ? "has" : "have"} it`;
  // A member may have failed before it reported the entry, and the voters may have changed since.
  const commitment = voters >= quorum ? `${count}: committed` : "committed";
  const majority = committed ? commitment : `${count}, needs ${quorum}`;
  const answer = state === "answered" ? `${entry.origin} answers` : committed ? "applied" : "no OK";
  return [
    [`${entry.origin || "a member"} receives it`, true],
    [`${leader || "the leader"} appends entry ${entry.index}`, true],
    [state === "overwritten" ? "overwritten" : majority, committed],
    state === "refused" ? ["refused when applied", false] : [answer, committed],
  ];
}

/** The line under the picture that follows the latest write. */
export class WayLine {
  #drawn = "";
  #age = html("small");

  /** @param {HTMLElement} place */
  constructor(place) {
    this.place = place;
  }

  /**
   * @param {WritePath | null} way
   * @param {Moment} moment
   * @param {number} reached the station that the picture shows the write at
   * @param {number} ageMs
   */
  update(way, moment, reached, ageMs) {
    setText(this.#age, `${Math.max(0, Math.floor(ageMs / 1000))}\u00a0s ago`);
    const parts = way ? stations(way, moment) : [];
    const value = way?.entry.value === undefined ? "" : ` = ${way.entry.value}`;
    const title = way ? `${way.entry.operation} ${way.entry.key}${value}` : "";
    const state = JSON.stringify([title, parts, reached]);
    if (state === this.#drawn) return;
    this.#drawn = state;
    const items = parts.map(([words, passed], index) =>
      html("li", { class: index > reached ? "ahead" : passed ? "passed" : "stuck" }, ...explained(words, false)),
    );
    this.place.replaceChildren(...(way ? [html("code", { title }, title), this.#age, html("ol", {}, ...items)] : []));
  }
}
