// The forms that cut, slow and heal links, and that stop and start peers.

import { ResultLine, post } from "./api.js";
import { byId, offerPeers } from "./dom.js";

/** @import { View } from "./feed.js" */
/** @import { Subject } from "./menu.js" */

export class FaultsPanel {
  #a = byId("fault-a", HTMLSelectElement);
  #b = byId("fault-b", HTMLSelectElement);
  #peer = byId("power-peer", HTMLSelectElement);
  #latency = byId("latency", HTMLInputElement);
  #result = new ResultLine("faults");

  constructor() {
    byId("cut").onclick = () => this.#change({ cut: true });
    byId("reconnect").onclick = () => this.#change({ cut: false });
    byId("fault-form").onsubmit = (event) => {
      event.preventDefault();
      const loss = byId("loss", HTMLInputElement).valueAsNumber / 100;
      this.#change({ latency_ms: this.#latency.valueAsNumber, loss });
    };
    byId("heal").onclick = () => this.#send("links/heal", {});
    byId("stop").onclick = () => this.#send("peers/stop", { peer: this.#peer.value });
    byId("start").onclick = () => this.#send("peers/start", { peer: this.#peer.value });
  }

  /** @param {View} view */
  show({ peers, can }) {
    offerPeers(this.#a, peers, "every peer");
    offerPeers(this.#b, peers, "every peer");
    offerPeers(this.#peer, peers);
    byId("fault-fields", HTMLFieldSetElement).disabled = !can.faults;
    byId("heal", HTMLButtonElement).disabled = !can.faults;
    byId("faults-off").hidden = can.faults;
    byId("power").hidden = !can.stop;
  }

  /** Points the form at these links and moves the focus to it. @param {Subject} subject */
  choose({ a, b }) {
    this.#a.value = a;
    this.#b.value = b ?? "";
    this.#latency.focus();
  }

  /** @param {{cut?: boolean, latency_ms?: number, loss?: number}} fault */
  #change(fault) {
    const [a, b] = [this.#a.value, this.#b.value].filter(Boolean);
    if (a && a === b) this.#result.fail("A link joins two peers: choose two different ones.");
    else this.#send("links", { a, b, ...fault });
  }

  /** @param {string} path @param {object} body */
  #send(path, body) {
    this.#result.run(async () => void (await post(path, body)));
  }
}
