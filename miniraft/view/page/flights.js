// What moves between the members. Real members report no single messages, and theirs take a millisecond. So the page
// replays slowly what their state shows must have been sent.

import { HEARD_MS } from "./election.js";
import { wayOf } from "./way.js";

/** @import { History } from "./history.js" */
/** @import { Entry, Member, Message, Moment } from "./types.js" */

/**
 * @typedef {object} Flight
 * @property {string} id
 * @property {string} from
 * @property {string} to
 * @property {string} kind "heartbeat", "entry", "ack", "ask", "granted", "refused" or "other"
 * @property {number} time
 * @property {number} arrives
 * @property {boolean} lost
 * @property {Message} [message]
 */

export const LEG_MS = 420;
const HEARTBEAT_LEG_MS = 600;

/** @param {Message} message */
function kindOf({ type, fields }) {
  if (type.includes("vote")) {
    if (!type.endsWith("reply")) return "ask";
    return fields.granted === false || fields.reject || fields.rejected ? "refused" : "granted";
  }
  if (type.endsWith("reply")) return "ack";
  return type === "heartbeat" ? type : type === "append" || type === "snapshot" ? "entry" : "other";
}

/** @type {(message: Message) => Flight} */
export const flightOf = (message) => {
  const { id, from, to, time, arrives, fate } = message;
  return { id: `message ${id}`, from, to, time, arrives, kind: kindOf(message), lost: fate === "dropped", message };
};

/** @type {(moment: Moment, from: string, to: Member) => boolean} */
const reaches = ({ cuts }, from, to) =>
  to.status === "running" && !cuts.links.some((link) => link.includes(from) && link.includes(to.name));

export class Replay {
  legMs = LEG_MS; // of a message from one member to another
  /** @type {Flight[]} */
  #flights = [];
  /** @type {Map<string, Member>} */
  #before = new Map();
  /** @type {{entry: Entry, begun: number, station: number} | null} */
  #write = null;
  /** @type {Entry | undefined} */
  #lastEntry;
  #heartbeatAt = 0;
  #sent = 0;

  /** The station of the way that the replayed write is at. */
  get station() {
    return this.#write?.station ?? Infinity;
  }

  /** Forgets what it has seen, so that nothing is replayed that happened while nobody watched. */
  reset() {
    this.#flights = [];
    this.#before.clear();
    this.#write = null;
    this.#heartbeatAt = 0;
  }

  /**
   * Returns the flights that are under way, after starting those for what has changed since the last call.
   * @param {Moment} moment
   * @param {History} history
   * @param {number} now
   * @param {number} heartbeatEveryMs
   */
  advance(moment, history, now, heartbeatEveryMs) {
    const entry = history.latest("written")?.entry;
    if (entry && entry !== this.#lastEntry && this.#before.size && !this.#write)
      this.#write = { entry, begun: now, station: -1 };
    this.#lastEntry = entry;
    this.#followWrite(moment, history, now);
    for (const member of moment.members) {
      const before = this.#before.get(member.name);
      if (!before) continue;
      if (member.received?.time !== before.received?.time) this.#election(member, moment, now);
      const grew = member.log && before.log && member.log.last > before.log.last;
      if (grew && !this.#write && member.leader) this.#send(member.leader, member.name, "entry", now);
    }
    this.#before = new Map(moment.members.map((member) => [member.name, member]));
    this.#flights = this.#flights.filter((flight) => flight.arrives > now);
    if (now - this.#heartbeatAt >= heartbeatEveryMs && !this.#write) this.#heartbeats(moment, now);
    return this.#flights.filter((flight) => flight.time <= now);
  }

  /** @type {(from: string, to: string, kind: string, time: number, lost?: boolean) => void} */
  #send(from, to, kind, time, lost = false) {
    const same = this.#flights.some((one) => one.from === from && one.to === to && one.kind === kind);
    if (from === to || same) return;
    this.#sent += 1;
    const arrives = time + (kind === "heartbeat" ? HEARTBEAT_LEG_MS : this.legMs);
    this.#flights.push({ id: String(this.#sent), from, to, kind, time, arrives, lost });
  }

  /** @type {(moment: Moment, now: number) => void} */
  #heartbeats(moment, now) {
    this.#heartbeatAt = now;
    for (const { name, role, status, pulse } of moment.members) {
      if (role !== "leader" || status !== "running" || !pulse) continue;
      for (const member of moment.members) {
        const heard = reaches(moment, name, member) && (member.pulse?.silenceMs[name] ?? Infinity) < HEARD_MS;
        this.#send(name, member.name, "heartbeat", now, !heard);
      }
    }
  }

  /** @type {(candidate: Member, moment: Moment, now: number) => void} */
  #election({ name, received }, moment, now) {
    if (!received?.term) return;
    for (const voter of moment.members.filter((member) => member.votes)) {
      const { cast } = voter;
      const vote =
        received.votes.find(({ member }) => member === voter.name) ??
        (cast?.term === received.term ? cast.votes.find(({ member }) => member === name) : undefined);
      this.#send(name, voter.name, "ask", now, !vote && !reaches(moment, name, voter));
      if (vote) this.#send(voter.name, name, vote.granted ? "granted" : "refused", now + this.legMs);
    }
  }

  /** @type {(moment: Moment, history: History, now: number) => void} */
  #followWrite(moment, history, now) {
    const write = this.#write;
    if (!write) return;
    const way = wayOf(write.entry, moment, history);
    const { origin } = write.entry;
    const skipped = origin && origin !== way?.leader ? 0 : 1; // the leader has received it itself
    const station = skipped + Math.floor((now - write.begun) / this.legMs);
    if (!way || station > 3) this.#write = null;
    if (!way || station === write.station) return;
    write.station = station;
    if (station === 0) this.#send(origin, way.leader, "entry", now);
    for (const member of moment.members) {
      const has = way.holders.includes(member.name);
      if (station === 1)
        this.#send(way.leader, member.name, "entry", now, !has && !reaches(moment, way.leader, member));
      if (station === 2 && has) this.#send(member.name, way.leader, "ack", now);
    }
    if (station === 3 && way.state === "answered") this.#send(way.leader, origin, "ack", now);
  }
}
