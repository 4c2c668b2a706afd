// The list of recent conflicts. It names keys, so it is fetched apart from the open event stream.

import { Locked, ResultLine, hasPassword, request } from "./api.js";
import { KeyedList, byId, fill, html, isolated } from "./dom.js";
import { age } from "./format.js";
import { versionLines } from "./inspect.js";

/** @import { View } from "./feed.js" */
/** @import { Version } from "./inspect.js" */
/** @typedef {Version & {change: string, field: string | null, value: string | null, omitted: string | null}} Write */
/** @typedef {{key: string, database: number, winner: Write, loser: Write, seen_at: string, ago_ms: number}} Conflict */

const SHOWN_MAX = 20;
const TEXT_LENGTH_MAX = 256;
const REFRESH_MS = 1000;
const RETRY_MS = 10_000;

/** Records also change without a new conflict: they outlast restarts, expire and are cleared. */
const STALE_MS = 5000;

export class ConflictsPanel {
  #result = new ResultLine("conflicts");
  #unlock = byId("unlock");
  /** @type {Conflict[]} */
  #conflicts = [];
  #fetchedAt = -Infinity;
  #fetchedCount = 0;
  #nextFetchAt = 0;
  #count = 0;
  #rows;

  /** @param {(key: string) => void} onInspect */
  constructor(onInspect) {
    this.#unlock.onclick = () => this.#fetch(false);
    this.#rows = new KeyedList(byId("conflict-list"), (identity) => {
      /** @type {Conflict} */
      const { key, database, winner, loser } = JSON.parse(identity);
      const button = html("button", "key", isolated(start(key)));
      button.title = "Inspect this key";
      button.onclick = () => onInspect(key);
      button.disabled = database > 0;
      if (database > 0) button.append(` in database ${database}`);
      const seen = html("span", "hint");
      const title = html("div", "title", button, seen);
      const [won, lost] = versionLines(winner, [loser]);
      return { element: html("li", "", title, won, writeLine(winner), lost, writeLine(loser)), seen };
    });
  }

  /** @param {View} view @param {number} now */
  show(view, now) {
    this.#count = view.conflicts;
    const isLocked = !this.#unlock.hidden && !hasPassword();
    const isStale = this.#count !== this.#fetchedCount || now - this.#fetchedAt > STALE_MS;
    if (isStale && now >= this.#nextFetchAt && !isLocked) this.#fetch(true);

    const distinct = new Map(this.#conflicts.map((it) => [JSON.stringify({ ...it, seen_at: "", ago_ms: 0 }), it]));
    const shown = [...distinct].slice(0, SHOWN_MAX);
    const listed = `The ${distinct.size > SHOWN_MAX ? `latest ${SHOWN_MAX} conflicts` : "higher stamp wins"}.`;
    const none = this.#count > 0 ? "No lost value is recorded." : "No concurrent writes to a key so far.";
    fill(byId("conflict-count"), isLocked ? "The list needs the password." : shown.length > 0 ? listed : none);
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

/** A key or field can have 64 kB. @param {string} text */
function start(text) {
  const characters = [...text];
  return characters.length > TEXT_LENGTH_MAX ? `${characters.slice(0, TEXT_LENGTH_MAX).join("")}…` : text;
}

/** What a write did: a string's value, or else the command with its field and value. @param {Write} write */
function writeLine({ change, field, value, omitted }) {
  const line = html("p", "written");
  if (omitted === "expired") line.append(html("span", "hint", "No longer known: its TTL has ended"));
  else if (change === "none" && value === null) line.append(html("span", "hint", "The key expired"));
  else if (change === "incrby") {
    const advice = html("span", "hint", "(also from before the conflict: do not add it again)");
    line.append(html("span", "hint", "This node's total"), " ", html("code", "value", isolated(value ?? "")), " ", advice);
  } else {
    if (change !== "set") line.append(html("span", "hint", change.toUpperCase()), " ");
    const shown = change === "expire" ? new Date(Number(value)).toLocaleString() : value;
    for (const text of [field, shown]) if (text !== null) line.append(html("code", "value", isolated(start(text))), " ");
    if (omitted) line.append(html("span", "hint", "shortened"));
  }
  return line;
}
