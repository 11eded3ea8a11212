// What a source can do, which scenarios that allows, and what brings the cluster to the start of one.

import { HEAL } from "./network.js";
import { list, quote, refusalWords } from "./words.js";

/** @import { Action, Cluster, Member, Moment, Scenario } from "./types.js" */

/** @type {Record<number, string[]>} by size: a sentence, and the lines to type */
const COMPOSE_SIZES = {
  4: [
    "Compose runs three or five. Switch to a local cluster, and choose this scenario again: it then adds a fourth.",
    "docker compose down",
    "make cluster",
  ],
  5: [
    "Grow it, which keeps the keys, and choose this scenario again:",
    "docker compose -f docker-compose.yml -f docker-compose.five.yml up -d --wait",
  ],
};

/** @type {(cluster: Cluster, command: string) => boolean} */
export const offers = ({ can, commands }, command) => can.includes(command) || command in commands;

/**
 * Returns the line that the source gives for a command, or "".
 * @param {Cluster} cluster
 * @param {string} command
 * @param {string} name
 */
export function lineOfSource({ commands }, command, name) {
  return (commands[command] ?? "").replaceAll("{name}", () => (name ? quote(name) : "")).replace(/ +$/, "");
}

/**
 * Returns what else may bring a member back, each as words and a line to type. A viewer cannot tell a paused, stopped,
 * removed or disconnected container from the others, and each needs another command.
 * @type {(cluster: Cluster, action: Action) => string[][]}
 */
export function alternatives(cluster, { command, member = "" }) {
  if (command !== "restart" && command !== "resume") return [];
  const [state, other] = command === "restart" ? ["paused", "resume"] : ["stopped", "restart"];
  return [
    [`or, if it is ${state}: `, lineOfSource(cluster, other, member)],
    ["If it stays unreachable: ", lineOfSource(cluster, "doctor", "")],
  ].filter(([, line]) => line);
}

/**
 * Whether a command that was typed in a terminal has had its effect.
 * @param {Action} action
 * @param {Moment} moment
 */
export function hasHappened({ command, member }, { members }) {
  const answers = Boolean(members.find(({ name }) => name === member)?.answers);
  return answers === (command === "restart" || command === "resume");
}

/** @type {(scenario: Pick<Scenario, "uses" | "hurried">, cluster: Cluster) => boolean} */
export const isPossible = ({ uses = [], hurried }, cluster) =>
  uses.every((command) => (hurried ? cluster.can.includes(command) : offers(cluster, command)));

/** @type {(member: Member, cluster: Cluster) => Action[]} */
function start({ name, status }, { paused }) {
  if (status === "running") return [];
  return [{ command: status === "paused" || paused.has(name) ? "resume" : "restart", member: name }];
}

/**
 * Returns what heals the network and starts every member.
 * @type {(moment: Moment, cluster: Cluster) => Action[]}
 */
export const repairs = ({ members, cuts }, cluster) => [
  ...(cuts.links.length ? [HEAL] : []),
  ...members.flatMap((member) => start(member, cluster)),
];

/**
 * Returns what is missing for a scenario, and the next actions towards it; null if it can start.
 * @param {Pick<Scenario, "needs" | "size">} scenario
 * @param {Moment} moment
 * @param {Cluster} cluster
 * @returns {{words: string, lines?: string[], label: string, actions: Action[]} | null}
 */
export function preparation({ needs, size }, moment, cluster) {
  if (moment.refusing.length) return { words: refusalWords(moment), label: "", actions: [] };
  const { members, leader, cuts } = moment;
  const wanted = size ?? Math.max(needs, members.length);
  const more = wanted - members.length;
  const first = repairs(moment, cluster);
  const starts = first.filter(({ command }) => command);
  const settled = !first.length && leader && members.every((one) => one.answers && one.leader === leader.name);
  if (!more) {
    const label = cuts.links.length ? `heal${starts.length ? " and start all" : ""}` : "start all members";
    const words = "This needs all members to be up and connected, and a leader.";
    return settled ? null : { words, label, actions: first };
  }
  const words = `This needs ${wanted} member${wanted > 1 ? "s" : ""}, and the cluster has ${members.length}.`;
  if (!cluster.can.includes(more > 0 ? "add" : "remove")) {
    const [how = "", ...lines] = (cluster.source === "compose" && COMPOSE_SIZES[wanted]) || [];
    return { words: `${words} ${how}`.trim(), lines, label: "", actions: [] };
  }
  const leaving = members.slice(wanted).map((member) => member.name);
  const label = more > 0 ? `add ${more} member${more > 1 ? "s" : ""}` : `remove ${list(leaving)}`;
  const changes = Array.from({ length: Math.abs(more) }, (_, index) =>
    more > 0 ? { command: "add", member: "" } : { command: "remove", member: leaving.at(-1 - index) },
  );
  return { words, label, actions: [...first, ...changes] };
}
