// The shard map: a grid with a row per peer and a column per shard. Every state has its own symbol.

import { KeyedList, byId, fill, html, isolated, setAttributes } from "./dom.js";
import { nameOf } from "./feed.js";
import { plural } from "./format.js";

/** @import { Agreement } from "./agreement.js" */
/** @import { Content } from "./dom.js" */
/** @import { Replica, Shard, View } from "./feed.js" */

/** How many columns Page Up and Page Down move. */
const PAGE_COLUMNS = 16;

const SYMBOLS = { serving: "●", primary: "★", differs: "≠", joining: "+", leaving: "→", down: "×" };

/** Each health's mark in the column header, and its words. */
const HEALTH = {
  healthy: ["", ""],
  forming: ["…", "forming"],
  "under-replicated": ["!", "under-replicated"],
  "no-quorum": ["!!", "no quorum"],
  unavailable: ["!!", "no live replica"],
};

export class ShardMap {
  #grid = byId("shard-grid", HTMLTableElement);
  #filter = byId("shard-filter", HTMLInputElement);
  #columns = new KeyedList(byId("shard-columns"), (shard) => cell(shard, "col"));
  #rows = new KeyedList(byId("shard-rows"), () => {
    const element = html("tr");
    return { element, cells: new KeyedList(element, (shard) => cell(shard, shard ? undefined : "row")) };
  });
  #agreement;
  /** @type {View | null} */
  #view = null;
  /** The grid's one tab stop. @type {HTMLTableCellElement | null} */
  #stop = null;
  /** The id of the shard that is described below the grid, or "". */
  #chosen = "";

  /** @param {Agreement} agreement */
  constructor(agreement) {
    this.#agreement = agreement;
    this.#filter.onchange = () => this.#view && this.show(this.#view);
    this.#grid.addEventListener("keydown", (event) => this.#move(event));
    this.#grid.addEventListener("focusin", ({ target }) => {
      if (!(target instanceof HTMLTableCellElement)) return;
      this.#setStop(target);
      this.#chosen = target.dataset.shard ?? "";
      this.#describe();
    });
  }

  /** @param {View} view */
  show(view) {
    this.#view = view;
    byId("shards").hidden = !view.shards;
    if (!view.shards) return;
    const hadFocus = this.#grid.contains(document.activeElement);
    const shards = view.shards.list.filter((shard) => !this.#filter.checked || this.#needsAttention(shard));
    const keys = ["", ...shards.map((shard) => String(shard.id))];

    const [corner, ...headers] = this.#columns.sync(keys);
    corner.draw(shards.length > 0 ? "Shard" : "No shard needs attention", "", "");
    headers.forEach((header, at) => {
      const { id, health } = shards[at];
      const [mark, words] = HEALTH[health];
      header.draw(`${id}${mark}`, health, [`Shard ${id}`, words].filter(Boolean).join(", "));
    });
    const peers = shards.length > 0 ? view.peers : [];
    this.#rows.sync(peers.map((peer) => peer.id)).forEach((row, at) => {
      const peer = peers[at];
      const [name, ...cells] = row.cells.sync(keys);
      name.draw(peer.name, "", peer.name);
      cells.forEach((it, column) => {
        const replica = shards[column].replicas.find((replica) => replica.peer === peer.id);
        if (!replica) return it.draw("", "", "");
        const { symbol, kind, words } = this.#look(shards[column], replica);
        it.draw(symbol, kind, `${peer.name}, shard ${shards[column].id}: ${words}`);
      });
    });

    if (!this.#stop?.isConnected) {
      this.#setStop((headers[0] ?? corner).element);
      if (hadFocus) this.#stop?.focus();
    }
    this.#describe();
  }

  /** @param {Shard} shard */
  #needsAttention({ id, health, moving, settled, replicas }) {
    const isAmiss = (/** @type {Replica} */ it) => it.state === "down" || this.#agreement.differs(id, it.peer);
    return health !== "healthy" || moving || !settled || replicas.some(isAmiss);
  }

  /** @param {Shard} shard @param {Replica} replica */
  #look(shard, { peer, state, primary, lag, copied_percent }) {
    const differs = this.#agreement.differs(shard.id, peer);
    const role = state === "serving" && primary ? "primary" : state;
    const kind = differs ? "differs" : role;
    const isCopying = copied_percent !== null && state !== "down";
    const words = [
      role,
      isCopying && `${copied_percent}% copied`,
      lag > 0 ? `${plural(lag, "write")} behind` : differs && "differs",
    ];
    let symbol = (differs && primary ? SYMBOLS.primary : "") + SYMBOLS[kind];
    if (state === "joining" && isCopying) symbol = `${copied_percent}%`;
    return { symbol, kind, words: words.filter(Boolean).join(", ") };
  }

  #describe() {
    const view = this.#view;
    const shard = view?.shards?.list.find(({ id }) => String(id) === this.#chosen);
    if (!view || !shard) return fill(byId("shard-detail"), "Click a shard, or use Tab and the arrow keys, for its details.");
    const facts = [
      `slots ${shard.slots.join("–")}`,
      shard.keys !== null && plural(shard.keys, "key"),
      shard.mode,
      HEALTH[shard.health][1],
    ];
    /** @type {Content[]} */
    const replicas = shard.replicas.flatMap((replica) => [
      " · ",
      isolated(nameOf(view, replica.peer)),
      ` ${this.#look(shard, replica).words}`,
    ]);
    fill(byId("shard-detail"), html("b", "", `Shard ${shard.id}`), `: ${facts.filter(Boolean).join(", ")}`, ...replicas);
  }

  /** @param {HTMLTableCellElement} element */
  #setStop(element) {
    if (this.#stop) this.#stop.tabIndex = -1;
    this.#stop = element;
    element.tabIndex = 0;
  }

  /** @param {KeyboardEvent} event */
  #move(event) {
    const row = this.#stop?.parentElement;
    if (!this.#stop || !(row instanceof HTMLTableRowElement)) return;
    /** @type {Record<string, [number, number]>} */
    const steps = {
      ArrowUp: [-1, 0], ArrowDown: [1, 0], ArrowLeft: [0, -1], ArrowRight: [0, 1],
      PageUp: [0, -PAGE_COLUMNS], PageDown: [0, PAGE_COLUMNS], Home: [0, -Infinity], End: [0, Infinity],
    };
    if (!Object.hasOwn(steps, event.key) || event.altKey || event.metaKey) return;
    event.preventDefault();
    const [down, right] = steps[event.key];
    const { cells } = this.#grid.rows[row.rowIndex + down] ?? row;
    cells[Math.min(Math.max(this.#stop.cellIndex + right, 1), cells.length - 1)].focus();
  }
}

/**
 * A cell that touches the DOM only when it changes: the largest map has over 12,000.
 * @param {string} shard Its id, or "" in the column of the peers' names.
 * @param {"col" | "row"} [scope] Makes it a header.
 */
function cell(shard, scope) {
  const element = html(scope ? "th" : "td");
  if (scope) element.scope = scope;
  setAttributes(element, { tabindex: -1, "data-shard": shard });
  let shown = "||";
  /** @param {string} text @param {string} kind @param {string} label */
  const draw = (text, kind, label) => {
    if (shown === `${text}|${kind}|${label}`) return;
    shown = `${text}|${kind}|${label}`;
    fill(element, shard ? text : isolated(text));
    setAttributes(element, { "data-kind": kind, "aria-label": label, title: label });
  };
  return { element, draw };
}
