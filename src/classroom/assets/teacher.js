/** @file The teacher's page: all rooms with their step and state, to reset or close. */

import { find, setText } from "./dom.js";

/** @import { Overview } from "../../facetwit/assets/api.js" */
/** @typedef {Overview & {room: NonNullable<Overview["room"]>, idle_seconds: number}} Room */

const STORAGE_KEY = "facetwit-token";
const POLL_INTERVAL_MS = 1000;
/** A destructive button acts on a second press within this time. */
const CONFIRM_MS = 4000;

/** @type {Map<string, HTMLElement>} */
const cards = new Map();
let token = location.hash.slice(1) || (sessionStorage.getItem(STORAGE_KEY) ?? "");
// The page is projected, so its address must not show the token.
history.replaceState(null, "", location.pathname);

/** Returns the reply, or null after showing what went wrong. @param {string} path @param {string} method */
async function call(path, method) {
  const headers = { Authorization: `Bearer ${encodeURIComponent(token)}`, "X-FaceTwit": "1" };
  const response = await fetch(`/teacher/${path}`, { method, headers }).catch(() => null);
  const reply = (await response?.json().catch(() => null)) ?? { text: "No reply. Check that the class is running." };
  setText(find("#problem", HTMLElement), reply.ok ? "" : `✕ ${reply.text}`);
  if (response?.status === 403) token = "";
  return reply.ok ? reply : null;
}

async function refresh() {
  const reply = token ? await call("rooms", "GET") : null;
  sessionStorage.setItem(STORAGE_KEY, token);
  find("#login", HTMLElement).hidden = token !== "";
  if (!token) find("#class", HTMLElement).hidden = true;
  if (!reply) return;
  find("#class", HTMLElement).hidden = false;
  /** @type {Room[]} */
  const rooms = reply.rooms;
  setText(find("#url", HTMLElement), reply.url);
  setText(find("#count", HTMLElement), `${rooms.length} of ${reply.rooms_max} rooms are open.`);
  for (const [code, card] of cards) {
    if (rooms.some(({ room }) => room.code === code)) continue;
    card.remove();
    cards.delete(code);
  }
  const list = find("#rooms", HTMLElement);
  rooms.forEach((room, index) => {
    const card = cards.get(room.room.code) ?? list.insertBefore(newCard(room.room), list.children[index] ?? null);
    cards.set(room.room.code, card);
    show(card, room);
  });
}

/** @param {Room["room"]} room */
function newCard({ number, name, code }) {
  const template = find("#room", HTMLTemplateElement);
  const card = find("li", HTMLElement, document.importNode(template.content, true));
  Object.assign(find("a", HTMLElement, card), { href: `/room/${code}/`, textContent: `${number}. ${name}` });
  for (const button of card.querySelectorAll("button")) {
    const label = button.value === "reset" ? "Reset" : "Close";
    const arm = (/** @type {boolean} */ isArmed) => {
      button.classList.toggle("armed", isArmed);
      button.textContent = isArmed ? `${label} now?` : label;
    };
    arm(false);
    button.onclick = async () => {
      const isConfirmed = button.classList.contains("armed");
      arm(!isConfirmed);
      if (!isConfirmed) setTimeout(() => arm(false), CONFIRM_MS);
      else if (await call(`${button.value}/${code}`, "POST")) await refresh();
    };
  }
  return card;
}

/** @param {HTMLElement} card @param {Room} room */
function show(card, { steps, run, mode, peers, delay, idle_seconds }) {
  const hasFailed = run?.lines.at(-1)?.kind === "failure";
  const progress =
    hasFailed ? "failed"
    : run?.prompt ? (run.prompt.choices.length ? "predicting" : "waiting for Next")
    : run?.running ? "running" : "done";
  setText(find(".step", HTMLElement, card), run ? `${steps.find(({ id }) => id === run.step)?.title} · ${progress}` : "No step yet");
  find(".step", HTMLElement, card).classList.toggle("bad", hasFailed);
  Object.assign(find("progress", HTMLElement, card), { max: steps.length - 1, value: steps.filter(({ done }) => done).length });
  const faults = peers.flatMap(({ name, presence, cut }) => (presence !== "up" ? [`${name} ${presence}`] : cut ? [`${name} cut off`] : []));
  setText(find(".state", HTMLElement, card), [`${mode} mode`, ...faults, ...(delay ? [`delay ${delay} ms`] : [])].join(" · "));
  setText(find(".idle", HTMLElement, card), idle_seconds < 60 ? "" : `away ${Math.floor(idle_seconds / 60)} min`);
}

find("#login", HTMLElement).onsubmit = (event) => {
  event.preventDefault();
  token = find("#token", HTMLInputElement).value.trim().toUpperCase();
  refresh();
};
addEventListener("hashchange", () => location.reload());
for (;;) {
  if (!document.hidden) await refresh();
  await new Promise((resolve) => setTimeout(resolve, POLL_INTERVAL_MS));
}
