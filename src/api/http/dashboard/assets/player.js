// The instant that the page shows: the present, or a past one that stands still or is replayed.
// Times are on the node's clock, in milliseconds. The cluster itself never pauses.

import { byId, fill, setAttributes } from "./dom.js";

/** How far back the page can go. While it is not live, it keeps up to the second number. */
const HISTORY_MS = 60_000;
const PAUSED_HISTORY_MS = 600_000;

export class Player {
  /** @type {"live" | "paused" | "replay"} */
  state = "live";
  /** The instant on display, the oldest one that is kept, and the newest that is known. */
  at = 0;
  start = 0;
  end = 0;
  #tickedAt = 0;
  #toggle = byId("pause");
  #slider = byId("playhead", HTMLInputElement);
  #speed = byId("speed", HTMLSelectElement);

  constructor() {
    this.#toggle.onclick = () => (this.state = this.state === "paused" ? "replay" : "paused");
    byId("live").onclick = () => (this.state = "live");
    this.#slider.oninput = () => this.pauseAt(this.start + ((this.end - this.start) * this.#slider.valueAsNumber) / 1000);
  }

  /** How much time passes on display in 1 ms. */
  get speed() {
    return this.state === "replay" ? Number(this.#speed.value) : 1;
  }

  /** @param {number} at */
  pauseAt(at) {
    this.state = "paused";
    this.at = at;
  }

  /** Starts over on a new clock. @param {number} start */
  restart(start) {
    this.state = "live";
    this.start = this.end = this.at = start;
  }

  /** @param {number} end The newest known instant. @param {number} now The page's own clock. */
  tick(end, now) {
    this.end = Math.max(this.end, end);
    if (this.state === "replay") this.at += (now - this.#tickedAt) * this.speed;
    if (this.state === "replay" && this.at >= this.end) this.state = "live";
    this.#tickedAt = now;
    const isLive = this.state === "live";
    this.start = Math.max(this.start, this.end - (isLive ? HISTORY_MS : PAUSED_HISTORY_MS));
    this.at = isLive ? this.end : Math.max(this.at, this.start);

    const ago = isLive ? "now" : `${((this.end - this.at) / 1000).toFixed(1)} s ago`;
    fill(this.#toggle, this.state === "paused" ? "Play" : "Pause");
    fill(byId("instant"), ago);
    setAttributes(byId("live"), { "aria-pressed": isLive });
    setAttributes(document.body, { "data-time": this.state });
    setAttributes(this.#slider, { "aria-valuetext": ago });
    this.#slider.valueAsNumber = isLive ? 1000 : (1000 * (this.at - this.start)) / Math.max(1, this.end - this.start);
  }
}
