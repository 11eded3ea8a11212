// The scenarios that need a network which can hold messages. See scenarios.js for their form.

import { allAskInVain, cutAll, firstElection } from "./first-election.js";
import { HEAL } from "./network.js";
import { everybodyFollows, leads } from "./scenarios.js";
import { ELECTION } from "./staging.js";
import { list } from "./words.js";

/** @import { Action, Known, Round, Scenario } from "./types.js" */

/** @type {(on: boolean) => Action} */
const hold = (on) => ({ post: "/hold", body: { on } });

/**
 * Returns whether a member has stood in the next term, and was refused a vote.
 * @param {Known} c
 * @param {string} name
 */
function wasRefused({ history, term }, name) {
  /** @type {{received?: Round}[]} */
  const records = history.tracks.get(name).raft;
  return records.some(
    ({ received }) => received?.term === term + 1 && !received.preVote && received.votes.some((vote) => !vote.granted),
  );
}

/** @type {Scenario} */
export const splitVote = {
  title: "A split vote",
  needs: 3,
  size: 3,
  uses: ["pause", "hold"],
  about: "Two members stand for election at the same moment. Who wins? Slow time down to follow the third step.",
  undo: [hold(false)],
  steps: [
    {
      say: () => "Let the network hold all requests for votes.",
      run: () => [{ write: false }, hold(true)],
      expect: "Nothing changes, because nobody asks for votes yet.",
      why: "Random timers make a tie rare. Holding the requests brings one about.",
      seen: ({ members }) =>
        members.every(({ log }) => log && log.commit === log.last && log.last === members[0].log?.last) &&
        "all logs are equally long, so each member could win",
    },
    {
      say: (c) => `Pause the leader, ${c.leader}.`,
      run: (c) => [{ command: "pause", member: c.leader }],
      marks: ["follows", "timer", "request", "tally"],
      expect: (c) => `${c.others.join(" and ")} both ask for pre-votes, and neither hears of the other.`,
      why: "Their timers run out, as in etcd. A killed leader would not do: miniraft notices that at once.",
      seen: ({ members }, c) =>
        members.every(({ name, role }) => name === c.leader || role === "pre-candidate") && "both are asking",
    },
    {
      say: () => "Let the requests go at the same moment.",
      run: () => [hold(false)],
      marks: [...ELECTION, "request", "refusal"],
      expect: (c) => `Both stand in term ${c.term + 1}, vote for themselves, and refuse each other.`,
      why: "A member has one vote in each term. So a term has at most one leader, and this one has none.",
      seen: (_moment, c) => c.others.every((name) => wasRefused(c, name)) && "one vote each, and two are needed",
    },
    {
      say: () => "Write a key, which needs a leader.",
      // "any" may choose the paused member.
      run: (c) => [{ operation: "put", key: "tie", value: "broken", member: c.others[0] }],
      expect: "OK. One of the two has stood again before the other, and won a later term.",
      why: "Each candidate draws a new random timer, so they are unlikely to meet again.",
      again: true,
      seen: ({ leader }, c) =>
        c.answer?.ok &&
        leader &&
        leader.term > c.term + 1 &&
        !c.events.some(({ step, term }) => step === "elected" && term === c.term + 1) &&
        `nobody led in term ${c.term + 1}; ${leader.name} leads in term ${leader.term}`,
    },
  ],
};

/**
 * Returns the first election since the step was run, with the members that stood in it; or null before there is one.
 * @param {Known} c
 */
function electionAfterRelease({ history, all, doneAt }) {
  /** @type {{member: string, time: number, role: string, term: number}[]} */
  const records = all.flatMap((name) => history.tracks.get(name).raft);
  const stood = records.filter(({ time, role }) => time >= doneAt && role === "candidate");
  if (!stood.length) return null;
  const term = Math.min(...stood.map((record) => record.term));
  const candidates = [...new Set(stood.filter((record) => record.term === term).map(({ member }) => member))];
  return { term, candidates, winner: history.leaders.get(term) };
}

/**
 * Says that the votes were split, once no candidate can reach a majority.
 * @param {Known} c
 */
function tieWords(c) {
  const election = electionAfterRelease(c);
  if (!election) return false;
  const { term, candidates, winner } = election;
  if (winner) return false;
  const mostVotes = 1 + c.now.total - candidates.length;
  const isLost = mostVotes < c.now.quorum || c.now.term > term;
  return isLost && `${list(candidates)} each voted for itself in term ${term}, and nobody has ${c.now.quorum} votes`;
}

/**
 * A message that the user drops or delays can give one member a head start.
 * @param {Known} c
 */
function unlessTied(c) {
  const winner = electionAfterRelease(c)?.winner;
  return winner && `${winner} was faster than the others, so the votes were not split.`;
}

/** @type {Scenario} */
export const firstElectionWithTie = {
  ...firstElection,
  about: `${firstElection.about} Slow time down to follow the votes.`,
  undo: [hold(false)],
  steps: [
    ...firstElection.steps,
    {
      say: () => "Now provoke a split vote. Cut every link again, and let the network hold all requests for votes.",
      run: (c) => [{ write: false }, hold(true), cutAll(c)],
      marks: ["follows", "timer", "request", "tally"],
      expect: "Nobody leads, and each member's requests wait in the network.",
      why: "Random timers make a tie rare. If all requests arrive together, it is as if all timers were equal.",
      seen: (moment) => allAskInVain(moment) && "every member is asking",
    },
    {
      say: () => "Choose “20 × slower” below the picture. Then heal the network, and let all requests go at once.",
      run: () => [HEAL, hold(false)],
      marks: [...ELECTION, "request", "refusal"],
      expect: "All members stand in the same term, vote for themselves, and refuse each other.",
      why: "This is a split vote. A member has one vote in each term, so a term in which all stand has no leader.",
      missed: unlessTied,
      seen: (_moment, c) => tieWords(c),
    },
    {
      say: () => "Watch the new timers: the member with the shortest arc asks alone. Then go back to “real time”.",
      run: () => [],
      marks: [...ELECTION, "request"],
      expect: "The tie is over, and one member leads in a later term.",
      why: "Each candidate draws a new random timer. With equal timers, they would split the votes again and again.",
      seen: (moment) => everybodyFollows(moment) && leads(moment),
    },
  ],
};
