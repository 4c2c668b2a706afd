// The pop-up of a peer or link in the ring: its details and the actions on it.

import { ResultLine, post } from "./api.js";
import { byId, fill, html, isolated } from "./dom.js";
import { nameOf } from "./feed.js";
import { age, duration, linkState, plural, rate } from "./format.js";
import { roleOf } from "./peers.js";

/** @import { Link, Peer, View } from "./feed.js" */
/** @typedef {{a: string, b?: string}} Subject A peer, or with `b` a link. */

const MARGIN_PX = 8;

export class Menu {
  #element = byId("menu");
  #result = new ResultLine("menu");
  /** @type {View | null} */
  #view = null;
  /** @type {Subject} */
  #subject = { a: "" };
  /** @type {HTMLElement | SVGElement | null} */
  #anchor = null;
  #isCut = false;
  #isStopped = false;

  /** @param {{write: (peer: string) => void, impair: (subject: Subject) => void}} forms */
  constructor(forms) {
    /** @param {string} path @param {object} body */
    const act = async (path, body) => {
      const subject = this.#subject;
      const succeeded = await this.#result.run(async () => void (await post(path, body)));
      if (subject !== this.#subject) return;
      // The password dialog closes the pop-up, and an error must still be seen.
      this.#element.togglePopover(!succeeded);
      if (succeeded && document.activeElement === document.body) this.#anchor?.focus();
    };
    byId("menu-cut").onclick = () => act("links", { ...this.#subject, cut: !this.#isCut });
    byId("menu-power").onclick = () =>
      act(this.#isStopped ? "peers/start" : "peers/stop", { peer: this.#subject.a });
    byId("menu-slow").onclick = () => {
      this.#element.hidePopover();
      forms.impair(this.#subject);
    };
    byId("menu-write").onclick = () => {
      this.#element.hidePopover();
      forms.write(this.#subject.a);
    };
  }

  /** @param {Subject} subject @param {HTMLElement | SVGElement} anchor */
  open(subject, anchor) {
    this.#subject = subject;
    this.#anchor = anchor;
    this.#result.clear();
    const menu = this.#element;
    menu.togglePopover(true);
    if (this.#view) this.show(this.#view);
    const box = anchor.getBoundingClientRect();
    const left = box.left + box.width / 2 - menu.offsetWidth / 2;
    const top = subject.b ? box.top + box.height / 2 + 2 * MARGIN_PX : box.bottom + MARGIN_PX;
    const { clientWidth, clientHeight } = document.documentElement;
    menu.style.left = `${clamp(left, clientWidth - menu.offsetWidth)}px`;
    menu.style.top = `${clamp(top, clientHeight - menu.offsetHeight)}px`;
    [...menu.querySelectorAll("button")].find((button) => !button.hidden)?.focus();
  }

  /** @param {View} view */
  show(view) {
    this.#view = view;
    if (!this.#element.matches(":popover-open")) return;
    const { a, b } = this.#subject;
    const peer = view.peers.find(({ id }) => id === a);
    const links = view.links.filter((link) => [a, b ?? a].every((id) => id === link.a || id === link.b));
    if (!peer || (b && links.length === 0)) return this.#element.hidePopover();

    this.#isCut = links.length > 0 && links.every((link) => link.cut);
    this.#isStopped = peer.state === "stopped";
    fill(byId("menu-title"), isolated(peer.name), ...(b ? [" ↔ ", isolated(nameOf(view, b))] : []));
    fill(byId("menu-detail"), ...(b ? linkDetail(view, links[0]) : peerDetail(view, peer)));
    fill(byId("menu-cut"), this.#isCut ? "Reconnect" : b ? "Cut" : "Cut off");
    fill(byId("menu-power"), this.#isStopped ? "Start" : "Stop");
    byId("menu-cut").hidden = byId("menu-slow").hidden = !view.can.faults;
    byId("menu-power").hidden = Boolean(b) || !view.can.stop;
    byId("menu-write").hidden = Boolean(b) || peer.state !== "up";
  }
}

/** @param {View} view @param {Peer} peer */
function peerDetail(view, peer) {
  const isUp = peer.state === "up";
  const lines = [
    [peer.state, roleOf(view, peer), plural(peer.keys, "key")].filter(Boolean).join(" · "),
    peer.lag && `Lacks ${plural(peer.lag, "write")}`,
    peer.digest && `${isUp ? "Digest" : "Last digest"} ${peer.digest.slice(0, 16)}`,
    !isUp && peer.seen_ms_ago !== null && `Last seen ${age(peer.seen_ms_ago)} ago`,
  ];
  return lines.flatMap((line) => (line ? [html("span", "", line)] : []));
}

/** @param {View} view @param {Link} link */
function linkDetail(view, link) {
  const measured = [
    link.round_trip_ms !== null && `Round trip ${duration(link.round_trip_ms)}`,
    link.packet_loss !== null && `${Math.round(100 * link.packet_loss)}% of packets lost`,
  ];
  return [
    html("span", "", linkState(link)),
    ...measured.flatMap((line) => (line ? [html("span", "", line)] : [])),
    html("span", "", isolated(nameOf(view, link.a)), ` sends ${rate(link.ab)}`),
    html("span", "", isolated(nameOf(view, link.b)), ` sends ${rate(link.ba)}`),
  ];
}

/** Keeps a coordinate within the window's margins. @param {number} value @param {number} limit */
function clamp(value, limit) {
  return Math.max(MARGIN_PX, Math.min(value, limit - MARGIN_PX));
}
