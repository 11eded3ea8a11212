// The shell commands that are equivalent to the buttons.

import { etcdctlLine, quote } from "./words.js";
import { lineOfSource } from "./preparation.js";

export { firstElection } from "./first-election.js";
export const NOTE = "The equivalent commands for a terminal:";
export const scenarios = []; // those that only this source has

const SIGNALS = { kill: "-9", stop: "-TERM", pause: "-STOP", resume: "-CONT" };

// Returns the plain shell command for a member, if it has a process, and the one of `miniraft cluster`.
export function commandLines(command, member, cluster) {
  return [plainLine(command, member, cluster) ?? "", clusterLine(command, member.name, cluster)];
}

function plainLine(command, member, cluster) {
  if (command === "restart") return cluster.members.get(member?.name)?.start;
  return member?.pid && SIGNALS[command] ? `kill ${SIGNALS[command]} ${member.pid}` : null;
}

function clusterLine(command, name, cluster) {
  return lineOfSource(cluster, command, name) || `miniraft cluster ${command}${name ? ` ${quote(name)}` : ""}${cluster.arguments}`;
}

function networkLine({ post, body }, cluster) {
  const groups = body?.groups?.map((names) => quote(names.join(","))).join(" ");
  const command = post === "/heal" ? "heal" : post === "/partition" && groups ? "partition" : "";
  if (!command) return "";
  const line = cluster.commands[command] ?? `miniraft cluster ${command}${groups ? " {groups}" : ""}${cluster.arguments}`;
  return line.replace("{groups}", () => groups);
}

// Ctrl-C does not always end a loop around `docker compose exec`, so under Compose the loop runs in the container.
function loopLine({ source, etcdctl }) {
  const loop = (program) => `while sleep 1; do ${program} put counter $((n+=1)); done`;
  return source === "compose" ? etcdctl.replace(/\S+$/, (program) => `sh -c ${quote(loop(program))}`) : loop(etcdctl);
}

// Returns the shell command for an action of a scenario.
export function actionLine(what, _moment, cluster) {
  if (what.operation) return etcdctlLine(what, cluster);
  if (what.post) return networkLine(what, cluster);
  if (!what.command) return what.write ? loopLine(cluster) : "";
  return clusterLine(what.command, what.member, cluster);
}

export const processWords = (member) => (member.pid ? `pid ${member.pid}` : "");
