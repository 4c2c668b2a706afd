/** @file The guided steps: their buttons, the report of the latest one, and its prompt. */

import { find, setText } from "./dom.js";
import { showScene } from "./scene.js";

/** @import { Overview, Run } from "./api.js" */
/** @typedef {(command: object) => void} Send */

const list = find("#steps", HTMLElement);
const report = find("#report", HTMLElement);
const prompt = find("#prompt", HTMLElement);
let shownRun = "";
let shownPrompt = "";
new ResizeObserver(() => (report.scrollTop = report.scrollHeight)).observe(report);

/**
 * @param {Overview} overview
 * @param {Send} send
 */
export function renderGuide({ steps, run, peers }, send) {
  const start = (/** @type {string} */ step) => send({ do: "step", step, paced: true });
  if (!list.children.length) list.append(...steps.map(({ id, title }) => stepButton(title, () => start(id))));
  const isBusy = Boolean(run?.running && !run.prompt);
  list.querySelectorAll("button").forEach((element, index) => {
    // `disabled` would take the keyboard focus away.
    element.ariaDisabled = String(isBusy);
    element.ariaCurrent = String(steps[index].id === run?.step);
    element.classList.toggle("done", steps[index].done);
  });

  const index = steps.findIndex((step) => step.id === run?.step);
  setText(find("#run-title", HTMLElement), run ? `${steps[index].title}${isBusy ? " (running…)" : ""}` : "Choose a step");
  // A room that was reset has new peers, and counts its runs from 1 again.
  const id = `${peers.find((peer) => peer.local)?.id} ${run?.id}`;
  showScene(run, shownRun !== id);
  if (shownRun !== id) {
    report.replaceChildren();
    const current = list.children[index];
    if (current instanceof HTMLElement) list.scrollLeft = current.offsetLeft - list.offsetLeft;
  }
  shownRun = id;
  const lines = run?.lines.slice(report.children.length) ?? [];
  report.append(...lines.map(line));

  const state = `${id} ${run?.prompt?.turn} ${run?.running}`;
  if (shownPrompt !== state) {
    // The last entry is Reset, which is no lesson.
    const following = run?.running || run?.lines.at(-1)?.kind === "failure" ? null : steps.slice(0, -1)[(index + 1) % steps.length];
    const onward = following ? [button(`Start ${following.title}`, () => start(following.id), "main")] : [];
    showPrompt(run?.prompt ?? null, onward, send);
  }
  if (lines.length || shownPrompt !== state) report.scrollTop = report.scrollHeight;
  shownPrompt = state;
}

/**
 * @param {Run["prompt"]} asked
 * @param {HTMLElement[]} otherwise The buttons to show if nothing is asked.
 * @param {Send} send
 */
function showPrompt(asked, otherwise, send) {
  const answer = (/** @type {number | undefined} */ choice) => send({ do: "next", turn: asked?.turn, choice });
  const choices = asked?.choices.map((text, choice) => button(text, () => answer(choice)));
  const buttons = !choices ? otherwise : choices.length ? choices : [button("Next", () => answer(undefined), "main")];
  const hadFocus = prompt.contains(document.activeElement);
  prompt.className = !asked ? "" : asked.choices.length ? "question" : "action";
  setText(find("#prompt-text", HTMLElement), asked?.text ?? "");
  find("#choices", HTMLElement).replaceChildren(...buttons);
  if (hadFocus) (buttons[0] ?? prompt).focus({ preventScroll: true });
}

/** @param {Run["lines"][number]} line */
function line({ kind, text }) {
  const item = Object.assign(document.createElement("li"), { className: kind });
  if (typeof text === "string") {
    item.classList.toggle("surprise", text.startsWith("Not as you predicted"));
    if (kind === "model") item.append(Object.assign(document.createElement("b"), { textContent: "Model, not the cluster: " }));
    item.append(text);
    return item;
  }
  const table = item.appendChild(document.createElement("table"));
  text.forEach((cells, row) => {
    table.insertRow().append(...cells.map((textContent) => Object.assign(document.createElement(row ? "td" : "th"), { textContent })));
  });
  return item;
}

/**
 * A scene hides all but the step's number.
 * @param {string} title
 * @param {() => void} onclick
 */
function stepButton(title, onclick) {
  const [number] = title.split(".");
  const element = Object.assign(button(number, onclick), { title, ariaLabel: title });
  element.append(Object.assign(document.createElement("span"), { textContent: title.slice(number.length) }));
  return element;
}

/**
 * @param {string} textContent
 * @param {() => void} onclick
 */
function button(textContent, onclick, className = "") {
  return Object.assign(document.createElement("button"), { textContent, onclick, className });
}
