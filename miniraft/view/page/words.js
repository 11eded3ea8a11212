// Formats times, sizes, quorums, roles and etcdctl commands.

import { quoteInvisible, visible } from "./text.js";

export function clock(time) {
  const date = new Date(time);
  const two = (number) => String(number).padStart(2, "0");
  const thousandths = String(date.getMilliseconds()).padStart(3, "0");
  return `${two(date.getHours())}:${two(date.getMinutes())}:${two(date.getSeconds())}.${thousandths}`;
}

// Keeps each number on one line with its unit. Not for users' keys and values, which may be copied.
export const withUnits = (text) => text.replace(/(\d) (?=(?:ms|s|seconds|B|[KM]iB|[kMG]B)\b)/g, "$1\u00a0");

export const seconds = (ms) => withUnits(ms < 1000 ? `${Math.round(ms)} ms` : `${(ms / 1000).toFixed(1)} s`);

export const list = (names) => (names.length < 2 ? names.join("") : `${names.slice(0, -1).join(", ")} and ${names.at(-1)}`);

export function size(bytes) {
  if (bytes < 1024) return `${bytes}\u00a0B`;
  if (bytes < 1024 ** 2) return `${Math.round(bytes / 1024)}\u00a0KiB`;
  return `${(bytes / 1024 ** 2).toFixed(1)}\u00a0MiB`;
}

// Whether the viewer reaches no member and runs none, so that the cluster may be in any state.
const isOutOfReach = ({ members }) => members.every(({ state }) => state === "unreachable");

function marginWords({ canLose, refusing, alarms, leader }) {
  if (refusing.length) return `no access to ${refusing.length}`;
  if (canLose >= 0) return alarms.length ? `${list(alarms)} alarm: no puts` : `can lose ${canLose}`;
  return leader?.heard ? "the others cannot be reached from here" : "quorum lost: no puts or linearizable gets";
}

export function quorumWords(moment) {
  if (isOutOfReach(moment)) return "quorum unknown";
  const { alive, total, quorum, cuts } = moment;
  const lose = marginWords(moment);
  const sides = cuts.sides.map((side) => side.members.length).sort((one, other) => other - one);
  const split = sides.length > 1 ? [`split ${sides.join(" + ")}`] : [];
  // Non-breaking spaces keep each word together with its number.
  return [`alive ${alive}/${total}`, ...split, `quorum ${quorum}`, lose].map((part) => part.replaceAll(" ", "\u00a0")).join(", ");
}

export function leaderWords(moment) {
  const { leader, term, refusing, members, canLose } = moment;
  if (leader) return `${leader.name} leads in term ${leader.term}`;
  if (isOutOfReach(moment)) return "the viewer reaches no member";
  if (refusing.length) return "leader unknown";
  // A quorum may still elect nobody, as when its logs or links do not allow it.
  const isFollowed = members.some((member) => member.votes && member.answers && member.leader);
  return canLose >= 0 && !isFollowed ? "no leader, so no puts" : `no leader${term ? `, term ${term}` : ""}`;
}

export const writerWords = ({ acknowledged, refused, unknown }) =>
  `acknowledged ${acknowledged}, refused ${refused}, outcome\u00a0unknown\u00a0${unknown}`;

export const refusalWords = ({ refusing }) =>
  `The viewer is refused by ${list(refusing.map(({ name }) => name))}: ${refusing[0].refusal}`;

// Returns a member's state in one or two words.
export function roleWords(member) {
  if (member.status === "running") {
    if (!member.role) return "starting";
    if (member.role === "refuses") return "no access";
    return member.role === "follower" && !member.leader ? "no leader" : member.role;
  }
  return member.state || "unknown";
}

// Returns the CSS class for the colour of a term.
export const termClass = (term) => (term ? `t${term % 6}` : "no-term");

// Quotes a word for the shell, if necessary.
export function quote(word) {
  if (visible(word) !== word) return quoteInvisible(word);
  return /^[A-Za-z0-9_@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}

export function etcdctlLine({ operation, key, value, member, serializable }, cluster) {
  const url = cluster.members.get(member)?.url;
  const words = [cluster.etcdctl, operation];
  // Not --endpoints: etcdctl refuses it if the variable is also set, as `miniraft cluster env` does.
  const variable = url && `ETCDCTL_ENDPOINTS=${quote(url)}`;
  const isCompose = url && cluster.source === "compose";
  // In a member's own container, etcdctl-py uses that member. Docker runs nothing in a paused or stopped container.
  if (isCompose && cluster.answering.has(member)) words[0] = words[0].replace(" exec view ", () => ` exec ${quote(member)} `);
  else if (isCompose) words[0] = words[0].replace(" exec ", () => ` exec -e ${variable} `);
  else if (url) words.unshift(variable);
  if (serializable) words.push("--consistency=s");
  if (key.startsWith("-") || value?.startsWith("-")) words.push("--");
  words.push(quote(key));
  if (operation === "put") words.push(quote(value));
  return words.join(" ");
}
