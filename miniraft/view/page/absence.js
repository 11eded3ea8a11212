// What the page knows of a member that does not run, and so which command brings it back.

import { list, quote } from "./words.js";

/** @import { Action, Cluster, Known, Member, Moment } from "./types.js" */

const LOST_MS = 10_000; // without the web UI's server; an `up` that recreates its container is usually faster

/**
 * Returns "" for a member that runs, and for one that the viewer has never reached. A viewer that does not run the
 * processes goes by its connection: the system closes those of a process that ends, but not of one that is paused.
 * @type {(member: Member | undefined) => "paused" | "ended" | ""}
 */
export function fateOf(member) {
  if (member?.status !== "down") return member?.status === "paused" ? "paused" : "";
  if (member.state !== "unreachable" || member.absence === "closed") return "ended";
  return member.absence === "silent" ? "paused" : "";
}

/** @type {(member: Member) => Action} */
export const bringBack = (member) => ({
  command: fateOf(member) === "paused" ? "resume" : "restart",
  member: member.name,
});

/**
 * Returns the action that does what a step means. "Start n1" has to resume n1 if that was paused instead of killed.
 * @type {(action: Action, now: Moment) => Action}
 */
export function fitted(action, { members }) {
  const member = members.find(({ name }) => name === action.member);
  const bringsBack = action.command === "restart" || action.command === "resume";
  return bringsBack && member?.state === "unreachable" && fateOf(member) ? bringBack(member) : action;
}

/**
 * For a step that needs a crash: says which members were paused instead, or returns "".
 * A source that kills members itself does not take a pause for a kill in the first place.
 * @type {(known: Pick<Known, "now" | "cluster">) => string}
 */
export function unlessAllEnded({ now, cluster }) {
  const paused = now.members.filter((member) => fateOf(member) === "paused").map(({ name }) => name);
  if (!paused.length || cluster.can.includes("kill")) return "";
  return `${list(paused)} ${paused.length > 1 ? "are" : "is"} paused, not killed, and so will not recover from a log.`;
}

/**
 * Whether all members have started again while the viewer was gone too, as after `docker compose kill` and `start`.
 * @type {(known: Pick<Known, "now" | "history" | "begun">) => boolean}
 */
export function haveRestartedUnseen({ now, history, begun }) {
  /** @type {(member: Member) => boolean} */
  const hasRestarted = ({ name }) => history.tracks.get(name)?.process.at(-1)?.started > begun;
  return history.begin > begun && now.members.length > 0 && now.members.every(hasRestarted);
}

/** @type {(commands: Cluster["commands"], before?: string) => [string, string]} */
const askDoctor = ({ doctor = "miniraft doctor" }, before = "") => [`${before}For the cause and the fix: `, doctor];

/** @type {(command: string, names: string[]) => string} */
const lineFor = (command, names) => command.replace("{name}", () => names.map(quote).join(" ")).trimEnd();

/**
 * Says how to bring back members that the viewer does not reach. Without any, it is for all of them. A member that
 * waits, as on an empty data directory, does not answer either.
 * @type {(members: Member[], commands: Cluster["commands"]) => string[][]}
 */
export function bringBackAdvice(members, commands) {
  const { restart, resume, doctor } = commands;
  /** @type {(except: string) => string[]} */
  const namesUnless = (except) => members.filter((member) => fateOf(member) !== except).map(({ name }) => name);
  // Only Compose has a command for doctor, and only its commands take several names.
  if (!doctor) {
    const names = list(members.map(({ name }) => name));
    return [askDoctor(commands, names && `${names} may be stopped, paused, disconnected or waiting. `)];
  }
  const [stopped, paused] = [namesUnless("paused"), namesUnless("ended")];
  return [
    ...(stopped.length || !members.length ? [["If stopped: ", lineFor(restart, stopped)]] : []),
    ...(paused.length ? [["If paused: ", lineFor(resume, paused)]] : []),
    ["If removed, disconnected or waiting: ", doctor],
  ];
}

/**
 * Returns what to type while the cluster takes no puts, each as words and a line. `mayBringBack` is false while a lesson
 * runs, which may need members to stay down.
 * @type {(moment: Moment, commands: Cluster["commands"], mayBringBack: boolean) => string[][]}
 */
export function adviceOf({ leader, members, canLose, refusing, alarms }, commands, mayBringBack) {
  if (refusing.length) return [];
  if (leader) return alarms.length ? [askDoctor(commands)] : [];
  if (!members.length) return bringBackAdvice([], commands);
  const silent = members.filter(({ state }) => state === "unreachable");
  return canLose < 0 && silent.length && mayBringBack ? bringBackAdvice(silent, commands) : [];
}

/**
 * Returns what brings the web UI's own container back, each as words and a line to type; nothing after a short gap.
 * `start` comes first because it keeps the size of the cluster, which `up` does not.
 * @type {(cluster: Cluster, gapMs: number) => [string, string][]}
 */
export function lostServerAdvice({ source, commands }, gapMs) {
  if (source !== "compose" || gapMs < LOST_MS) return [];
  const start = lineFor(commands.restart, []);
  return [
    ["The container view, which serves this page, does not answer. If no “up” is still at work, start it:", start],
    ["Or, if it is paused: ", lineFor(commands.resume, ["view"])],
    ["Or, after “down”: ", start.replace(/start$/, "up -d --wait")],
  ];
}
