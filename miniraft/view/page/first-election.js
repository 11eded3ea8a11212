// The scenario on how a cluster gets its first leader. See scenarios.js for its form.
//
// A running cluster cannot be made new. But members that are all cut off from each other are where new ones begin:
// nobody leads, and every timer runs.

import { stands } from "./election.js";
import { HEAL, partition } from "./network.js";
import { everybodyFollows, leads } from "./scenarios.js";
import { ELECTION } from "./staging.js";
import { hasToldElection, successionOf } from "./story.js";

/** @import { Action, Known, Listed, Moment, Scenario } from "./types.js" */

/** @type {(known: Known) => Action} */
export const cutAll = ({ all }) => partition(all.map((name) => [name]));

/** @type {(moment: Moment) => boolean} */
export const allAskInVain = ({ members, cuts }) =>
  cuts.sides.length === members.length && members.every((member) => !member.votes || stands(member));

/**
 * Returns the flag with which the present members would form a new cluster.
 * @param {Known} known
 */
function initialCluster({ history }) {
  /** @type {Listed[]} */
  const listed = history.listed(Infinity);
  const peers = listed.flatMap(({ name, peerUrls = [] }) => peerUrls.map((url) => `${name}=${url}`));
  return `--initial-cluster=${peers.join(",")}`;
}

/**
 * A learner may also end the wait in another way, as by stopping the winner. Then its own story is told.
 * @param {Known} known
 */
function whyItWon(known) {
  const { leader, quorum } = known.now;
  const story = successionOf(known);
  if (story?.unlike) return `${leader?.name} stood for election because ${story.because}.`;
  return (
    `When its timer ran out, ${leader?.name} asked the others, and got ${quorum} votes with its own. Its heartbeats ` +
    "now restart their timers, so nobody else asks. Each timer has a random length, so that two members rarely ask " +
    "at the same moment and split the votes."
  );
}

/** @param {Known} known */
function differenceWords({ cluster }) {
  const difference =
    cluster.source === "compose"
      ? "miniraft's Compose file sets --self-heal, which needs no race: the first member by name begins as the only " +
        "voter, elects itself, and then adds the others one at a time."
      : "miniraft takes a shortcut, to start sooner: once a majority is connected, the member with the lowest ID " +
        "among them asks for votes without waiting. It needs the same votes, and if it fails, the timers decide.";
  return `A new cluster of etcd waits for a random timer, as you have just seen. ${difference}`;
}

/** @type {Scenario} */
export const firstElection = {
  title: "The first election",
  needs: 3,
  uses: ["partition"],
  about: "In a new cluster, no member leads. How do equal members agree on one of them?",
  steps: [
    {
      say: "Cut every link, so that nobody leads, as in a new cluster.",
      run: (c) => [cutAll(c)],
      marks: ["follows", "timer", "tally"],
      expect:
        "The leader steps down. The arc around each member is its election timer, which runs out again and again.",
      why: (c) =>
        `Whenever its timer runs out, a member asks the others for their votes. It needs ${c.now.quorum}, and has ` +
        "only its own. New members know whom to ask from a flag that is the same on all of them. For these, it is:",
      quote: initialCluster,
      seen: (moment) => allAskInVain(moment) && "nobody leads, and every member asks in vain",
    },
    {
      say: "Heal the network, and watch the timers race.",
      run: () => [HEAL],
      marks: [...ELECTION, "request"],
      expect: "The member with the shortest arc asks first, and usually wins. Any of them can.",
      why: whyItWon,
      seen: (moment, c) => hasToldElection(moment, c.term, c.history) && everybodyFollows(moment) && leads(moment),
    },
    {
      say: "Compare this with a cluster that is really new.",
      run: () => [],
      expect: "One difference between etcd and miniraft.",
      why: differenceWords,
      seen: () => "only miniraft skips the first wait",
    },
  ],
};
