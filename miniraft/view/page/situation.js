// The state of the cluster that a step of a lesson needs, how the cluster differs from it, and what leads back.
//
// No step has to spell that state out. A lesson begins with all members running and connected, and each of its actions
// becomes part of the situation as soon as the cluster shows its effect. Every other change is a slip.

import { bringBack, fateOf } from "./absence.js";
import { HEAL, isCut, partition } from "./network.js";
import { pairsOf } from "./ring.js";
import { list, refusalWords } from "./words.js";

/** @import { Action, Member, Moment } from "./types.js" */

/**
 * It is plain data, so that it can be kept for a reload.
 * @typedef {object} Situation
 * @property {string[]} names of all members
 * @property {Record<string, string>} away the members that must not run, each with its command: "kill" or "pause"
 * @property {[string, string][]} links those that must be cut
 * @property {string[][]} sides the groups that these links separate, if the lesson has cut them
 * @property {Action[]} awaited the lesson's actions whose effects have not been seen yet
 * @property {boolean} [isWriting] whether the page's writer must be on
 * @property {boolean} [isHeld] whether the playground holds the requests for votes, so that nobody can be elected
 * @property {boolean} [isUnknown] a module's action may have changed anything, so nothing counts as a slip
 */

/**
 * @typedef {object} WayBack
 * @property {string} words what differs
 * @property {Action[]} actions what leads back; none if the members only need time, or if the page cannot help
 * @property {string[]} [lines] what to type, if that is no action
 * @property {boolean} [isPassing] the members only need time
 */

/** @type {Record<string, string>} */
const NEEDED_AS = { kill: "stopped", pause: "paused" };

/** @type {(names: string[], away?: Situation["away"]) => Situation} */
export const situationOf = (names, away = {}) => ({ names, away, links: [], sides: [], awaited: [] });

/** @type {(moment: Moment) => string[]} */
export const namesOf = ({ members }) => members.map(({ name }) => name);

/** @type {(member: Member | undefined) => boolean} */
export const runs = (member) => member?.status === "running";

/**
 * Returns the situation that the cluster is in, for a step that can begin with any.
 * @type {(now: Moment) => Situation}
 */
export function situationAt(now) {
  const away = now.members.filter((member) => !runs(member)).map(({ name }) => [name, "kill"]);
  return { ...situationOf(namesOf(now), Object.fromEntries(away)), links: now.cuts.links };
}

/** @type {(action: Action) => boolean} */
export const changesNetwork = ({ post }) => post === "/partition" || post === "/heal";

/** @type {(action: Action) => string[][]} */
const sidesAfter = ({ body }) => body?.groups ?? [];

/** @type {(sides: string[][]) => [string, string][]} */
export const linksBetween = (sides) =>
  pairsOf(sides.flat()).filter((link) => !sides.some((side) => link.every((name) => side.includes(name))));

/** @type {(some: [string, string][], all: [string, string][]) => boolean} */
const areAmong = (some, all) => some.every((link) => isCut(all, link));

/** @type {(one: [string, string][], other: [string, string][]) => boolean} */
const areSame = (one, other) => areAmong(one, other) && areAmong(other, one);

/**
 * Returns what an action changes, or "" for a put or a get. Of two actions with one subject, the later one counts.
 * @type {(action: Action) => string}
 */
function subjectOf(action) {
  if (action.command) return `member ${action.member}`;
  if (changesNetwork(action)) return "network";
  return action.write === undefined ? "" : "writer";
}

/**
 * Returns the situation in which the effects of these actions are no slips.
 * @type {(situation: Situation, actions: Action[]) => Situation}
 */
export function expecting(situation, actions) {
  const next = { ...situation };
  for (const action of actions) {
    const subject = subjectOf(action);
    if (subject) next.awaited = [...next.awaited.filter((other) => subjectOf(other) !== subject), action];
    else if (action.post === "/hold") next.isHeld = action.body?.on;
    else if (action.post) next.isUnknown = true;
  }
  return next;
}

/**
 * Returns what an action changes in the situation, or null if the cluster does not show its effect yet.
 * @type {(action: Action, situation: Situation, now: Moment, isWriting: boolean) => Partial<Situation> | null}
 */
function effectOf(action, { names, away }, now, isWriting) {
  const { command, member: name = "" } = action;
  if (changesNetwork(action)) {
    const sides = sidesAfter(action);
    const links = linksBetween(sides);
    return areSame(links, now.cuts.links) ? { sides, links } : null;
  }
  if (!command) return action.write === isWriting ? { isWriting } : null;
  if (command === "add") {
    const added = now.members.find((member) => !names.includes(member.name));
    return added && runs(added) ? { names: [...names, added.name] } : null;
  }
  const member = now.members.find((each) => each.name === name);
  if (command === "remove") return member ? null : { names: names.filter((other) => other !== name) };
  if (command in NEEDED_AS) return runs(member) ? null : { away: { ...away, [name]: command } };
  return runs(member) ? { away: Object.fromEntries(Object.entries(away).filter(([other]) => other !== name)) } : null;
}

/**
 * Returns the situation after those awaited actions whose effects the cluster shows.
 * @type {(situation: Situation, now: Moment, isWriting?: boolean) => Situation}
 */
export function followed(situation, now, isWriting = false) {
  let next = situation;
  for (const action of situation.awaited) {
    const effect = effectOf(action, next, now, isWriting);
    if (effect) next = { ...next, ...effect, awaited: next.awaited.filter((other) => other !== action) };
  }
  return next;
}

/**
 * Says what has happened that no command can take back, or returns "".
 * @type {(situation: Situation, now: Moment) => string}
 */
export function lastingChange({ names, away, links, awaited, isUnknown }, now) {
  // A viewer that has just started does not know the members yet.
  if (isUnknown || !now.members.length) return "";
  const leaving = awaited.filter(({ command }) => command === "remove").map(({ member }) => member);
  const removed = names.filter((name) => !namesOf(now).includes(name) && !leaving.includes(name));
  // Under Compose, the command that changes the size also heals the network.
  const healed = links.length && !now.cuts.links.length ? ", and the network has been healed" : "";
  if (removed.length) return `The cluster has lost ${list(removed)} from its list of members${healed}.`;
  const added = namesOf(now).filter((name) => !names.includes(name));
  if (added.length > awaited.filter(({ command }) => command === "add").length) {
    return `The cluster has gained ${list(added)}${healed}.`;
  }
  const dead = now.members.find((member) => away[member.name] === "pause" && fateOf(member) === "ended");
  const state = dead?.state === "unreachable" ? "stopped" : dead?.state;
  return dead ? `${dead.name} is ${state}, but this step needs it paused.` : "";
}

/**
 * Says of each group of members that differ in the same way what they are, and what they should be.
 * @type {(members: Member[], away: Situation["away"]) => string[]}
 */
function memberWords(members, away) {
  /** @type {Map<string, Member[]>} */
  const groups = new Map();
  for (const member of members) {
    const key = `${member.state} ${away[member.name]}`;
    groups.set(key, [...(groups.get(key) ?? []), member]);
  }
  return [...groups.values()].map((group) => {
    const [{ name, state }] = group;
    const [verb, pronoun] = group.length > 1 ? ["are", "them"] : ["is", "it"];
    const found = state.startsWith("exited") ? "stopped" : state || "not running";
    const needed = NEEDED_AS[away[name]] ?? "running";
    return `${list(group.map((member) => member.name))} ${verb} ${found}, but this step needs ${pronoun} ${needed}.`;
  });
}

/**
 * Returns the members at the ends of the links that are cut and should not be, or the other way round.
 * @type {(situation: Situation, now: Moment) => Member[]}
 */
function atWrongLinks({ links }, { members, cuts }) {
  const wrong = [...links, ...cuts.links].filter((link) => isCut(links, link) !== isCut(cuts.links, link));
  return members.filter(({ name }) => wrong.some((link) => link.includes(name)));
}

/** @type {(situation: Situation, now: Moment) => WayBack | null} */
function networkWayBack({ links, sides, awaited }, { cuts }) {
  const change = awaited.find(changesNetwork);
  // The members report their cuts one after the other.
  const isChanging = change && areAmong(cuts.links, [...links, ...linksBetween(sidesAfter(change))]);
  if (isChanging || areSame(links, cuts.links)) return null;
  if (!sides.length && change && sidesAfter(change).length) {
    return { words: "The network is cut in another way than this step asks for. Heal it first.", actions: [HEAL] };
  }
  if (!sides.length) {
    return { words: "The network is cut, but this step has to begin with all members connected.", actions: [HEAL] };
  }
  const found = cuts.links.length ? "cut in another way" : "whole";
  const needed = sides.length > 2 ? "every link cut" : sides.map(list).join(" cut off from ");
  const words = `The network is ${found}, but this step needs ${needed}.`;
  return { words, actions: [partition(sides)] };
}

/**
 * Returns how the cluster differs from a situation and what leads back, or null if it does not differ.
 * @type {(situation: Situation, now: Moment, isWriting?: boolean) => WayBack | null}
 */
export function wayBack(situation, now, isWriting = false) {
  const { names, away, awaited, isUnknown } = situation;
  if (isUnknown) return null;
  if (!now.members.length) return { words: "Waiting for a member to answer …", actions: [], isPassing: true };
  if (now.refusing.length) return { words: refusalWords(now), actions: [] };
  /** @type {(name: string) => boolean} */
  const isLeaving = (name) => awaited.some(({ command, member }) => command === "remove" && member === name);
  const staying = now.members.filter(({ name }) => names.includes(name) && !isLeaving(name));
  const differing = staying.filter((member) => runs(member) === Object.hasOwn(away, member.name));
  // Only a member that runs can be told to change a link. One between two members that stay away does not matter.
  const ends = atWrongLinks(situation, now);
  const canBeTold = ends.some(runs);
  const matters = canBeTold || ends.some(({ name }) => !Object.hasOwn(away, name));
  const network = matters ? networkWayBack(situation, now) : null;
  const rewiring = network?.actions ?? [];
  const starts = differing.filter((member) => !runs(member)).map(bringBack);
  const lacksWriter = situation.isWriting && !isWriting;
  const words = [
    ...memberWords(differing, away),
    ...(network ? [network.words] : []),
    ...(lacksWriter ? ["The page has stopped writing, but this step needs a write each second."] : []),
  ];
  const actions = [
    ...differing.filter(runs).map(({ name }) => ({ command: away[name], member: name })),
    ...(canBeTold ? [...rewiring, ...starts] : [...starts, ...rewiring]),
    // A loop in a terminal would not turn the page's writer on, so this action has no line.
    ...(lacksWriter ? [{ write: true, line: "" }] : []),
  ];
  return actions.length ? { words: words.join(" "), actions } : null;
}

/**
 * Returns what the members still have to do by themselves in a situation that they are in, or null.
 * A majority has to follow one leader, and without a majority nobody may lead.
 * @type {(situation: Situation, now: Moment) => WayBack | null}
 */
export function settling({ names, links, sides, isHeld, isUnknown }, now) {
  if (isUnknown || isHeld || !areSame(links, now.cuts.links)) return null;
  const { leader, quorum } = now;
  /** @type {(words: string) => WayBack} */
  const waiting = (words) => ({ words: `Waiting for ${words} …`, actions: [], isPassing: true });
  const running = now.members.filter(runs);
  const groups = (sides.length ? sides : [names]).map((side) => running.filter(({ name }) => side.includes(name)));
  const majority = groups.find((group) => group.length >= quorum);
  if (!majority) return leader ? waiting(`${leader.name} to notice that it has no majority`) : null;
  if (!leader || !majority.some(({ name }) => name === leader.name)) return waiting("the members to elect a leader");
  const behind = majority.filter((member) => !member.answers || member.leader !== leader.name);
  return behind.length ? waiting(`${list(behind.map(({ name }) => name))} to follow ${leader.name}`) : null;
}
