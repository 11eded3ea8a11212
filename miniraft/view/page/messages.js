// The messages between members, from a source that reports each one.

/** @import { Message } from "./types.js" */

const KEPT = 10_000;

export class Messages {
  /** @type {Map<Message["id"], Message>} */
  #byId = new Map();

  /** @param {Message} message replaces an earlier one with its id */
  add(message) {
    this.#byId.set(message.id, message);
    for (const id of this.#byId.keys()) {
      if (this.#byId.size <= KEPT) break;
      this.#byId.delete(id);
    }
  }

  /** @param {number} time */
  underWay(time) {
    return [...this.#byId.values()].filter((message) => message.time <= time && time < (message.arrives ?? Infinity));
  }

  /**
   * Returns when a leader's message last reached a member within a span of time, or 0.
   * @param {string} name
   * @param {number} after
   * @param {number} until
   */
  lastFromLeader(name, after, until) {
    let last = 0;
    for (const { to, type, arrives, fate } of this.#byId.values()) {
      if (arrives <= after || arrives > until || to !== name || fate === "dropped") continue;
      if (type === "heartbeat" || type === "append") last = Math.max(last, arrives);
    }
    return last;
  }
}
