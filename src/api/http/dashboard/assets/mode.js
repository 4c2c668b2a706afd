// The switch between the consistency modes.

import { ResultLine, post } from "./api.js";
import { byId, fill, isolated, setAttributes } from "./dom.js";
import { plural } from "./format.js";

/** @import { View } from "./feed.js" */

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

/** @param {View} view */
function detail(view) {
  if (view.switching) return ["Switching…"];
  if (view.mode === "eventual") return ["Every peer accepts writes and gossips them."];
  const voters = view.peers.filter((peer) => peer.voter).length;
  const peer = view.peers.find(({ id }) => id === view.primary);
  const state = peer && peer.state !== "up" ? ` (${peer.state})` : "";
  const primary = peer ? ["Primary: ", isolated(peer.name), state] : ["No primary"];
  return [...primary, `. A write needs ${Math.floor(voters / 2) + 1} of ${plural(voters, "voter")}.`];
}
