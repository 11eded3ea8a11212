// The shell commands that are equivalent to the buttons.

import { etcdctlLine } from "./words.js";

export const NOTE = "The equivalent commands for a terminal:";
export const scenarios = []; // those that only this source has

const SIGNALS = { kill: "-9", stop: "-TERM", pause: "-STOP", resume: "-CONT" };

// Returns the plain shell command for a member, if it has a process, and the one of `miniraft cluster`.
export function commandLines(command, member, cluster) {
  return [plainLine(command, member, cluster) ?? "", clusterLine(command, member.name, cluster)];
}

function plainLine(command, member, cluster) {
  if (command === "restart") return cluster.members.get(member.name).start;
  return member.pid ? `kill ${SIGNALS[command]} ${member.pid}` : null;
}

function clusterLine(command, name, cluster) {
  return `miniraft cluster ${command} ${name}${cluster.arguments}`;
}

// Returns the shell command for an action of a scenario.
export function actionLine(what, moment, cluster) {
  if (what.operation) return etcdctlLine(what, cluster);
  if (what.post) return "";
  if (!what.command) {
    return what.write ? "while sleep 1; do etcdctl-py put counter $((n+=1)); done" : "Ctrl-C";
  }
  const member = moment.members.find((each) => each.name === what.member);
  const plain = what.command === "restart" ? null : plainLine(what.command, member, cluster);
  const line = clusterLine(what.command, what.member, cluster);
  return plain ? `${plain}   # or ${line}` : line;
}

export const processWords = (member) => (member.pid ? `pid ${member.pid}` : "no process");
