// The replicas side by side: their logs in strong mode, their version vectors in eventual mode.

import { byId, fill, html, isolated } from "./dom.js";
import { worded } from "./embedding.js";
import { EMPTY, SLOTS_MAX } from "./recording.js";

/** @import { Peer } from "./feed.js" */
/** @import { Holding, State } from "./recording.js" */
/** @typedef {{peer: Peer, state: State}} Column */

/** How many of a writer's latest writes are drawn as boxes. */
const BOXES_MAX = 8;
const MARKS = { applied: "✓", committed: "●", recorded: "○", missing: "" };

export class LogTable {
  #frame = byId("logs");
  /** @type {unknown[]} */
  #drawn = [];

  /** @param {(slot: number) => void} onChoose */
  constructor(onChoose) {
    this.#frame.onclick = ({ target }) => {
      const slot = target instanceof Element && target.closest("tr")?.dataset.slot;
      if (slot) onChoose(Number(slot));
    };
    new ResizeObserver(() => this.#scroll(true)).observe(this.#frame);
  }

  /** @param {Column[]} columns @param {number | null} chosenSlot */
  show(columns, chosenSlot) {
    const inputs = [chosenSlot, ...columns.flatMap(({ peer, state }) => [peer.name, peer.state, state])];
    if (inputs.length === this.#drawn.length && inputs.every((it, at) => it === this.#drawn[at])) return;
    this.#drawn = inputs;
    const frame = this.#frame;
    const isAtEnd = frame.querySelector(".chosen") !== null || frame.scrollHeight - frame.scrollTop - frame.clientHeight < 30;
    const isStrong = columns.some(({ state }) => state.position.log);
    byId("timeline").dataset.shows = isStrong ? "logs" : "vectors";
    const heads = columns.map((column) => heading(column, isStrong));
    fill(byId("log-heads"), ...(isStrong ? ["Slot", "Entry"] : ["Writer"]).map((it) => html("th", "", it)), ...heads);
    fill(byId("log-rows"), ...(isStrong ? slotRows(columns, chosenSlot) : vectorRows(columns)));
    this.#scroll(isAtEnd);
  }

  /** Brings the chosen slot into view, or else the last. @param {boolean} toEnd */
  #scroll(toEnd) {
    const [frame, chosen] = [this.#frame, this.#frame.querySelector(".chosen")];
    if (chosen instanceof HTMLElement) frame.scrollTop = chosen.offsetTop + chosen.offsetHeight + 2 - frame.clientHeight;
    else if (toEnd && byId("timeline").dataset.shows === "logs") frame.scrollTop = frame.scrollHeight;
  }
}

/** @param {Column} column @param {boolean} isStrong */
function heading({ peer, state: { position: { log } } }, isStrong) {
  const role = peer.state !== "up" ? peer.state : !isStrong ? "" : log?.is_primary ? "primary" : log ? "backup" : "no vote";
  const head = html("th", "", isolated(peer.name), html("small", "", role));
  head.scope = "col";
  return head;
}

/** @param {Column[]} columns @param {number | null} chosenSlot */
function slotRows(columns, chosenSlot) {
  const last = Math.max(...columns.map(({ state }) => state.position.log?.recorded ?? 0));
  const count = Math.min(last, SLOTS_MAX);
  /** @type {{first: number, last: number, isEmpty: boolean, cells: HTMLElement[]}[]} */
  const rows = [];
  for (let number = last - count + 1; number <= last; number++) {
    const cells = [entryCell(columns, number), ...columns.map(({ state }) => statusCell(state, number))];
    // A change of the primary takes dozens of empty slots, which would push the commands out of view.
    // They share one row, with the marks of the last.
    const isEmpty = number !== chosenSlot && columns.every(({ state }) => (state.slots.get(number)?.summary ?? EMPTY) === EMPTY);
    const above = rows.at(-1);
    if (isEmpty && above?.isEmpty && cells[0].isEqualNode(above.cells[0])) Object.assign(above, { last: number, cells });
    else rows.push({ first: number, last: number, isEmpty, cells });
  }
  return rows.map((row) => {
    const numbers = row.first === row.last ? String(row.first) : `${row.first}–${row.last}`;
    const element = html("tr", row.first === chosenSlot ? "chosen" : "", html("th", "", numbers), ...row.cells);
    element.dataset.slot = String(row.first);
    return element;
  });
}

/** What a slot holds; until it is committed, every proposal for it. @param {Column[]} columns @param {number} number */
function entryCell(columns, number) {
  const holder = columns.find(({ state }) => (state.position.log?.committed ?? 0) >= number && state.slots.has(number));
  const slots = (holder ? [holder] : columns).flatMap(({ state }) => state.slots.get(number) ?? []);
  const texts = new Set(slots.map((slot) => slot.commands.map(worded).join("; ") || slot.summary));
  return html("td", slots.some((slot) => slot.commands.length) ? "entry" : "entry summary", isolated([...texts].join(" or ")));
}

/** @param {State} state @param {number} number */
function statusCell({ position: { log }, slots }, number) {
  if (!log) return html("td");
  const status = number <= log.applied ? "applied" : number <= log.committed ? "committed" : slots.has(number) ? "recorded" : "missing";
  const mark = html("span", "mark", MARKS[status]);
  mark.role = "img";
  mark.ariaLabel = status;
  return html("td", status, mark);
}

/** @param {Column[]} columns */
function vectorRows(columns) {
  const all = columns.flatMap(({ state }) => state.position.vector);
  const writers = [...new Map(all.map((it) => [it.origin, it.writer]))];
  writers.sort(([, a], [, b]) => a.localeCompare(b, "en", { numeric: true }));
  return writers.map(([origin, writer]) => {
    const last = Math.max(...all.filter((it) => it.origin === origin).map((it) => it.ranges.at(-1)?.[1] ?? 0));
    const cells = columns.map(({ state }) => vectorCell(state.position.vector.find((it) => it.origin === origin), last));
    return html("tr", "", html("th", "", isolated(writer)), ...cells);
  });
}

/** @param {Holding | undefined} holding @param {number} last The newest write that any replica holds. */
function vectorCell(holding, last) {
  const ranges = holding?.ranges ?? [];
  const count = Math.min(last, BOXES_MAX);
  const boxes = Array.from({ length: count }, (_, index) => {
    const number = last - count + index + 1;
    return html("span", ranges.some(([first, end]) => first <= number && number <= end) ? "held" : "gap");
  });
  const text = ranges.map(([first, end]) => (first === end ? first : `${first}–${end}`)).join(", ") || "none";
  return html("td", "vector", html("div", "", html("span", "boxes", ...boxes), html("span", "ranges", text)));
}
