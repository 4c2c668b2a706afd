// Groups the peers by digest and gives each group a slot, which selects its colour and mark.
//
// A digest changes with every write, so a colour derived from it would strobe. Instead, a group
// inherits the slot that its members had, and full agreement is always slot 0.

/** @import { View } from "./feed.js" */
/** @typedef {Map<string, number>} Slots The slot of each peer that is up and has a digest. */

/** One for each colour-blind-safe colour in style.css. Numbers would suggest an order. */
const MARKS = "●▲◆★▼✚✿◐";
/** Under steady writes, a disagreement stays on screen for this long. */
const HOLD_MS = 2000;
/** Writes are steady if all but one of this many views brought a new digest. */
const RECENT_VIEWS = 5;

/** @param {number} slot */
export function version(slot) {
  return MARKS[slot] ?? "≠";
}

/** The value of `data-slot` that colours an element. @param {number} slot */
export function colour(slot) {
  return slot < MARKS.length ? String(slot) : "more";
}

export class Versions {
  /** @type {Slots} */
  slots = new Map();
  /** Whether writes arrive steadily, so that changes of colour are slowed down. */
  busy = false;
  /** @type {boolean[]} */
  #hadNewDigest = [];
  /** @type {Map<string, string[]>} */
  #groups = new Map();
  #shownAt = 0;
  #differedAt = 0;

  /** @param {View} view @param {number} now In milliseconds. */
  update(view, now) {
    /** @type {Map<string, string[]>} */
    const groups = new Map();
    for (const { id, state, digest } of view.peers) {
      if (state === "up" && digest) groups.set(digest, [...(groups.get(digest) ?? []), id]);
    }
    const isNew = (/** @type {string} */ digest) => !this.#groups.has(digest);
    this.#hadNewDigest = [...this.#hadNewDigest, [...groups.keys()].some(isNew)].slice(-RECENT_VIEWS);
    this.busy = this.#hadNewDigest.filter(Boolean).length >= RECENT_VIEWS - 1;
    if (groups.size > 1) this.#differedAt = now;

    // Only a disagreement is ever held: the page never shows an agreement that has ended.
    const ids = [...groups.values()].flat();
    const samePeers = ids.length === this.slots.size && ids.every((id) => this.slots.has(id));
    const since = groups.size > 1 ? this.#shownAt : this.#differedAt;
    const showsDisagreement = new Set(this.slots.values()).size > 1;
    if (!(this.busy && samePeers && showsDisagreement && now - since < HOLD_MS)) {
      // Larger groups choose first; among equals, the one whose data did not change.
      const ranked = [...groups].sort(
        ([a, inA], [b, inB]) => inB.length - inA.length || Number(isNew(a)) - Number(isNew(b)),
      );
      this.slots = assign(ranked.map(([, members]) => members), this.slots);
      this.#shownAt = now;
    }
    this.#groups = groups;
  }
}

/** @param {string[][]} groups @param {Slots} previous @returns {Slots} */
function assign(groups, previous) {
  /** @type {Map<string[], number>} */
  const chosen = new Map();
  const isFree = (/** @type {number} */ slot) => ![...chosen.values()].includes(slot);
  // Slots stay below the number of groups, so two versions always get the first two.
  for (const group of groups) {
    const held = group.flatMap((id) => previous.get(id) ?? []);
    const count = (/** @type {number} */ slot) => held.filter((it) => it === slot).length;
    const usable = [...new Set(held)].filter((slot) => slot < groups.length && isFree(slot));
    if (usable.length > 0) chosen.set(group, usable.sort((a, b) => count(b) - count(a))[0]);
  }
  for (const group of groups) {
    if (!chosen.has(group)) chosen.set(group, groups.findIndex((_, slot) => isFree(slot)));
  }
  return new Map([...chosen].flatMap(([group, slot]) => group.map((id) => [id, slot])));
}
