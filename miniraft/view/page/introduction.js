// The introduction, as data. Each step has one idea and one action, and says what the members then did.

import { logsAgree } from "./majorities.js";
import { HEAL, partition } from "./network.js";
import { COMPOSE_SIZES, isPossible, isResizable, repairs } from "./preparation.js";
import { kill, pause, put } from "./scenarios.js";
import { hasToldElection, successionOf } from "./story.js";
import { list } from "./words.js";

/** @import { Copies } from "./copies.js" */
/** @import { Action, Cluster, Moment, Scenario, Step } from "./types.js" */

export const INTRODUCTION = "Introduction from zero";
const USES = ["kill", "restart", "pause", "resume", "partition", "key"];

/** @type {(moment: Moment) => string[]} */
const running = ({ members }) => members.filter(({ status }) => status === "running").map(({ name }) => name);
/** @type {(moment: Moment) => string[]} */
const down = ({ members }) => members.filter(({ status }) => status !== "running").map(({ name }) => name);
/** @type {(moment: Moment) => string} */
const leaderOf = (moment) => moment.leader?.name ?? running(moment)[0];
/** @type {(moment: Moment) => string[]} */
const followers = (moment) => running(moment).filter((name) => name !== leaderOf(moment));

/**
 * Returns two members to fail. Any two teach the same, so those that the user has already failed come first.
 * @type {(before: Moment, now?: Moment) => string[]}
 */
const twoToFail = (before, now = before) =>
  [...new Set([...down(now), followers(before)[0], leaderOf(before)])].slice(0, 2);

/** @type {Record<string, string[]>} */
const VALUES = { city: ["Oslo", "Lima", "Rome", "Kyiv"], drink: ["tea", "milk", "juice"] };
const KEYS = Object.keys(VALUES);
const COPIES = ["copy", "changed"];

/**
 * Returns a value that the key does not have now, so that the write is seen, also on a second visit.
 * @type {(copies: Copies, key: string, skip?: number) => string}
 */
function fresh(copies, key, skip = 0) {
  const values = VALUES[key];
  return values[(values.indexOf(copies.newest(key)?.value ?? "") + 1 + skip) % values.length];
}

/** @type {(key: string, value: string, member: string) => Action} */
const hopelessPut = (key, value, member) => ({ ...put(key, value, member), needsLeader: true });

/** @type {(copies: Copies, names: string[], write: Action) => boolean} */
const have = (copies, names, { key = "", value }) => names.every((name) => copies.of(name, key)?.value === value);

/** @type {(copies: Copies, now: Moment) => boolean} */
const areAlike = (copies, now) =>
  Boolean(logsAgree(now)) &&
  KEYS.every((key) => now.members.every(({ name }) => copies.of(name, key)?.revision === copies.newest(key)?.revision));

/**
 * Whether these members have noticed that they have no leader.
 * @type {(moment: Moment, names: string[]) => boolean}
 */
const areLeaderless = ({ members }, names) => members.every(({ name, leader }) => !names.includes(name) || !leader);

/** @type {(count: number) => Step["writes"]} */
const putWithOnly =
  (count) =>
  ({ now, copies }) =>
    running(now).length === count &&
    areLeaderless(now, running(now)) && [hopelessPut("city", fresh(copies, "city"), running(now)[0])];

/**
 * Under Compose, one line leads to the size, and the user has to type it.
 * @type {(action: Action, size: number, cluster: Cluster) => Action}
 */
const resizing = (action, size, { source }) =>
  source === "compose" ? { ...action, line: COMPOSE_SIZES[size] } : action;

/** @type {Step[]} */
export const STEPS = [
  {
    say: "Why three copies?",
    idea:
      "etcd stores small but vital data, such as all that Kubernetes knows. Any machine can fail, so etcd runs on " +
      "several. Each circle is one member, with its own copy of the data.",
    begins: { size: 3, down: 0 },
    marks: [...COPIES, "link", "entry"],
    keys: ["city"],
    label: ({ copies }) => `Store city = ${fresh(copies, "city")}`,
    writes: ({ now, copies }) => [put("city", fresh(copies, "city"), leaderOf(now))],
    seen: (now, { copies, writes: [write] }) =>
      have(copies, running(now), write) &&
      `You wrote it once, and ${list(running(now))} each have it on disk. This copying is called replication.`,
  },
  {
    say: "One leader, one order",
    idea:
      "Copies stay alike only if all make the same changes in the same order. So the leader ★ numbers every write, " +
      "and the others follow. Each keeps the numbered list: its log.",
    begins: { size: 3, down: 0 },
    marks: [...COPIES, "follows", "entry", "way", "index"],
    keys: KEYS,
    shows: "logs",
    label: ({ now, copies }) => `Send drink = ${fresh(copies, "drink")} to ${followers(now)[0]}`,
    writes: ({ now, copies }) => [put("drink", fresh(copies, "drink"), followers(now)[0])],
    seen: (now, { before, copies, writes: [write] }) =>
      have(copies, running(now), write) &&
      `${write.member}, a follower, passed it on to the leader, ${leaderOf(before)}. It is now entry ` +
        `${now.leader?.log?.entries.findLast(({ key }) => key === write.key)?.index} in all three logs.`,
  },
  {
    say: "The leader fails",
    idea:
      "The leader keeps sending heartbeats, and each one refills a follower's timer. When the leader falls silent, " +
      "the timers run down. Their lengths are random, so one follower asks for votes first.",
    begins: { size: 3, down: 0 },
    marks: ["heartbeat", "timer", "follows", "request", "vote", "tally"],
    label: ({ now }) => `Pause the leader, ${leaderOf(now)}`,
    run: ({ before }) => [pause(leaderOf(before))],
    seen: (now, { before, history }) => {
      const { leader } = now;
      if (!leader || !hasToldElection(now, before.term, history)) return false;
      const story = successionOf({ now, history, leader: leaderOf(before), term: before.term });
      // The idea has explained the timers already.
      const otherwise = story?.unlike ? `${story.lesson} ` : "";
      return (
        `${leader.name} won the election, without any person's help. ${otherwise}` +
        `Each election begins a new term, shown here by a change of colour. This is term ${leader.term}.`
      );
    },
  },
  {
    say: "A majority is enough",
    idea:
      "The leader does not wait for everyone. A new write is committed, which means final, once a majority " +
      "has it: more than half of all members. Of three, that is two.",
    begins: { size: 3, down: 1 },
    marks: [...COPIES, "behind", "follows", "entry", "lost", "way", "seats"],
    keys: KEYS,
    label: ({ copies }) => `Store city = ${fresh(copies, "city")}`,
    writes: ({ now, copies }) => Boolean(now.leader) && [put("city", fresh(copies, "city"), leaderOf(now))],
    seen: (now, { before, copies, writes: [write] }) =>
      have(copies, running(before), write) &&
      `It worked: ${list(running(before))} have it, 2 of ${now.total}. Only ${list(down(before))} lacks it.`,
  },
  {
    say: "One failure too many",
    idea:
      "An election needs a majority too. Members that are down still count, so the majority of three stays two. " +
      "That number is called the quorum.",
    begins: { size: 3, down: 1 },
    marks: ["copy", "behind", "follows", "tally", "seats"],
    keys: KEYS,
    label: ({ now }) => `Kill ${leaderOf(now)}, then write`,
    run: ({ before }) => [kill(leaderOf(before))],
    writes: putWithOnly(1),
    seen: (_now, { writes: [write] }) =>
      `${write.member} has only its own vote, and needs two. Without a leader, it refused a test write. ` +
      "Three members can lose one, but not two.",
  },
  {
    say: "Coming back",
    idea: "A member that comes back still has its log, on its disk. The leader sends it whatever it has missed.",
    marks: [...COPIES, "behind", "follows", "tally", "seats"],
    keys: KEYS,
    label: ({ now }) => `Bring ${list(down(now)) || "all members"} back`,
    run: ({ before }) => repairs(before),
    seen: (now, { copies }) =>
      areAlike(copies, now) &&
      `${leaderOf(now)} leads, and all copies are the same again. No committed write was lost.`,
  },
  {
    say: "Why not go on alone?",
    idea:
      "A silent member may be dead, or only behind a broken network: a partition. The others cannot tell which. " +
      "If both sides went on writing, their copies would disagree.",
    begins: { size: 3, down: 0 },
    marks: [...COPIES, "behind", "follows", "rift", "tally"],
    keys: KEYS,
    label: ({ now }) => `Cut ${leaderOf(now)} off, then write`,
    run: ({ before }) => [partition([[leaderOf(before)], followers(before)])],
    writes: ({ now, before, copies }) =>
      Boolean(now.leader) &&
      areLeaderless(now, [leaderOf(before)]) && [
        hopelessPut("drink", fresh(copies, "drink", 1), leaderOf(before)),
        put("drink", fresh(copies, "drink"), leaderOf(now)),
      ],
    seen: (_now, { before, copies, writes: [, write] }) =>
      have(copies, followers(before), write) &&
      `${leaderOf(before)} has stepped down, and refuses writes, but ${write.member} now leads and takes them. ` +
        "Only one side can have more than half.",
  },
  {
    say: "One cluster again",
    idea: "The side without a majority has committed nothing, so there is nothing to merge. It only has to catch up.",
    marks: [...COPIES, "behind", "follows", "rift", "tally"],
    keys: KEYS,
    label: () => "Heal the network",
    run: ({ before }) => [...(before.cuts.links.length ? [] : [HEAL]), ...repairs(before)],
    seen: (now, { copies }) => areAlike(copies, now) && `All follow ${leaderOf(now)}, and all copies are the same.`,
  },
  {
    say: "Would four be safer?",
    idea: "Three members can lose one. A fourth means one more copy. But what is more than half of four?",
    // The fourth may be there already. Under Compose it always is at the end, because `up` makes the page reload.
    begins: ({ members }) => ({ size: members.length > 3 ? 4 : 3 }),
    hasFour: true,
    marks: [...COPIES, "behind", "follows", "seats"],
    keys: KEYS,
    label: () => "Add a fourth member",
    run: ({ before: { members }, cluster }) =>
      members.length > 3 ? [] : [resizing({ command: "add", member: "" }, 4, cluster)],
    seen: (now, { copies }) =>
      now.total === 4 &&
      areAlike(copies, now) &&
      `The new member got all keys. But the majority has grown too, from 2 of 3 to ${now.quorum} of 4. ` +
        `So only one is spare, as before: the cluster can lose ${now.canLose}.`,
  },
  {
    say: "Two of four fail",
    idea: "A cluster of three stopped when two members failed. Guess first: does a cluster of four go on?",
    begins: { size: 4, down: 0 },
    hasFour: true,
    marks: ["follows", "tally", "seats"],
    label: ({ now }) => `Kill ${list(twoToFail(now).sort())}, then write`,
    run: ({ before, now }) => twoToFail(before, now).map(kill),
    writes: putWithOnly(2),
    leavesAllUp: true,
    seen: (now) =>
      `No. ${list(running(now))} are only half, so they cannot elect a leader. If half were enough, ` +
      "a partition could leave two halves that both go on.",
  },
  {
    say: "Four are no safer than three",
    idea:
      "A fourth member raises the majority from 2 to 3, so the cluster still survives only one failure. " +
      "It takes five to survive two. That is why clusters have three or five members.",
    // Compose deletes the container of the fourth before the leader removes it, and then it cannot be started.
    begins: ({ members }, { source }) => (source === "compose" && members[3]?.status === "down" ? { size: 3 } : {}),
    marks: [],
    sizes: [3, 4, 5],
    label: () => "Go back to three",
    run: ({ before: { total, members }, cluster }) =>
      total === 4 ? [resizing({ command: "remove", member: members[3].name }, 3, cluster)] : [],
    seen: (now) =>
      now.total !== 4 && "The rules that you have seen are called Raft. The scenarios that follow go further.",
  },
];

/**
 * Says why the introduction is not offered, if only the size of the cluster is in the way; otherwise returns "".
 * @param {Cluster} cluster
 */
export function obstacleOf(cluster) {
  if (cluster.size === 3 || isResizable(cluster) || !isPossible({ uses: USES }, cluster)) return "";
  return `The introduction needs three members, and this cluster has ${cluster.size}.`;
}

/** @type {(cluster: Cluster) => Scenario} */
export function introductionFor(cluster) {
  const steps = STEPS.filter(({ hasFour }) => !hasFour || isResizable(cluster));
  const about =
    `See in ${steps.length} short steps how it keeps data safe when machines fail. ` +
    "The circles show a live cluster, and you get to break it.";
  return { title: INTRODUCTION, heading: "New to etcd?", about, size: 3, uses: USES, isLoose: true, steps };
}
