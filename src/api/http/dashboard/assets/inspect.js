// Shows a key as each peer holds it. Peers with the same answer share an entry.

import { ResultLine, post } from "./api.js";
import { byId, fill, html, isolated, sentence } from "./dom.js";
import { plural } from "./format.js";

/**
 * @typedef {{stamp: string, lamport: string, writer: string}} Version
 * @typedef {object} Inspection
 * @property {string} name
 * @property {string | null} error
 * @property {number | null} group The same for peers that hold the same.
 * @property {string} kind
 * @property {string} preview
 * @property {boolean} truncated
 * @property {Version | null} winner
 * @property {Version[]} losers
 */

export class InspectPanel {
  #key = byId("inspect-key", HTMLInputElement);
  #result = new ResultLine("inspect");

  constructor() {
    byId("inspect-form").onsubmit = (event) => {
      event.preventDefault();
      this.#inspect(this.#key.value);
    };
  }

  /** Inspects this key and moves the focus to the form. @param {string} key */
  choose(key) {
    this.#key.value = key;
    this.#key.focus();
    this.#inspect(key);
  }

  /** @param {string} key */
  async #inspect(key) {
    const succeeded = await this.#result.run(async () => {
      /** @type {{shard: number | null, peers: Inspection[]}} */
      const { shard, peers } = await post("dashboard/inspect", { key });
      peers.sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
      /** @type {Map<string, Inspection[]>} */
      const answers = new Map();
      for (const peer of peers) {
        const answer = peer.error ?? String(peer.group);
        answers.set(answer, [...(answers.get(answer) ?? []), peer]);
      }
      fill(byId("inspection"), ...[...answers.values()].map(entry));
      const time = new Date().toLocaleTimeString();
      const distinct = [...answers.values()].filter(([first]) => !first.error).length;
      const silent = peers.filter((peer) => peer.error).length;
      const rest = silent > 0 ? `, none from ${plural(silent, "peer")}` : "";
      const holders = peers.length > 0 ? names(peers) : ["no peer"];
      const place = shard === null ? [] : [` (shard ${shard}, held by `, ...holders, ")"];
      return [html("code", "", key), ...place, ` at ${time}: ${plural(distinct, "distinct answer")}${rest}`];
    });
    if (!succeeded) fill(byId("inspection"));
  }
}

/** A stamp as people read it: "Lamport 5 at bob".
 * @param {{lamport: string, writer: string | null}} version */
export function stampText({ lamport, writer }) {
  return [`Lamport ${lamport}`, ...(writer === null ? [] : [" at ", isolated(writer)])];
}

/** One line for the version that a key has, and one for each that it beat.
 * @param {Version} winner @param {Version[]} losers */
export function versionLines(winner, losers) {
  return [winner, ...losers].map(({ stamp, lamport, writer }, at) => {
    const role = at > 0 ? "loser" : losers.length > 0 ? "winner" : "writer";
    const tie = at > 0 && lamport === winner.lamport ? " (tie, lower id)" : "";
    const line = html("p", role, html("b", "", role), " ", ...stampText({ lamport, writer }), tie);
    line.title = `Stamp ${stamp}`;
    return line;
  });
}

/** @param {Inspection[]} peers */
function names(peers) {
  return peers.flatMap((peer) => [", ", isolated(peer.name)]).slice(1);
}

/** @param {Inspection[]} peers */
function entry(peers) {
  const { error, kind, preview, truncated, winner } = peers[0];
  const item = html("li", "", html("h3", "", ...names(peers)));
  if (error) item.append(html("p", "failed", ...sentence(error)));
  else if (kind === "none") item.append(html("p", "hint", "No such key"));
  else {
    const note = html("span", "hint", truncated ? `${kind}, shortened` : kind);
    item.append(html("p", "", html("code", "value", preview), " ", note));
  }
  const losers = new Map(peers.flatMap((peer) => peer.losers).map((loser) => [loser.stamp, loser]));
  if (winner) item.append(...versionLines(winner, [...losers.values()]));
  return item;
}
