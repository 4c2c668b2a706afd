// The replicas side by side: their logs in strong mode, their version vectors in eventual mode.

import { byId, fill, html, isolated } from "./dom.js";
import { SLOTS_MAX } from "./recording.js";

/** @import { Peer } from "./feed.js" */
/** @import { Holding, Slot, State } from "./recording.js" */
/** @typedef {{peer: Peer, state: State}} Column */

/** How many of a writer's latest writes are drawn as boxes. */
const BOXES_MAX = 8;
const EMPTY = "no command";
const MARKS = { applied: "✓", committed: "●", recorded: "○", missing: "" };

export class LogTable {
  #frame = byId("logs");
  /** @type {unknown[]} */
  #drawn = [];

  /** @param {Column[]} columns @param {number | null} chosenSlot */
  show(columns, chosenSlot) {
    const inputs = [chosenSlot, ...columns.flatMap(({ peer, state }) => [peer.name, peer.state, state])];
    if (inputs.length === this.#drawn.length && inputs.every((it, at) => it === this.#drawn[at])) return;
    this.#drawn = inputs;
    const frame = this.#frame;
    const isAtEnd = frame.scrollHeight - frame.scrollTop - frame.clientHeight < 30;
    const isStrong = columns.some(({ state }) => state.position.log);
    byId("timeline").dataset.shows = isStrong ? "logs" : "vectors";
    const heads = columns.map((column) => heading(column, isStrong));
    fill(byId("log-heads"), html("th", "", isStrong ? "Slot" : "Writes of"), ...heads);
    fill(byId("log-rows"), ...(isStrong ? slotRows(columns, chosenSlot) : vectorRows(columns)));
    const chosen = frame.querySelector(".chosen");
    if (chosen instanceof HTMLElement) frame.scrollTop = chosen.offsetTop - frame.clientHeight / 2;
    else if (isStrong && isAtEnd) frame.scrollTop = frame.scrollHeight;
  }
}

/** A command whose arguments shrink at their start, because the end tends to differ. @param {string} text */
function command(text) {
  const [name, ...rest] = text.split(" ");
  const element = html("code", "command", html("b", "", name), html("span", "", isolated(rest.join(" "))));
  element.title = text;
  return element;
}

/** @param {Column} column @param {boolean} isStrong */
function heading({ peer, state: { position: { log } } }, isStrong) {
  const role = peer.state !== "up" ? peer.state : !isStrong ? "" : log?.is_primary ? "primary" : log ? "backup" : "no vote";
  const progress = log ? [html("small", "", `applied ${log.applied}`)] : [];
  const head = html("th", "", html("span", "", isolated(peer.name), role ? ` · ${role}` : ""), ...progress);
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
    // A voter that caught up from another's data has no record of its own.
    const holder = columns.find(({ state }) => (state.position.log?.committed ?? 0) >= number && state.slots.has(number));
    const committed = holder?.state.slots.get(number);
    const cells = columns.map(({ state }) => slotCell(state, number, committed));
    // A change of the primary takes dozens of empty slots, which would push the commands out of view.
    const isEmpty = number !== chosenSlot && columns.every(({ state }) => (state.slots.get(number)?.summary ?? EMPTY) === EMPTY);
    const above = rows.at(-1);
    if (isEmpty && above?.isEmpty && cells.every((cell, at) => cell.isEqualNode(above.cells[at]))) above.last = number;
    else rows.push({ first: number, last: number, isEmpty, cells });
  }
  return rows.map((row) => {
    const numbers = row.first === row.last ? String(row.first) : `${row.first}–${row.last}`;
    return html("tr", row.first === chosenSlot ? "chosen" : "", html("th", "", numbers), ...row.cells);
  });
}

/** @param {State} state @param {number} number @param {Slot | undefined} committed */
function slotCell({ position: { log }, slots }, number, committed) {
  if (!log) return html("td");
  const own = slots.get(number);
  const status = number <= log.applied ? "applied" : number <= log.committed ? "committed" : own ? "recorded" : "missing";
  const slot = status === "missing" ? null : (own ?? committed);
  const content = slot?.commands.length === 1 ? command(slot.commands[0]) : html("i", "", slot?.summary ?? "");
  if (slot) content.title = slot.commands.join("\n") || slot.summary;
  const mark = html("span", "mark", MARKS[status]);
  mark.role = "img";
  mark.ariaLabel = status;
  return html("td", status, html("div", "", mark, content));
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
