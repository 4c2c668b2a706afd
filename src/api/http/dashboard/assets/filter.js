// Which messages the timeline shows and steps through: the ticked kinds, or those of one write.

import { byId, fill } from "./dom.js";
import { worded } from "./embedding.js";
import { EMPTY } from "./recording.js";

/** @import { Message, Recording } from "./recording.js" */
/** @typedef {number | string} Write A slot in strong mode, a command in eventual mode. */

const OFFERED_MAX = 30;

export class Filter {
  /** The write that is followed. @type {Write | null} */
  write = null;
  #select = byId("follow", HTMLSelectElement);

  /** @param {(write: Write | null) => void} onFollow */
  constructor(onFollow) {
    this.#select.onchange = () => onFollow(JSON.parse(this.#select.value));
  }

  /** @param {Recording} recording */
  apply(recording) {
    const { write } = this;
    const ticked = new Set([...byId("kinds").querySelectorAll("input")].filter((it) => it.checked).map((it) => it.value));
    const isIdle = (/** @type {Message} */ it) => it.isIdle || (it.slot !== write && recording.slotOf(it)?.summary === EMPTY);
    const all = recording.messages.filter((it) => ticked.has(it.kind) && (ticked.has("idle") || !isIdle(it)));
    return write === null ? all : all.filter((it) => writesOf(it).includes(write));
  }

  /** Lists the latest writes, newest first. @param {Recording} recording */
  offer(recording) {
    /** @type {Map<Write | null, string>} */
    const labels = new Map([[null, this.write === null ? "Follow a write…" : "All writes"]]);
    for (const message of recording.messages.toReversed()) {
      for (const write of writesOf(message)) {
        if (labels.has(write) || (labels.size > OFFERED_MAX && write !== this.write)) continue;
        const slot = recording.slotOf(message);
        if (typeof write === "string") labels.set(write, worded(write));
        else if (slot && (slot.summary !== EMPTY || write === this.write)) labels.set(write, `Slot ${write}: ${worded(slot.commands[0] ?? slot.summary)}`);
      }
    }
    fill(this.#select, ...[...labels].map(([write, label]) => new Option(label, JSON.stringify(write))));
    if (this.#select.value !== JSON.stringify(this.write)) this.#select.value = JSON.stringify(this.write);
  }
}

/** Leaves out remarks, such as that on the cluster's own data. @param {Message} message @returns {Write[]} */
export function writesOf({ slot, commands }) {
  return slot === null ? commands.filter((it) => !/^[…(]/.test(it)) : [slot];
}
