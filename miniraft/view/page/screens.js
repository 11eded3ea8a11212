// The screens of the introduction, as data. Each has one idea and one action, and says what the members then did.

import { logsAgree } from "./majorities.js";
import { HEAL, partition } from "./network.js";
import { repairs } from "./preparation.js";
import { put } from "./scenarios.js";
import { list } from "./words.js";

/** @import { Action, Moment } from "./types.js" */

/**
 * @typedef {object} Screen
 * @property {string} title
 * @property {string} idea
 * @property {{size: number, down: 0 | 1}} [begins] the cluster that it needs; without, any will do
 * @property {string[]} [uses] what the source must be able to do, beyond `USES`
 * @property {boolean} [isEarly] it comes before elections, so the picture leaves them out
 * @property {string} [shows] the panel to open
 * @property {(string | number)[][]} [table]
 * @property {(now: Moment) => string} label of the button
 * @property {(now: Moment) => Action[]} run
 * @property {(now: Moment, before: Moment) => string | false | null | undefined} seen
 */

export const USES = ["kill", "restart", "partition", "key"];

/** @type {(member: string) => Action} */
export const kill = (member) => ({ command: "kill", member });
/** @type {(moment: Moment) => string[]} */
export const running = ({ members }) => members.filter(({ status }) => status === "running").map(({ name }) => name);
/** @type {(moment: Moment) => string[]} */
export const down = ({ members }) => members.filter(({ status }) => status !== "running").map(({ name }) => name);
/** @type {(moment: Moment) => string} */
const leaderOf = (moment) => moment.leader?.name ?? running(moment)[0];
/** @type {(moment: Moment) => string[]} */
export const followers = (moment) => running(moment).filter((name) => name !== leaderOf(moment));

/**
 * Returns the index of a key's latest entry once every running member has applied it, else 0.
 * @type {(moment: Moment, before: Moment, key: string) => number}
 */
function storedAt({ members }, before, key) {
  const indexes = members
    .filter(({ status }) => status === "running")
    .map(({ log }) => log?.entries.findLast((entry) => entry.key === key && entry.index <= log.applied)?.index ?? 0);
  return indexes.every((index) => index === indexes[0] && index > (before.leader?.log?.commit ?? 0)) ? indexes[0] : 0;
}

/** @type {Screen[]} */
export const SCREENS = [
  {
    title: "Why three copies?",
    idea:
      "etcd stores small but vital data, such as all that Kubernetes knows. Any machine can fail, so etcd runs on " +
      "several. Each circle is one member, with its own copy of the data.",
    begins: { size: 3, down: 0 },
    isEarly: true,
    label: () => "Store city = Oslo",
    run: () => [put("city", "Oslo")],
    seen: (now, before) =>
      storedAt(now, before, "city") > 0 &&
      `You wrote it once, and ${list(running(now))} each have it on disk. This copying is called replication.`,
  },
  {
    title: "One leader, one order",
    idea:
      "Copies stay alike only if all make the same changes in the same order. So the leader ★ numbers every write, " +
      "and the others follow. Each keeps the numbered list: its log.",
    begins: { size: 3, down: 0 },
    isEarly: true,
    shows: "logs",
    label: (now) => `Send a write to ${followers(now)[0]}, a follower`,
    run: (now) => [put("drink", "tea", followers(now)[0])],
    seen: (now, before) =>
      storedAt(now, before, "drink") > 0 &&
      `${followers(before)[0]} passed it on to the leader, ${leaderOf(before)}. ` +
        `It is now entry ${storedAt(now, before, "drink")} in all three logs.`,
  },
  {
    title: "The leader fails",
    idea:
      "The leader keeps sending heartbeats, to show that it is alive. When it falls silent, a follower asks the " +
      "others to vote for it. This election needs no person's help.",
    begins: { size: 3, down: 0 },
    label: (now) => `Kill the leader, ${leaderOf(now)}`,
    run: (now) => [kill(leaderOf(now))],
    seen: ({ leader }, before) =>
      leader &&
      leader.term > before.term &&
      `${leader.name} won the election and leads now. Each election begins a new term, which has its own colour ` +
        `here. This is term ${leader.term}.`,
  },
  {
    title: "A majority is enough",
    idea:
      "The leader does not wait for everyone. A write is committed, which means final, once a majority has it: " +
      "more than half of all members. Of three, that is two.",
    begins: { size: 3, down: 1 },
    shows: "logs",
    label: (now) => `Write while ${list(down(now))} is down`,
    run: () => [put("pet", "cat")],
    seen: (now, before) =>
      storedAt(now, before, "pet") > 0 &&
      `It worked: ${list(running(now))} have it, 2 of 3. Only the log of ${list(down(before))} lacks it.`,
  },
  {
    title: "One failure too many",
    idea:
      "An election needs a majority too. Members that are down still count, so the majority of three stays two. " +
      "That number is called the quorum.",
    begins: { size: 3, down: 1 },
    label: (now) => `Kill ${leaderOf(now)} as well`,
    run: (now) => [kill(leaderOf(now))],
    seen: (now) =>
      running(now).length === 1 &&
      !now.leader &&
      `${running(now)[0]} has only its own vote, and needs two. Without a leader, the cluster accepts no writes. ` +
        "Three members can lose one, but not two.",
  },
  {
    title: "Coming back",
    idea: "A member that starts again reads its log from its disk. The leader sends it whatever it has missed.",
    shows: "logs",
    label: (now) => `Start ${list(down(now)) || "all members"} again`,
    run: repairs,
    seen: (now) =>
      logsAgree(now) && `${leaderOf(now)} leads, and all logs are the same again. No committed write was lost.`,
  },
  {
    title: "Why not go on alone?",
    idea:
      "A silent member may be dead, or only behind a broken network: a partition. The others cannot tell which. " +
      "If both sides went on writing, their copies would disagree.",
    begins: { size: 3, down: 0 },
    label: (now) => `Cut off the leader, ${leaderOf(now)}`,
    run: (now) => [partition([[leaderOf(now)], followers(now)])],
    seen: (now, before) =>
      now.leader &&
      !now.members.some(({ name, role }) => name === leaderOf(before) && role === "leader") &&
      `${leaderOf(before)} has stepped down, and ${list(followers(before))} have elected ${now.leader.name}. ` +
        "Only one side can have more than half, so only one side goes on.",
  },
  {
    title: "One cluster again",
    idea: "The side without a majority has committed nothing, so there is nothing to merge. It only has to catch up.",
    label: () => "Heal the network",
    run: (now) => (now.cuts.links.length ? repairs(now) : [HEAL, ...repairs(now)]),
    seen: (now) => logsAgree(now) && `All follow ${leaderOf(now)}, and all logs are the same.`,
  },
  {
    title: "Would four be safer?",
    idea: "Three members can lose one. A fourth means one more copy. But what is more than half of four?",
    begins: { size: 3, down: 0 },
    uses: ["add", "remove"],
    label: () => "Add a fourth member",
    run: () => [{ command: "add", member: "" }],
    seen: (now) =>
      now.total === 4 &&
      logsAgree(now) &&
      "The new member got all keys at once, as a snapshot: the grey cells. The majority has grown too, " +
        `from 2 of 3 to ${now.quorum} of 4. The top of the page still says: can lose ${now.canLose}.`,
  },
  {
    title: "Two of four fail",
    idea: "A cluster of three stopped when two members failed. Guess first: does a cluster of four go on?",
    begins: { size: 4, down: 0 },
    uses: ["add", "remove"],
    label: (now) => `Kill ${list([followers(now)[0], leaderOf(now)].sort())}`,
    run: (now) => [followers(now)[0], leaderOf(now)].map(kill),
    seen: (now) =>
      running(now).length === 2 &&
      !now.leader &&
      `No. ${list(running(now))} are only half, so they cannot elect a leader. If half were enough, ` +
        "a partition could leave two halves that both go on.",
  },
  {
    title: "Four are no safer than three",
    idea:
      "A fourth member raises the majority from 2 to 3, so the cluster still survives only one failure. " +
      "It takes five to survive two. That is why clusters have three or five members.",
    table: [
      ["members", "majority", "can lose"],
      [3, 2, 1],
      [4, 3, 1],
      [5, 3, 2],
    ],
    label: () => "Go back to three members",
    run: (now) => (now.total === 4 ? [...repairs(now), { command: "remove", member: now.members[3].name }] : []),
    seen: (now) =>
      now.total !== 4 && "The rules that you have seen are called Raft. The scenarios that follow go further.",
  },
];
