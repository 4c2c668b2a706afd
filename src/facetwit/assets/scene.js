/** @file Shows only the panels that the current step needs, so that it fits one screen. */

import { find } from "./dom.js";

/** @import { Run } from "./api.js" */

/**
 * Each step's panels, and those that a wide screen adds. Ring, player and table are in the frame.
 * @type {Record<string, string[] | undefined>}
 */
const SCENES = {
  stale: ["replicas ring player"],
  concurrent: ["replicas seq table", "ring"],
  heal: ["replicas seq table", "ring player"],
  strong: ["replicas ring"],
  log: ["ring player table"],
  primary: ["replicas table", "ring"],
  "catch-up": ["replicas table", "ring"],
  "flip-flop": ["replicas table", "ring"],
  layouts: ["report"],
  determinism: ["table"],
};

const wide = matchMedia("(min-width: 42rem)");
const everything = find("#everything input", HTMLInputElement);
const frame = find("#timeline", HTMLIFrameElement);

/**
 * @param {Run | null} run
 * @param {boolean} isNew
 */
export function showScene(run, isNew) {
  // What the class does by hand needs the forms.
  const scene = run && !run.lines.some((line) => line.kind === "manual") ? SCENES[run.step] : undefined;
  if (isNew) everything.checked = false;
  everything.onchange = () => showScene(run, false);
  find("#everything", HTMLElement).hidden = !scene;
  const panels = everything.checked ? undefined : wide.matches ? scene?.join(" ") : scene?.[0];
  // A paused picture would hide what happens, and some scenes cannot resume it.
  if (isNew || (panels && panels !== document.body.dataset.panels)) frame.contentDocument?.getElementById("live")?.click();
  for (const body of [document.body, frame.contentDocument?.body]) {
    if (!body || body.dataset.panels === panels) continue;
    if (panels) body.dataset.panels = panels;
    else delete body.dataset.panels;
  }
}
