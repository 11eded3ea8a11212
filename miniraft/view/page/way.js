// The way of a write, as the members' logs show it: who received it, who appended it, who has it, and its answer.

import { html } from "./dom.js";
import { areListed, NEWS_MS } from "./election.js";
import { explained } from "./glossary.js";

/** @import { History } from "./history.js" */
/** @import { Entry, Member, Moment } from "./types.js" */

/**
 * @typedef {object} WritePath
 * @property {Entry} entry
 * @property {string} leader the one that appended it; "" if not known
 * @property {string[]} holders the members that have it in their logs
 * @property {"waiting" | "committed" | "answered" | "overwritten"} state
 */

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
  const holders = known.filter((member) => entryAt(member, index)?.term === term);
  const commits = known.filter(({ log }) => log && log.commit >= index);
  const answers = holders.some(({ name, log }) => name === origin && log && log.applied >= index);
  const committed = commits.some((member) => holders.includes(member));
  return {
    entry,
    leader: history.leaders.get(term) ?? "",
    holders: holders.map((member) => member.name),
    state: answers ? "answered" : committed ? "committed" : holders.length ? "waiting" : "overwritten",
  };
}

/**
 * Whether a write still belongs to the present: it is open, or recent, and all that it names are members.
 * @type {(way: WritePath, ageMs: number, moment: Moment) => boolean}
 */
export const isCurrent = ({ entry, leader, state }, ageMs, { members }) =>
  (state === "waiting" || ageMs <= NEWS_MS) && areListed([entry.origin, leader].filter(Boolean), members);

/**
 * Returns the four stations of a write, each as its words and whether the write has passed it.
 * @param {WritePath} way
 * @param {Moment} moment
 * @returns {[string, boolean][]}
 */
function stations({ entry, leader, holders, state }, { members, total, quorum }) {
  const voters = members.filter((member) => member.votes && holders.includes(member.name)).length;
  const committed = state === "committed" || state === "answered";
  const count = `${voters} of ${total} ${voters === 1 ? "has" : "have"} it`;
  const majority = committed ? `${count}: committed` : `${count}, needs ${quorum}`;
  const answer = state === "answered" ? `${entry.origin} answers` : committed ? "applied" : "no OK";
  return [
    [`${entry.origin || "a member"} receives it`, true],
    [`${leader || "the leader"} appends entry ${entry.index}`, true],
    [state === "overwritten" ? "overwritten" : majority, committed],
    [answer, committed],
  ];
}

/** The line under the picture that follows the latest write. */
export class WayLine {
  #drawn = "";

  /** @param {HTMLElement} place */
  constructor(place) {
    this.place = place;
  }

  /**
   * @param {WritePath | null} way
   * @param {Moment} moment
   * @param {number} reached the station that the picture shows the write at
   */
  update(way, moment, reached) {
    const parts = way ? stations(way, moment) : [];
    const title = way ? `${way.entry.operation} ${way.entry.key}` : "";
    const state = JSON.stringify([title, parts, reached]);
    if (state === this.#drawn) return;
    this.#drawn = state;
    const items = parts.map(([words, passed], index) =>
      html("li", { class: index > reached ? "ahead" : passed ? "passed" : "stuck" }, ...explained(words, false)),
    );
    this.place.replaceChildren(...(way ? [html("code", { title }, title), html("ol", {}, ...items)] : []));
  }
}
