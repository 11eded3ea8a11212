// An election takes milliseconds. This shows one in slow motion, from the records of the members.

import { stands } from "./election.js";
import { storyOf } from "./story.js";
import { list } from "./words.js";

/** @import { History } from "./history.js" */
/** @import { Lesson } from "./lesson.js" */
/** @import { Member, Moment } from "./types.js" */

const SLOWNESS = 3;
const CANDIDATE_SHOWN_MS = 2500;
const LONGEST_MS = 20_000; // without a winner; then the picture returns to the present

export class SlowElection {
  /** @type {{time: number, at: number} | null} when the leader failed, and when the page began to show that */
  #begun = null;
  #hasAnyStood = false;
  #candidateAt = Infinity;
  /** @type {Pick<Lesson, "stations"> | null} */
  #final = null;

  /**
   * @param {Moment} before the leader fails
   * @param {History} history
   */
  constructor(before, history) {
    this.old = before.leader?.name ?? "";
    this.term = before.term;
    this.history = history;
  }

  /**
   * Returns the time to show, none once it is over, and the stations that the election has passed by then.
   * @type {(present: Moment, now: number) => Pick<Lesson, "time" | "stations">}
   */
  shown({ leader, canLose }, now) {
    if (this.#final) return this.#final;
    const { tracks } = this.history;
    const process = tracks.get(this.old)?.process.at(-1);
    if (process?.state !== "running") this.#begun ??= { time: process?.time ?? now, at: performance.now() };
    if (!this.#begun) return {};
    const winner = leader && leader.term > this.term ? leader : null;
    const stood = winner && this.#candidacy(winner);
    if (!stood && (canLose < 0 || now - this.#begun.time > LONGEST_MS)) {
      this.#final = {};
      return this.#final;
    }
    const time = Math.min(now, this.#begun.time + (performance.now() - this.#begun.at) / SLOWNESS);
    this.#hasAnyStood ||= this.history.at(Math.min(time, stood ?? time)).members.some(stands);
    if (!winner || !stood || time < stood) return { time, stations: this.#stations(null, false) };
    this.#candidateAt = Math.min(this.#candidateAt, performance.now());
    const isOver = performance.now() - this.#candidateAt >= CANDIDATE_SHOWN_MS;
    if (isOver) this.#final = { stations: this.#stations(winner, true) };
    return this.#final ?? { time: stood, stations: this.#stations(winner, false) };
  }

  /** @type {(winner: Member) => number | undefined} */
  #candidacy({ name, term }) {
    /** @type {{time: number, role: string, term: number}[]} */
    const records = this.history.tracks.get(name)?.raft ?? [];
    return records.find((record) => record.role === "candidate" && record.term === term)?.time;
  }

  /** @type {(winner: Member | null, hasWon: boolean) => [string, boolean][]} */
  #stations(winner, hasWon) {
    const { name, received } = winner ?? {};
    const voters = received?.votes.filter(({ granted, member }) => granted && member !== name) ?? [];
    const story = winner && storyOf(winner, this.history.longestTimerMs, this.old);
    const [failed, noticed] = story?.stations ?? [`${this.old} falls silent`, "a follower notices"];
    const votes = `${list(voters.map(({ member }) => member))} ${voters.length > 1 ? "vote" : "votes"} for ${name}`;
    const hasStood = this.#hasAnyStood || Boolean(winner);
    return [
      [failed, true],
      [noticed, hasStood],
      [`${name ?? "it"} asks for votes`, hasStood],
      [hasWon ? votes : "it gets a vote", hasWon],
    ];
  }
}
