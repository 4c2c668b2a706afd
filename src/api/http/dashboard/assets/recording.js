// The messages and replica states of the last minute, polled from `dashboard/timeline`.

import { request } from "./api.js";

/**
 * @typedef {object} Message
 * @property {number} id
 * @property {string} from
 * @property {string} to
 * @property {string} kind
 * @property {string} text `{from}` and `{to}` stand for the peers.
 * @property {string[]} commands
 * @property {number | null} slot
 * @property {number} sent
 * @property {number | null} arrived
 * @property {boolean} isIdle A repair that brought nothing new, a digest that led to none, or one more lost forward.
 *
 * @typedef {{at: number, changes: boolean, proposes: number | null}} Arrival With what it made its receiver do.
 * @typedef {{recorded: number, committed: number, applied: number, is_primary: boolean}} LogPosition
 * @typedef {{origin: string, writer: string, ranges: [number, number][]}} Holding
 * @typedef {{mode: string, log: LogPosition | null, vector: Holding[]}} Position
 * @typedef {{number: number, summary: string, commands: string[]}} Slot
 * @typedef {{at: number, position: Position, slots: Map<number, Slot>}} State One replica from `at` on.
 */

const POLL_INTERVAL_MS = 200;
const RETRY_INTERVAL_MS = 2000;
const MESSAGES_MAX = 20_000;
const STATES_MAX = 2000;
export const SLOTS_MAX = 500;
/** The summary of a slot that only fills the log. */
export const EMPTY = "no command";
/** A position lists this many writers, so a change of further ones does not show. */
const WRITERS_MAX = 16;
/** How long one end's note of a message waits for the other's. */
const PAIRING_MS = 15_000;
/** How long a replica may take to act on a message. */
const HANDLING_MS = 20;

export class Recording {
  /** By the time they were sent. @type {Message[]} */
  messages = [];
  /** @type {Map<string, State[]>} */
  states = new Map();
  showsCommands = true;
  hasGaps = false;
  /** Why the last request failed, or "". */
  problem = "";
  /** How long the last request took, which is how old its news are. */
  delayMs = 0;
  /** @type {Map<string, string>} */
  #cursors = new Map();
  /** @type {Map<string, Message[]>} */
  #unarrived = new Map();
  /** @type {Map<string, Arrival[]>} */
  #unsent = new Map();
  /** What each replica may still be acting on. @type {Map<string, Arrival[]>} */
  #handled = new Map();
  #count = 0;
  #isOpen = true;

  /** Polls until it is closed. @param {string} shard Empty unless the cluster is partitioned. */
  constructor(shard) {
    if (shard) this.#cursors.set("shard", shard);
    this.#poll();
  }

  close() {
    this.#isOpen = false;
  }

  /** The state of a replica at a time, or its first. @param {string} peer @param {number} at */
  stateOf(peer, at) {
    const states = this.states.get(peer);
    return states?.findLast((state) => state.at <= at) ?? states?.[0];
  }

  /** The slot that a message is about, as its sender last knew it. @param {Message} message */
  slotOf({ from, slot }) {
    return slot === null ? undefined : this.states.get(from)?.at(-1)?.slots.get(slot);
  }

  /** @param {number} at */
  forgetBefore(at) {
    this.messages = this.messages.filter((message) => message.sent >= at).slice(-MESSAGES_MAX);
    for (const states of this.states.values()) {
      states.splice(0, Math.max(states.findLastIndex((state) => state.at <= at), states.length - STATES_MAX));
    }
  }

  async #poll() {
    while (this.#isOpen) {
      const asked = performance.now();
      try {
        if (!document.hidden) {
          this.#add(await request(`dashboard/timeline?${new URLSearchParams([...this.#cursors])}`, { background: true }));
          this.delayMs = performance.now() - asked;
        }
        this.problem = "";
      } catch (error) {
        this.problem = error instanceof Error ? error.message : String(error);
      }
      await new Promise((resolve) => setTimeout(resolve, this.problem ? RETRY_INTERVAL_MS : POLL_INTERVAL_MS));
    }
  }

  /** @param {{at_ms: number, shows_commands: boolean, peers: {id: string, cursor: number, has_gaps: boolean, notes: any[]}[]}} reply */
  #add({ at_ms, shows_commands, peers }) {
    this.showsCommands = shows_commands;
    this.hasGaps = peers.some((peer) => peer.has_gaps);
    for (const { id, cursor, has_gaps, notes } of peers) {
      this.#cursors.set(id, String(cursor));
      for (const note of notes) {
        if (note.position) this.#addState(id, note);
        // A replica notes what it receives, then its position if that has changed, then what it sends.
        const handled = this.#handled.get(id) ?? [];
        if (note.from) {
          const isUnknown = has_gaps || this.states.get(id)?.at(-1)?.position.vector.length === WRITERS_MAX;
          const arrival = { at: note.at, changes: isUnknown, proposes: null };
          this.#handled.set(id, [...handled.filter((it) => note.at - it.at < HANDLING_MS), arrival]);
          append(this.#unsent, `${note.from} ${id} ${note.identity}`, arrival);
        }
        for (const arrival of handled) {
          arrival.changes ||= "position" in note;
          if (note.kind === "proposal") arrival.proposes = note.slot;
        }
        if (note.to) this.#handled.delete(id);
        for (const to of note.to ?? []) {
          const { kind, text, commands, slot } = note;
          // While a primary is replaced, dozens of forwards go to the one that is down.
          const before = kind === "forward" && this.messages.findLast((it) => it.kind === kind && it.from === id && it.to === to);
          const isIdle = before ? before.arrived === null && note.at - before.sent < PAIRING_MS : kind === "digest";
          const message = { id: ++this.#count, from: id, to, kind, text, commands, slot, sent: note.at, arrived: null, isIdle };
          this.messages.push(message);
          append(this.#unarrived, `${id} ${to} ${note.identity}`, message);
        }
      }
    }
    this.messages.sort((a, b) => a.sent - b.sent);
    this.#pair(at_ms);
  }

  /** Pairs each arrival with the last equal message before it. @param {number} now */
  #pair(now) {
    const oldest = now - PAIRING_MS;
    /** @type {Map<Message, boolean>} */
    const repairs = new Map();
    for (const [key, arrivals] of this.#unsent) {
      const sent = this.#unarrived.get(key) ?? [];
      // Two clocks may be off by more than a fast link takes.
      const rest = arrivals.filter(({ at, changes, proposes }) => {
        if (!sent.length || now - at < HANDLING_MS) return at >= oldest;
        const [message] = sent.splice(Math.max(0, sent.findLastIndex((it) => it.sent <= at)), 1);
        message.arrived = Math.max(at, message.sent + 0.001);
        if (["delta", "decision"].includes(message.kind) && message.slot === null) repairs.set(message, changes);
        if (message.kind === "forward") Object.assign(message, { slot: proposes, isIdle: false });
        return false;
      });
      if (rest.length) this.#unsent.set(key, rest);
      else this.#unsent.delete(key);
    }
    repairs.forEach((changes, repair) => this.#judgeRepair(repair, changes));
    for (const [key, sent] of this.#unarrived) {
      while (sent.length && sent[0].sent < oldest) sent.shift();
      if (!sent.length) this.#unarrived.delete(key);
    }
  }

  /** A repair that changes its receiver also makes its digest worth seeing. @param {Message} repair @param {boolean} changes */
  #judgeRepair(repair, changes) {
    repair.isIdle = !changes;
    // A delta can answer the digest that rides on another, so the round's last digest may go either way.
    const ends = [repair.from, repair.to];
    const digest = changes && this.messages.findLast((it) => it.kind === "digest" && ends.includes(it.from) && ends.includes(it.to) && it.sent < repair.sent);
    if (digest) digest.isIdle = false;
  }

  /** @param {string} peer @param {{at: number, position: Position, slots: Slot[]}} note */
  #addState(peer, { at, position, slots: changed }) {
    let slots = this.states.get(peer)?.at(-1)?.slots ?? new Map();
    if (changed.length > 0) {
      const kept = [...slots].filter(([number]) => number > changed[0].number - SLOTS_MAX);
      slots = new Map([...kept, ...changed.map((slot) => /** @type {const} */ ([slot.number, slot]))]);
    }
    append(this.states, peer, { at, position, slots });
  }
}

/** @template T @param {Map<string, T[]>} lists @param {string} key @param {T} item */
function append(lists, key, item) {
  const list = lists.get(key);
  if (list) list.push(item);
  else lists.set(key, [item]);
}
