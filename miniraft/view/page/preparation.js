// What a source can do, which scenarios that allows, and what brings the cluster to the start of one.

import { HEAL } from "./network.js";
import { list, quote, refusalWords } from "./words.js";

/** @import { Action, Cluster, Member, Moment, Scenario } from "./types.js" */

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
 * Returns the line to type in place of a start if the member is paused, or "". A viewer cannot tell a paused member
 * from a dead one, and Docker refuses to start a paused container.
 * @type {(cluster: Cluster, action: Action) => string}
 */
export const lineIfPaused = (cluster, { command, member = "" }) =>
  command === "restart" ? lineOfSource(cluster, "resume", member) : "";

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

/** @type {(member: Member) => Action[]} */
function start({ name, status, state }) {
  if (status === "running") return [];
  return [{ command: status === "paused" || state === "paused" ? "resume" : "restart", member: name }];
}

/**
 * Returns what heals the network and starts every member.
 * @type {(moment: Moment) => Action[]}
 */
export const repairs = ({ members, cuts }) => [...(cuts.links.length ? [HEAL] : []), ...members.flatMap(start)];

/**
 * Returns what is missing for a scenario, and the next actions towards it; null if it can start.
 * @param {Pick<Scenario, "needs" | "size">} scenario
 * @param {Moment} moment
 * @param {Cluster} cluster
 * @returns {{words: string, label: string, actions: Action[]} | null}
 */
export function preparation({ needs, size }, moment, cluster) {
  if (moment.refusing.length) return { words: refusalWords(moment), label: "", actions: [] };
  const { members, leader, cuts } = moment;
  const wanted = size ?? Math.max(needs, members.length);
  const more = wanted - members.length;
  const starts = members.flatMap(start);
  const first = repairs(moment);
  const settled = !first.length && leader && members.every((one) => one.answers && one.leader === leader.name);
  if (!more) {
    const label = cuts.links.length ? `heal${starts.length ? " and start all" : ""}` : "start all members";
    const words = "This needs all members to be up and connected, and a leader.";
    return settled ? null : { words, label, actions: first };
  }
  const words = `This needs ${wanted} member${wanted > 1 ? "s" : ""}, and the cluster has ${members.length}.`;
  if (!cluster.can.includes(more > 0 ? "add" : "remove")) {
    const five = cluster.source === "compose" && wanted === 5;
    return { words: five ? `${words} docker-compose.five.yml starts five.` : words, label: "", actions: [] };
  }
  const leaving = members.slice(wanted).map((member) => member.name);
  const label = more > 0 ? `add ${more} member${more > 1 ? "s" : ""}` : `remove ${list(leaving)}`;
  const changes = Array.from({ length: Math.abs(more) }, (_, index) =>
    more > 0 ? { command: "add", member: "" } : { command: "remove", member: leaving.at(-1 - index) },
  );
  return { words, label, actions: [...first, ...changes] };
}
