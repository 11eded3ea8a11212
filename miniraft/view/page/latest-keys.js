// Decides which keys the picture shows beside the members while no lesson runs.

/** @import { History } from "./history.js" */
/** @import { Entry, Moment } from "./types.js" */

/**
 * @typedef {object} Interest
 * @property {boolean} mayReadAll whether the page may read keys that its user has not named, as "Keys" does
 * @property {string[]} named the keys that the user has named in the form
 */

/** @typedef {{time: number, entry: Entry}} Written */

const LONGEST_KEY = 100; // characters; a record may have only the beginning of a longer one
const LOOKED_AT = 200; // of the latest writes
// Nobody types so many keys in so short a time. They would change faster than the page can read them.
const BUSY = { keys: 6, withinMs: 3000 };

/** @type {(written: Written[], timeMs: number) => boolean} */
function isBusy(written, timeMs) {
  const recent = written.filter(({ time }) => timeMs - time < BUSY.withinMs);
  return new Set(recent.map(({ entry }) => entry.key)).size >= BUSY.keys;
}

/** @type {(entry: Entry, now: Moment) => boolean} */
function isCommitted({ index, term }, { members }) {
  const logs = members.flatMap(({ log }) => (log && log.commit >= index ? [log] : []));
  const isOverwritten = logs.some(({ entries }) => entries.some((one) => one.index === index && one.term !== term));
  return logs.length > 0 && !isOverwritten;
}

/**
 * Returns the last keys that were put, by the page or by any other client. A put that has failed does not
 * displace a key that the members have.
 * @type {(history: History, now: Moment, timeMs: number, count: number, interest: Interest) => string[]}
 */
export function latestKeys({ requests, others }, now, timeMs, count, { mayReadAll, named }) {
  /** @type {Written[]} */
  const written = others.get("written")?.slice(-LOOKED_AT) ?? [];
  // The logs also have puts from before the viewer started. Compose restarts it to resize the cluster.
  const logged = now.members.flatMap(({ log }) => log?.entries ?? []).map((entry) => ({ time: 0, entry }));
  const followsAll = mayReadAll && !isBusy(written, timeMs);
  const ofAnyClient = [...written, ...logged]
    // A backslash stands for bytes that are no text, so that is not the key itself.
    .filter(({ entry: { key } }) => (followsAll || named.includes(key)) && !key.includes("\\"))
    .map(({ time, entry }) => ({ ...entry, time, ok: isCommitted(entry, now) }));
  const puts = [...requests.slice(-LOOKED_AT), ...ofAnyClient]
    .filter(({ operation, key }) => operation === "put" && key.length <= LONGEST_KEY)
    .sort(
      (one, other) =>
        Number(other.ok) - Number(one.ok) || other.time - one.time || (other.index ?? 0) - (one.index ?? 0),
    );
  return [...new Set(puts.map(({ key }) => key))].slice(0, count).sort();
}
