// The scenario that needs a network which can hold messages. See scenarios.js for its form.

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
      expect: (c) => `${c.others.join(" and ")} both ask for pre-votes, and neither hears of the other.`,
      why: "Their timers run out, as in etcd. A killed leader would not do: miniraft notices that at once.",
      seen: ({ members }, c) =>
        members.every(({ name, role }) => name === c.leader || role === "pre-candidate") && "both are asking",
    },
    {
      say: () => "Let the requests go at the same moment.",
      run: () => [hold(false)],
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
