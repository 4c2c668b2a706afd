// Draws the messages on the ring's links, where they were at one instant.

import { KeyedList, byId, setAttributes, svg } from "./dom.js";

/** @import { View } from "./feed.js" */
/** @import { Layout } from "./layout.js" */
/** @import { Message } from "./recording.js" */

/** A message stays at its receiver for this long, or a fast link would show nothing. */
const LINGER_MS = 600;
/** Longer than the slowest link takes. */
const FLIGHT_MS_MAX = 15_000;
const DRAWN_MAX = 40;
const HEIGHT = 20;

/** When a message arrived, or else when its link should deliver it. @param {Message} message @param {View} view */
export function dueAt({ from, to, sent, arrived }, view) {
  return arrived ?? sent + Math.max(1, linkOf(from, to, view)?.latency_ms ?? 0);
}

export class MessageMarks {
  #marks;

  /** @param {(id: number) => void} onChoose */
  constructor(onChoose) {
    this.#marks = new KeyedList(byId("messages", SVGGElement), (key) => {
      const [id, kind] = key.split(" ");
      const width = 14 + 7 * kind.length;
      const pill = svg("rect", { x: -width / 2, y: -HEIGHT / 2, width, height: HEIGHT, rx: HEIGHT / 2 });
      const element = svg("g", { class: "message", "data-message": kind }, pill, svg("text", {}, kind));
      // A moving mark is gone before a click ends.
      element.addEventListener("pointerdown", () => onChoose(Number(id)));
      return { element };
    });
  }

  /**
   * Returns whether a message is on its way.
   * @param {Message[]} messages By the time they were sent.
   * @param {{view: View, layout: Layout, at: number, speed: number, chosen: Message | null}} scene
   */
  show(messages, { view, layout, at, speed, chosen }) {
    const places = new Map(view.peers.map((peer, index) => [peer.id, layout.places[index]]));
    /** @type {Map<string, number[]>} */
    const taken = new Map();
    const drawn = [];
    for (let index = messages.length - 1; index >= 0 && drawn.length < DRAWN_MAX; index--) {
      const message = messages[index];
      if (message.sent > at) continue;
      if (message.sent < at - FLIGHT_MS_MAX) break;
      const [from, to, due] = [places.get(message.from), places.get(message.to), dueAt(message, view)];
      if (!from || !to || (at > due + LINGER_MS * speed && message !== chosen)) continue;
      const link = linkOf(message.from, message.to, view);
      const isLost = message.arrived === null && (!link?.up || link.cut);
      const state = isLost ? "lost" : at >= due ? "arrived" : "flying";
      const share = Math.min(isLost ? 0.35 : 1, (at - message.sent) / (due - message.sent));

      const length = Math.max(1, Math.hypot(to.x - from.x, to.y - from.y));
      const [dx, dy, rim] = [(to.x - from.x) / length, (to.y - from.y) / length, layout.radius + 14];
      const along = rim + share * Math.max(0, length - 2 * rim);
      // Each direction keeps to its right. Marks that would overlap move further out.
      const lane = taken.get(message.from + message.to) ?? [];
      const row = lane.filter((other) => Math.abs(other - along) < 2 * HEIGHT).length;
      if (row > (state === "flying" ? 2 : 0) && message !== chosen) continue;
      taken.set(message.from + message.to, [...lane, along]);
      const out = HEIGHT * (0.65 + row);
      drawn.push({ message, state, x: from.x + dx * along - dy * out, y: from.y + dy * along + dx * out });
    }
    drawn.sort((a, b) => Number(a.message === chosen) - Number(b.message === chosen) || a.message.id - b.message.id);
    const marks = this.#marks.sync(drawn.map(({ message }) => `${message.id} ${message.kind}`));
    drawn.forEach(({ message, state, x, y }, index) => {
      const transform = `translate(${x.toFixed(1)} ${y.toFixed(1)})`;
      setAttributes(marks[index].element, { transform, "data-flight": state, "data-chosen": message === chosen });
    });
    return drawn.some(({ state }) => state === "flying");
  }
}

/** @param {string} from @param {string} to @param {View} view */
function linkOf(from, to, { links }) {
  return links.find(({ a, b }) => (a === from && b === to) || (a === to && b === from));
}
