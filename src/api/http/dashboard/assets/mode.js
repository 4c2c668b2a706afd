// The switch between the consistency modes.

import { Refused, ResultLine, post } from "./api.js";
import { byId, fill, isolated, setAttributes } from "./dom.js";
import { plural } from "./format.js";

/** @import { Shards, View } from "./feed.js" */
/** @typedef {{node: string, name: string}} Absent A member that a switch to strong mode can leave out. */

const MODES = ["eventual", "strong"];

/** The alerts that name peers at which a write may not succeed. */
const REFUSING_ALERTS = ["verdict", "writes-refused", "waiting"];

export class ModePanel {
  #result = new ResultLine("mode");
  #offer = byId("mode-offer");

  constructor() {
    for (const mode of MODES) byId(`mode-${mode}`).onclick = () => this.#switchTo(mode, []);
  }

  /** @param {string} mode @param {Absent[]} without */
  #switchTo(mode, without) {
    this.#offer.hidden = true;
    return this.#result.run(async () => {
      try {
        await post(`mode?to=${mode}${without.map(({ node }) => `&without=${node}`).join("")}`);
      } catch (error) {
        if (!(error instanceof Refused && error.reply?.without?.length)) throw error;
        this.#offerWithout(error.reply.without);
        throw new Error("Some members are down, so nothing was changed. Start them, or leave them out.");
      }
    });
  }

  /** @param {Absent[]} absent */
  #offerWithout(absent) {
    const button = byId("mode-without");
    const names = absent.flatMap(({ name }, at) => [at ? ", " : "", isolated(name)]);
    fill(button, "Switch to strong without ", ...names);
    button.onclick = () => this.#switchTo("strong", absent);
    this.#offer.hidden = false;
  }

  /** @param {View} view */
  show(view) {
    document.body.dataset.mode = view.mode;
    if (view.mode === "strong" && !this.#offer.hidden) {
      this.#offer.hidden = true;
      this.#result.clear();
    }
    for (const mode of MODES) setAttributes(byId(`mode-${mode}`), { "aria-pressed": mode === view.mode });
    fill(byId("mode-detail"), ...detail(view));
  }
}

/** @param {View["mode"]} mode @param {Shards} shards */
function shardDetail(mode, { list, target_mode }) {
  if (mode === "strong") return "Each shard has its own primary. A write needs a majority of that shard's voters.";
  const settled = list.filter((shard) => shard.settled).length;
  return `Mixed: ${settled} of ${plural(list.length, "shard")} switched to ${target_mode} mode.`;
}

/** Claims only what the peers have reported. @param {View} view */
function eventualDetail({ peers, shards, alerts }) {
  const noun = shards ? "replica" : "peer";
  const behind = peers.filter((peer) => peer.state === "up" && peer.mode === "strong");
  if (behind.length > 0) {
    const names = behind.flatMap(({ name }, at) => [at ? ", " : "", isolated(name)]);
    return ["Still in strong mode: ", ...names, `. A ${noun} refuses writes until it hears of the switch.`];
  }
  const reachable = peers.every((peer) => peer.state === "up") ? "" : "reachable ";
  const except = alerts.some(({ kind }) => REFUSING_ALERTS.includes(kind)) ? ", except as the alerts say" : "";
  return [`Every ${reachable}${noun} accepts writes and gossips them${except}.`];
}

/** @param {View} view */
function detail(view) {
  if (view.mode === "eventual" && !view.switching) return eventualDetail(view);
  if (view.shards) return [shardDetail(view.mode, view.shards)];
  if (view.switching) return ["Switching…"];
  const voters = view.peers.filter((peer) => peer.voter).length;
  const peer = view.peers.find(({ id }) => id === view.primary);
  const state = peer && peer.state !== "up" ? ` (${peer.state})` : "";
  const primary = peer ? ["Primary: ", isolated(peer.name), state] : ["No primary"];
  return [...primary, `. A write needs ${Math.floor(voters / 2) + 1} of ${plural(voters, "voter")}.`];
}
