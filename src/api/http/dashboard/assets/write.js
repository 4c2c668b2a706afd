// The form that writes a key, and the time at which each peer had that write.

import { ResultLine, post } from "./api.js";
import { KeyedList, byId, fill, html, isolated, offerPeers } from "./dom.js";
import { nameOf } from "./feed.js";
import { duration, plural } from "./format.js";
import { stampText } from "./inspect.js";

/** @import { View } from "./feed.js" */

const UNTRACKED = {
  refused: " failed, so it has no arrival times.",
  unknown: " may or may not have happened. Inspect the key to see which peers have it.",
  applied: " has happened, but has no arrival times.",
};

export class WritePanel {
  #peer = byId("write-peer", HTMLSelectElement);
  #value = byId("write-value", HTMLInputElement);
  #rows = new KeyedList(byId("spread"), () => {
    const [name, bar, time] = [html("bdi"), html("span"), html("span", "figure")];
    return { element: html("li", "", name, html("span", "bar", bar), time), name, bar, time };
  });

  constructor() {
    const result = new ResultLine("write");
    byId("write-form").onsubmit = (event) => {
      event.preventDefault();
      const key = byId("write-key", HTMLInputElement).value;
      result.run(async () => {
        const reply = await post("dashboard/write", { peer: this.#peer.value, key, value: this.#value.value });
        return [`Acknowledged in ${duration(reply.acknowledged_ms)} as `, ...stampText(reply)];
      });
    };
  }

  /** Points the form at this peer and moves the focus to it. @param {string} peer */
  choose(peer) {
    this.#peer.value = peer;
    this.#value.focus();
    this.#value.select();
  }

  /** @param {View} view */
  show(view) {
    const { spread } = view;
    const isFirst = this.#peer.length === 0;
    offerPeers(this.#peer, view.peers);
    if (isFirst) this.#peer.value = view.observer;

    const peers = view.peers.filter((peer) => !view.shards || spread?.holders.includes(peer.id));
    const rows = this.#rows.sync(spread && !spread.untracked ? peers.map((peer) => peer.id) : []);
    if (!spread) return fill(byId("spread-summary"));
    const origin = isolated(nameOf(view, spread.from));
    if (spread.untracked) return fill(byId("spread-summary"), "The write at ", origin, UNTRACKED[spread.untracked]);
    const times = peers.flatMap((peer) => spread.arrived_ms[peer.id] ?? []);
    const isComplete = times.length === peers.length;
    const longest = Math.max(...times, isComplete ? 0 : spread.elapsed_ms);
    const all = view.shards ? `${plural(peers.length, "replica")} of shard ${spread.shard}` : `${peers.length} peers`;
    const reach = isComplete ? `${view.shards && peers.length === 1 ? "the" : "all"} ${all} in` : `${times.length} of ${all} after`;
    fill(byId("spread-summary"), "From ", origin, ` to ${reach} ${duration(longest)}.`);
    rows.forEach((row, at) => {
      const time = spread.arrived_ms[peers[at].id];
      const isWaiting = time === undefined;
      row.element.classList.toggle("waiting", isWaiting);
      row.bar.style.width = `${isWaiting ? 100 : (100 * time) / (longest || 1)}%`;
      fill(row.name, peers[at].name);
      fill(row.time, isWaiting ? "not yet" : duration(time));
    });
  }
}
