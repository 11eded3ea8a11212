// Replaces the shell commands of the buttons, as there is no shell here, by descriptions.

import { splitVote } from "./split_vote.js";
import { etcdctlLine } from "./words.js";

export { firstElectionWithTie as firstElection } from "./split_vote.js";
export const NOTE = "What the button does:";
export const scenarios = [splitVote];

const MEANINGS = {
  kill: "the process ends immediately, without a clean shutdown",
  stop: "the process shuts down; a leader first transfers its leadership",
  pause: "the process is suspended: connections stay open, but it does not respond",
  resume: "the suspended process continues",
  restart: "a new process starts with the same data; a running one is stopped first",
  remove: "the cluster takes it off its list, and its data is deleted",
  replace: "it is removed, and a member without data joins under its name",
};

export const commandLines = (command, { name }) => [`${command} ${name}: ${MEANINGS[command]}`, ""];
export const actionLine = (what, _moment, cluster) => (what.operation ? etcdctlLine(what, cluster) : "");
export const processWords = () => "";
