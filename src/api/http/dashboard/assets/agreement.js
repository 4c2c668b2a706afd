// Tracks which replicas of a partitioned cluster differ from the other replicas of their shard.
//
// Under load a replica differs in one view and agrees in the next. A difference is therefore shown for
// a while, so that the page does not flicker. An agreement that has ended is never shown.

/** @import { View } from "./feed.js" */
/** @import { Slots } from "./versions.js" */

const HOLD_MS = 2000;

/** How a peer is marked in the ring, by slot. */
export const MARKS = [
  { symbol: "=", text: "up to date" },
  { symbol: "≠", text: "differs" },
];

export class Agreement {
  /** An index into `MARKS` for each peer that is up and has reported. @type {Slots} */
  slots = new Map();
  /** The number of shards with a replica that differs. */
  differing = 0;
  /** When each replica last differed. @type {Map<string, number>} */
  #differedAt = new Map();

  /** @param {View} view @param {number} now In milliseconds. */
  update({ peers, shards }, now) {
    const before = this.#differedAt;
    const reporting = peers.filter((peer) => peer.state === "up" && peer.lag !== null);
    this.slots = new Map(reporting.map((peer) => [peer.id, 0]));
    this.#differedAt = new Map();
    const differing = new Set();
    for (const { id, replicas } of shards?.list ?? []) {
      for (const { peer, state, differs } of replicas) {
        const at = differs ? now : before.get(`${id}/${peer}`);
        if (at === undefined || now - at >= HOLD_MS || state !== "serving") continue;
        this.#differedAt.set(`${id}/${peer}`, at);
        this.slots.set(peer, 1);
        differing.add(id);
      }
    }
    this.differing = differing.size;
  }

  /** @param {number} shard @param {string} peer */
  differs(shard, peer) {
    return this.#differedAt.has(`${shard}/${peer}`);
  }
}
