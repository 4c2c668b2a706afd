/** @file The guided steps: their buttons and the report of the latest one. */

import { find, setText } from "./dom.js";

/** @import { Overview } from "./api.js" */

const list = find("#steps", HTMLElement);
const report = find("#report", HTMLElement);
let shownRun = 0;

/**
 * @param {Overview} overview
 * @param {(step: string) => void} start
 */
export function renderGuide({ steps, run }, start) {
  if (!list.children.length) {
    for (const { id, title } of steps) {
      const button = Object.assign(document.createElement("button"), { value: id, textContent: title });
      button.onclick = () => start(id);
      list.append(button);
    }
  }
  for (const button of list.querySelectorAll("button")) {
    // `disabled` would take the keyboard focus away.
    button.ariaDisabled = String(Boolean(run?.running));
    button.ariaCurrent = String(button.value === run?.step);
  }

  const title = steps.find((step) => step.id === run?.step)?.title;
  setText(find("#run-title", HTMLElement), run ? `${title}${run.running ? " (running…)" : ""}` : "Choose a step, in any order");
  if (shownRun !== (run?.id ?? 0)) report.replaceChildren();
  shownRun = run?.id ?? 0;
  for (const { kind, text } of run?.lines.slice(report.children.length) ?? []) {
    report.append(Object.assign(document.createElement("li"), { className: kind, textContent: text }));
    report.scrollTop = report.scrollHeight;
  }
}
