// The switch between the consistency modes.

import { ResultLine, post } from "./api.js";
import { byId, fill, isolated, setAttributes } from "./dom.js";
import { plural } from "./format.js";

/** @import { Shards, View } from "./feed.js" */

const MODES = ["eventual", "strong"];

export class ModePanel {
  constructor() {
    const result = new ResultLine("mode");
    for (const mode of MODES) {
      byId(`mode-${mode}`).onclick = () => result.run(async () => void (await post(`/mode?to=${mode}`)));
    }
  }

  /** @param {View} view */
  show(view) {
    document.body.dataset.mode = view.mode;
    for (const mode of MODES) setAttributes(byId(`mode-${mode}`), { "aria-pressed": mode === view.mode });
    fill(byId("mode-detail"), ...detail(view));
  }
}

/** @param {View["mode"]} mode @param {Shards} shards */
function shardDetail(mode, { list, target_mode }) {
  if (mode === "eventual") return "Every replica accepts writes and gossips them.";
  if (mode === "strong") return "Each shard has its own primary. A write needs a majority of that shard's voters.";
  const settled = list.filter((shard) => shard.settled).length;
  return `Mixed: ${settled} of ${plural(list.length, "shard")} switched to ${target_mode} mode.`;
}

/** @param {View} view */
function detail(view) {
  if (view.shards) return [shardDetail(view.mode, view.shards)];
  if (view.switching) return ["Switching…"];
  if (view.mode === "eventual") return ["Every peer accepts writes and gossips them."];
  const voters = view.peers.filter((peer) => peer.voter).length;
  const peer = view.peers.find(({ id }) => id === view.primary);
  const state = peer && peer.state !== "up" ? ` (${peer.state})` : "";
  const primary = peer ? ["Primary: ", isolated(peer.name), state] : ["No primary"];
  return [...primary, `. A write needs ${Math.floor(voters / 2) + 1} of ${plural(voters, "voter")}.`];
}
