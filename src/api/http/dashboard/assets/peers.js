// The peers of the ring. Each is a button with its name, in the colour of its version.

import { MARKS } from "./agreement.js";
import { KeyedList, byId, fill, html, rovingFocus, setAttributes } from "./dom.js";
import { plural } from "./format.js";
import { colour, version } from "./versions.js";

/** @import { Peer, View } from "./feed.js" */
/** @import { Layout, Place } from "./layout.js" */
/** @import { Slots } from "./versions.js" */

/** A longer name is shortened in its disc, and written out beside it. */
const LETTERS_MAX = 7;
const graphemes = new Intl.Segmenter();
const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");

export class PeerDiscs {
  #group = byId("peers");
  #keepTabStop = rovingFocus(this.#group);
  #list;

  /** @param {(id: string, anchor: HTMLElement) => void} onChoose */
  constructor(onChoose) {
    this.#list = new KeyedList(this.#group, (id) => {
      const [initials, badge] = [html("bdi"), html("span", "badge")];
      const disc = html("span", "disc", initials);
      const name = html("bdi", "name");
      const note = html("span", "note");
      const label = html("span", "label", name, note);
      const element = html("button", "peer", disc, badge, html("span", "crown"), label);
      setAttributes(element, { tabindex: -1, "aria-haspopup": "dialog" });
      element.addEventListener("click", () => onChoose(id, element));
      return { element, disc, initials, badge, name, note, label, spread: /** @type {number | undefined} */ (NaN) };
    });
  }

  /** @param {View} view @param {Slots} slots @param {Layout} layout */
  show(view, slots, layout) {
    this.#group.dataset.labels = layout.labels;
    this.#group.style.setProperty("--radius", `${layout.radius}px`);
    this.#group.style.setProperty("--label-width", `${layout.labelWidth}px`);
    this.#list.sync(view.peers.map((peer) => peer.id)).forEach((row, at) => {
      const peer = view.peers[at];
      const slot = slots.get(peer.id);
      const mark = slot === undefined ? null : markOf(view, slot);
      const role = roleOf(view, peer);
      const lag = peer.lag ? `${peer.concurrent ? "lacks" : "behind by"} ${plural(peer.lag, "write")}` : "";
      const notes = peer.state === "up" ? [role, lag] : [peer.state];
      const note = notes.filter(Boolean).join(" · ") || plural(peer.keys, "key");
      const summary = `${peer.name}: ${[...(mark ? [mark.text] : []), note].join(", ")}`;
      setAttributes(row.element, {
        "aria-label": summary,
        title: summary,
        "data-slot": slot === undefined ? "none" : colour(slot),
        "data-role": role,
      });
      const letters = [...graphemes.segment(peer.name)].map((it) => it.segment);
      const fits = letters.length <= LETTERS_MAX;
      fill(row.initials, fits ? peer.name : [...letters.slice(0, 3), "…", ...letters.slice(-3)].join(""));
      row.disc.style.setProperty("--letters", String(Math.min(letters.length, LETTERS_MAX + 1)));
      fill(row.badge, mark ? mark.symbol : peer.state === "stopped" ? "■" : "?");
      fill(row.name, fits && layout.labels === "stacked" ? "" : peer.name);
      fill(row.note, note);
      place(row.element, row.label, layout.places[at], layout);

      const spread = view.spread && peer.id in view.spread.arrived_ms ? view.spread.id : undefined;
      if (spread !== undefined && spread !== row.spread && !Number.isNaN(row.spread)) pulse(row.disc);
      row.spread = spread;
    });
    this.#keepTabStop();
  }
}

/** @param {View} view @param {number} slot */
function markOf(view, slot) {
  return view.shards ? MARKS[slot] : { symbol: version(slot), text: `group ${slot + 1}` };
}

/** Roles exist in strong mode only. With shards, the map shows them. @param {View} view @param {Peer} peer */
export function roleOf(view, peer) {
  if (view.mode !== "strong") return "";
  return view.primary === peer.id && peer.state === "up" ? "primary" : peer.voter ? "voter" : "";
}

/**
 * Moves a peer to its place and puts its label outside the ring.
 * @param {HTMLElement} element @param {HTMLElement} label @param {Place} place @param {Layout} layout
 */
function place(element, label, { x, y, angle }, layout) {
  element.style.left = `${x}px`;
  element.style.top = `${y}px`;
  const [dx, dy] = [Math.cos(angle), Math.sin(angle)];
  const sideways = dx < -0.01 ? "left" : "right";
  let side = dy < -0.1 ? "above" : "below";
  if (layout.labels === "radial") side = `radial-${sideways}`;
  else if (layout.places.length > 6 && Math.abs(dx) > 0.5) side = sideways;
  setAttributes(label, { "data-side": side });
  element.style.setProperty("--angle", `${angle}rad`);
}

/** Marks the arrival of the dashboard's write. @param {HTMLElement} disc */
function pulse(disc) {
  if (reducedMotion.matches) return;
  const { backgroundColor } = getComputedStyle(disc);
  const boxShadow = [`0 0 0 0 ${backgroundColor}`, `0 0 0 ${disc.offsetWidth / 3}px transparent`];
  disc.animate({ boxShadow }, { duration: 900, easing: "ease-out" });
}
