// What a source can do, which scenarios that allows, and what brings the cluster to the start of one.

import { fateOf } from "./absence.js";
import { namesOf, runs, settling, situationOf, wayBack } from "./situation.js";
import { list, quote } from "./words.js";

/** @import { WayBack } from "./situation.js" */
/** @import { Action, Cluster, Member, Moment, Scenario } from "./types.js" */

/** @typedef {Partial<Pick<Scenario, "needs" | "size">> & {down?: number}} Begins `down` members must not run */

/** @type {Record<number, string>} the line that leads to each size, from any other */
export const COMPOSE_SIZES = {
  3: "docker compose up -d --wait",
  4: "docker compose -f docker-compose.yml -f docker-compose.four.yml up -d --wait",
  5: "docker compose -f docker-compose.yml -f docker-compose.five.yml up -d --wait",
};

/** @type {(cluster: Cluster, command: string) => boolean} */
export const offers = ({ can, commands }, command) => can.includes(command) || command in commands;

/**
 * Returns what the panel "Members and network" offers, for its heading.
 * @type {(cluster: Cluster) => string}
 */
export function offerWords(cluster) {
  const words = { stop: "stop", restart: "start", add: "add", partition: "cut" };
  return Object.entries(words)
    .flatMap(([command, word]) => (offers(cluster, command) ? [word] : []))
    .join(", ");
}

/**
 * Where the user types the command, as under Compose, it only starts a member, and does nothing to one that runs.
 * @type {(member: Member, cluster: Cluster) => boolean}
 */
export function canBeStarted({ status, state }, { can }) {
  if (status === "running") return can.includes("restart");
  return status !== "unknown" || state === "not started";
}

/** @type {(cluster: Cluster) => boolean} */
export const isResizable = ({ can, source }) => can.includes("add") || source === "compose";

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
 * Returns what else may bring a member back, each as words and a line to type. A viewer cannot be sure whether a
 * container is paused, stopped, removed or disconnected, and each needs another command.
 * @type {(cluster: Cluster, action: Action) => string[][]}
 */
export function alternatives(cluster, { command, member = "" }) {
  if (command !== "restart" && command !== "resume") return [];
  const [state, other] = command === "restart" ? ["paused", "resume"] : ["stopped", "restart"];
  return [
    [`Or, if ${member} is ${state}: `, lineOfSource(cluster, other, member)],
    ["If it stays unreachable: ", lineOfSource(cluster, "doctor", "")],
  ].filter(([, line]) => line);
}

/** @type {(scenario: Pick<Scenario, "uses" | "hurried">, cluster: Cluster) => boolean} */
export const isPossible = ({ uses = [], hurried }, cluster) =>
  uses.every((command) => (hurried ? cluster.can.includes(command) : offers(cluster, command)));

/**
 * Returns what heals the network and starts every member.
 * @type {(moment: Moment) => Action[]}
 */
export const repairs = (moment) => wayBack(situationOf(namesOf(moment)), moment)?.actions ?? [];

/**
 * Returns what is missing for a lesson to begin, and the next actions towards it; null if it can begin.
 * @param {Begins} begins
 * @param {Moment} moment
 * @param {Cluster} cluster
 * @returns {WayBack | null}
 */
export function preparation({ needs = 1, size, down = 0 }, moment, cluster) {
  const { members } = moment;
  const wanted = size ?? Math.max(needs, members.length);
  const more = wanted - members.length;
  const words = `This needs ${wanted} member${wanted > 1 ? "s" : ""}, and the cluster has ${members.length}.`;
  const line = more && cluster.source === "compose" && COMPOSE_SIZES[wanted];
  if (line) {
    // `up` heals the network, and deletes the containers of the members that go. So only those that stay must run.
    const staying = { ...situationOf(namesOf(moment).slice(0, wanted)), links: moment.cuts.links };
    const healing = moment.cuts.links.length ? " and heals the network" : "";
    const how = `${more > 0 ? "Grow" : "Shrink"} it, which keeps the keys${healing}:`;
    return wayBack(staying, moment) ?? { words: `${words} ${how}`, lines: [line], actions: [] };
  }
  // The size can change only while all members run.
  const away = likeliestDown(moment).slice(0, more ? 0 : down);
  const situation = situationOf(namesOf(moment), Object.fromEntries(away.map((name) => [name, "kill"])));
  const lacking = wayBack(situation, moment) ?? settling(situation, moment);
  if (lacking?.actions.length && away.length && members.filter((member) => !runs(member)).length > away.length) {
    const reason = `${list(away)} is down too, and can stay down: the other two are a majority.`;
    return { ...lacking, words: `${lacking.words} ${reason}` };
  }
  // The step may be about to kill one of these, and "needs them running" alone would seem to contradict that.
  if (lacking?.actions.length && !away.length && members.filter((member) => !runs(member)).length > 1) {
    return { ...lacking, words: `${lacking.words} It has to begin with all members running.` };
  }
  if (lacking || !more) return lacking;
  if (!cluster.can.includes(more > 0 ? "add" : "remove")) return { words, actions: [] };
  const leaving = members.slice(wanted).map((member) => member.name);
  const actions = Array.from({ length: Math.abs(more) }, (_, index) =>
    more > 0 ? { command: "add", member: "" } : { command: "remove", member: leaving.at(-1 - index) },
  );
  return { words, actions };
}

/**
 * Returns the members that are down already, and then the followers. Those that are known to be paused come first,
 * because the introduction has paused one, and any other is more likely a slip.
 * @type {(moment: Moment) => string[]}
 */
function likeliestDown({ members, leader }) {
  const down = members.filter((member) => !runs(member));
  const known = down.filter((member) => fateOf(member) === "paused");
  return [
    ...known,
    ...down.filter((member) => !known.includes(member)),
    ...members.filter(({ status, name }) => status === "running" && name !== leader?.name),
  ].map(({ name }) => name);
}
