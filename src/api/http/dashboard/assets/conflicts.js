// The list of recent conflicts. It names keys, so it is fetched apart from the open event stream.

import { Locked, ResultLine, hasPassword, request } from "./api.js";
import { KeyedList, byId, fill, html, isolated } from "./dom.js";
import { age, plural } from "./format.js";
import { versionLines } from "./inspect.js";

/** @import { View } from "./feed.js" */
/** @import { Version } from "./inspect.js" */
/** @typedef {{key: string, winner: Version, loser: Version, seen_at: string, ago_ms: number}} Conflict */

const SHOWN_MAX = 20;
const REFRESH_MS = 1000;
const RETRY_MS = 10_000;

export class ConflictsPanel {
  #result = new ResultLine("conflicts");
  #unlock = byId("unlock");
  /** @type {Conflict[]} */
  #conflicts = [];
  #fetchedAt = 0;
  #fetchedCount = 0;
  #nextFetchAt = 0;
  #count = 0;
  #rows;

  /** @param {(key: string) => void} onInspect */
  constructor(onInspect) {
    this.#unlock.onclick = () => this.#fetch(false);
    this.#rows = new KeyedList(byId("conflict-list"), (identity) => {
      /** @type {Conflict} */
      const { key, winner, loser } = JSON.parse(identity);
      const button = html("button", "key", isolated(key));
      button.title = "Inspect this key";
      button.onclick = () => onInspect(key);
      const seen = html("span", "hint");
      const title = html("div", "title", button, seen);
      return { element: html("li", "", title, ...versionLines(winner, [loser])), seen };
    });
  }

  /** @param {View} view @param {number} now */
  show(view, now) {
    this.#count = view.conflicts;
    const isLocked = !this.#unlock.hidden && !hasPassword();
    if (this.#count !== this.#fetchedCount && now >= this.#nextFetchAt && !isLocked) this.#fetch(true);

    const total = `${plural(this.#count, "conflict")} so far.`;
    const rule = isLocked ? "The list needs the password." : "The higher stamp wins.";
    fill(byId("conflict-count"), this.#count ? `${total} ${rule}` : "No concurrent writes to a key so far.");
    // Several peers can report the same conflict.
    const distinct = new Map(this.#conflicts.map((it) => [JSON.stringify({ ...it, seen_at: "", ago_ms: 0 }), it]));
    const shown = [...distinct].slice(0, SHOWN_MAX);
    this.#rows.sync(shown.map(([identity]) => identity)).forEach((row, at) => {
      const [, { seen_at, ago_ms }] = shown[at];
      fill(row.seen, "at ", isolated(seen_at), `, ${age(ago_ms + now - this.#fetchedAt)} ago`);
    });
  }

  /** @param {boolean} background */
  async #fetch(background) {
    const count = this.#count;
    let pause = REFRESH_MS;
    this.#nextFetchAt = Infinity;
    try {
      this.#conflicts = await request("dashboard/conflicts", { background });
      this.#fetchedAt = performance.now();
      this.#fetchedCount = count;
      this.#unlock.hidden = true;
      this.#result.clear();
    } catch (error) {
      if (error instanceof Locked) this.#unlock.hidden = false;
      else {
        this.#result.fail(error);
        pause = RETRY_MS;
      }
    }
    this.#nextFetchAt = performance.now() + pause;
  }
}
