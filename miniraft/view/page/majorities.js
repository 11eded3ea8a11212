// The scenarios about majorities: partitions, and a cluster that grows. See scenarios.js for their form.

import { HEAL, partition } from "./network.js";
import {
  acknowledged,
  answers,
  everybodyFollows,
  get,
  kill,
  leads,
  leftUncommitted,
  of,
  put,
  reading,
  refused,
  restart,
  unlessKeptFromOthers,
  unlessValueIs,
  writing,
} from "./scenarios.js";
import { ELECTION } from "./staging.js";
import { entryAt } from "./way.js";
import { list } from "./words.js";

/** @import { Known, Moment, Scenario, Step } from "./types.js" */

/**
 * Returns a side of `count` members with the leader of the scenario's start, and the other members. Every such split
 * teaches the same, so one that the user has made counts. Otherwise the leader keeps its neighbours in the picture.
 * @param {Known} c
 * @param {number} count
 */
function sides({ all, leader, now }, count) {
  const first = all.indexOf(leader);
  const neighbours = all.filter((_, index) => (index - first + all.length) % all.length < count);
  const made = now.cuts.sides.find(({ members }) => members.includes(leader) && members.length === count);
  const near = made && now.cuts.sides.length === 2 ? made.members : neighbours;
  return [near, all.filter((name) => !near.includes(name))];
}

/** @type {(c: Known) => string[][]} */
const minorityAndMajority = (c) => sides(c, Math.floor((c.all.length - 1) / 2));

/** @type {(moment: Moment, c: Known) => string | false} */
const majorityLeads = (moment, c) => minorityAndMajority(c)[1].includes(moment.leader?.name ?? "") && leads(moment);

/** @type {(moment: Moment) => string | false} */
export function logsAgree(moment) {
  const ends = moment.members.map(({ log }) => log && log.commit === log.last && log.entries.at(-1));
  const [end] = ends;
  if (!end || !everybodyFollows(moment)) return false;
  const same = ends.every((other) => other && other.index === end.index && other.term === end.term);
  return same && `all logs end with entry ${end.index} of term ${end.term}`;
}

/**
 * The conflict need not be at the old leader's first uncommitted entry, which may have reached the majority.
 * @type {(moment: Moment, c: Known) => string | false}
 */
function logsConflict(moment, c) {
  if (!moment.leader || !majorityLeads(moment, c)) return false;
  for (const { index, term } of of(moment, c.leader).log?.entries ?? []) {
    const other = entryAt(moment.leader, index);
    if (other && other.term !== term) {
      return `entry ${index} is of term ${term} on one side, of term ${other.term} on the other`;
    }
  }
  return false;
}

/** @type {(total: number) => (moment: Moment) => string | false} */
const grownTo = (total) => (moment) =>
  moment.total === total &&
  logsAgree(moment) &&
  `${total} members, quorum ${moment.quorum}, can lose ${moment.canLose}`;

/** @type {Step} */
const WRITE_FIRST = {
  ...writing("Write a key while all members are connected.", "colour", "blue", "OK, and one more entry in every log."),
  shows: "logs",
};

/** @type {Scenario[]} */
export const majorities = [
  {
    title: "A leader is cut off",
    needs: 3,
    uses: ["partition", "key"],
    about: "A leader does not notice at once that it is left with a minority. What becomes of a write that it accepts?",
    steps: [
      WRITE_FIRST,
      {
        say: (c) => `Cut ${list(minorityAndMajority(c)[0])} off, and immediately write through ${c.leader}.`,
        run: (c) => [partition(minorityAndMajority(c)), put("fruit", "plum", c.leader)],
        shows: "logs",
        marks: ["follows", "copy", "way"],
        expect: "No OK. The entry for “fruit” is in its log with a dashed border: not committed.",
        why: "It went on leading for an election timeout, and appended the entry. But no majority could confirm it.",
        tooLate: "The leader had stepped down before the write reached it.",
        seen: leftUncommitted("fruit"),
      },
      {
        say: "Compare the logs.",
        run: () => [],
        shows: "logs",
        spoiled: unlessKeptFromOthers("fruit", (c) => minorityAndMajority(c)[1]),
        marks: ["follows", "copy"],
        expect: "The majority has a new leader, and another entry at the same index.",
        why: "A new leader begins its term with an empty entry.",
        seen: logsConflict,
      },
      {
        say: (c) => `Write through ${minorityAndMajority(c)[1][0]}, in the majority.`,
        run: (c) => [put("colour", "green", minorityAndMajority(c)[1][0])],
        shows: "logs",
        spoiled: unlessKeptFromOthers("fruit", (c) => minorityAndMajority(c)[1]),
        expect: "OK.",
        seen: acknowledged,
      },
      {
        say: "Heal the network.",
        run: () => [HEAL],
        spoiled: unlessKeptFromOthers("fruit", (c) => minorityAndMajority(c)[1]),
        keys: ["fruit"],
        shows: "logs",
        marks: ["follows", "copy", "term start"],
        expect: "The entry for “fruit” is overwritten with the entry “new leader”, which has the same index.",
        why:
          "The entry never reached a majority, so it was not committed, and no client was told that it had " +
          "succeeded. Where logs differ, the leader's log is right.",
        seen: (moment, c) =>
          !moment.members.some(({ log }) => log?.entries.some(({ key, term }) => key === "fruit" && term === c.term)) &&
          logsAgree(moment),
      },
    ],
  },
  {
    title: "Split five members 3 + 2",
    size: 5,
    uses: ["partition", "key"],
    about: "The network breaks, and every member keeps running. Which side may go on?",
    steps: [
      WRITE_FIRST,
      {
        say: (c) => `Split ${list(sides(c, 2)[0])}, with the leader, from ${list(sides(c, 2)[1])}.`,
        run: (c) => [partition(sides(c, 2))],
        marks: ELECTION,
        expect: "The timers of the three run down, and they elect one of them. The old leader steps down.",
        why: "Three of five are a majority, with or without the old leader. Two of five are not.",
        seen: (moment, c) => of(moment, c.leader).role !== "leader" && majorityLeads(moment, c),
      },
      {
        say: (c) => `Write through ${sides(c, 2)[1][0]}, one of the three.`,
        run: (c) => [put("colour", "green", sides(c, 2)[1][0])],
        shows: "logs",
        expect: "OK. Three logs grow, and two do not.",
        seen: acknowledged,
      },
      {
        say: (c) => `Write through ${c.leader}, one of the two.`,
        run: (c) => [put("fruit", "pear", c.leader)],
        marks: ["follows", "copy", "tally"],
        expect: "No OK: this side has no leader.",
        why: "The two keep asking for pre-votes and get two of the three that they need, so their term does not rise.",
        seen: refused,
      },
      {
        say: "Heal the network.",
        run: () => [HEAL],
        keys: ["colour"],
        shows: "logs",
        expect: "The two follow the new leader, and receive what they missed.",
        seen: logsAgree,
      },
      {
        say: (c) => `Read from ${c.leader}.`,
        run: (c) => [get("colour", c.leader)],
        spoiled: unlessValueIs("colour", "green"),
        expect: "green: what the majority wrote.",
        seen: answers("green"),
      },
    ],
  },
  {
    title: "Split four members 2 + 2",
    size: 4,
    uses: ["partition", "key"],
    about: "Is a fourth member better than three? All four keep running, and the network breaks in the middle.",
    steps: [
      WRITE_FIRST,
      {
        say: (c) => `Split ${list(sides(c, 2)[0])} from ${list(sides(c, 2)[1])}.`,
        run: (c) => [partition(sides(c, 2))],
        marks: ["follows", "timer", "tally"],
        expect: "Each side has 2 of 4 and needs 3. The leader steps down, and nobody takes its place.",
        why: "If half were enough, both sides could elect a leader. An odd number cannot be split into equal halves.",
        seen: (moment) => moment.cuts.sides.length === 2 && !moment.leader && "no leader on either side",
      },
      {
        say: (c) => `Write through ${c.leader}.`,
        run: (c) => [put("colour", "red", c.leader)],
        marks: ["copy", "tally"],
        expect: "No OK.",
        seen: refused,
      },
      {
        say: (c) => `Write through ${sides(c, 2)[1][0]}, on the other side.`,
        run: (c) => [put("colour", "green", sides(c, 2)[1][0])],
        marks: ["copy", "tally"],
        expect: "No OK here either, although every member is running.",
        seen: refused,
      },
      {
        say: "Heal the network.",
        run: () => [HEAL],
        marks: [...ELECTION, "copy"],
        expect: "They elect a leader. The copies show whether a write without an OK was applied after all.",
        why: "Four members can lose one, as three can. The fourth only adds a way to fail.",
        seen: logsAgree,
      },
    ],
  },
  {
    title: "Grow from one to three",
    size: 1,
    uses: ["add", "kill", "restart", "key"],
    hurried: true,
    about: "Members join one at a time, and each changes the majority. When does the cluster become safer?",
    steps: [
      {
        ...writing("Write a key to the only member.", "colour", "blue", "OK: one of one is a majority."),
        marks: ["copy", "way"],
      },
      {
        say: "Add a second member.",
        run: () => [{ command: "add", member: "" }],
        marks: ["follows", "copy", "seats"],
        expect: "It receives the log. The quorum is 2, so the cluster still cannot lose a member.",
        why: "Two members are worse than one: the failure of either stops all writes.",
        seen: grownTo(2),
      },
      {
        say: "Add a third.",
        run: () => [{ command: "add", member: "" }],
        marks: ["follows", "copy", "seats"],
        expect: "The quorum stays 2. Now the cluster can lose one.",
        why: "The list of members is changed by an entry in the log, so all agree on who counts.",
        seen: grownTo(3),
      },
      {
        say: (c) => `Kill the first member, ${c.leader}.`,
        run: (c) => [kill(c.leader)],
        expect: "One of the new members leads.",
        seen: (moment, c) => moment.leader && moment.leader.name !== c.leader && leads(moment),
      },
      reading("colour", "blue", "blue, from members that did not exist when it was written."),
      {
        say: (c) => `Bring ${c.leader} back.`,
        run: (c) => [restart(c.leader)],
        expect: "It follows the new leader.",
        seen: logsAgree,
      },
    ],
  },
];
