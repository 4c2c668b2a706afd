/** @file Subscribes to the live view of one profile and connects the controls. */

import { hex, send } from "./api.js";
import { offerPeers, setUpForms } from "./compose.js";
import { find, setText } from "./dom.js";
import { renderGuide } from "./guide.js";
import { Replica } from "./replica.js";
import { describe, standing } from "./wording.js";

/** @import { Absent, Losses, Overview, Read, Sequences } from "./api.js" */
/** @import { Progress } from "./wording.js" */

const RENDER_INTERVAL_MS = 250;
/** The server ends each stream after a while; only a longer silence counts as a lost connection. */
const OFFLINE_MS = 2500;
const RETRY_MS = 1000;

const profileInput = find("#profile", HTMLInputElement);
const delay = find("#delay", HTMLSelectElement);
const frame = find("#timeline", HTMLIFrameElement);
const offer = find("#without", HTMLElement);
const modes = find("#modes", HTMLElement).querySelectorAll("button");

/** @type {Map<string, Replica>} */
const replicas = new Map();
/** @type {Sequences} */
let sequences = {};
/** The comment that appeared last at any replica. */
let newest = { id: -1, seenAt: -Infinity };
/** @type {Losses | null} */
let losses = null;
/** @type {Progress[]} */
let progress = [];
/** @type {EventSource | undefined} */
let events;
let profile = "";
let lan = false;
let strong = false;
let pictureBytesMax = Infinity;
let heardAt = performance.now();

/** @param {string} name */
function open(name) {
  profile = profileInput.value = name;
  history.replaceState(null, "", `?${new URLSearchParams({ profile })}`);
  for (const replica of replicas.values()) replica.receive(null);
  subscribe();
}

/** Hidden tabs do not subscribe, because a browser opens only six connections to a server. */
function subscribe() {
  events?.close();
  if (document.hidden) return;
  heardAt = performance.now();
  events = new EventSource(`events/${hex(profile)}`);
  events.onerror = () => events?.readyState === EventSource.CLOSED && setTimeout(recover, RETRY_MS);
  listen("overview", showOverview);
  listen("read", (/** @type {Read} */ read) => replicas.get(read.peer)?.receive(read));
  listen("stamps", (/** @type {Sequences} */ latest) => {
    const id = Object.keys(latest).find((it) => !(it in sequences));
    if (id) newest = { id: Number(id), seenAt: performance.now() };
    sequences = latest;
  });
  listen("losses", showLosses);
  listen("invalid", (/** @type {string} */ reason) => {
    open("demo");
    showProblem(reason);
  });
}

/** A browser gives up on a stream that was refused. If the room is closed, its address leads to the lobby. */
async function recover() {
  const response = await fetch("./").catch(() => null);
  if (response?.redirected) location.reload();
  else subscribe();
}

/**
 * @template T
 * @param {string} name
 * @param {(data: T) => void} handle
 */
function listen(name, handle) {
  events?.addEventListener(name, (event) => {
    heardAt = performance.now();
    handle(JSON.parse(event.data));
    render();
  });
}

/** @param {Overview} overview */
function showOverview(overview) {
  lan = overview.lan;
  strong = overview.mode === "strong";
  if (strong && !offer.hidden) showProblem("");
  for (const [id, replica] of replicas) {
    if (overview.peers.some((peer) => peer.id === id)) continue;
    replica.element.remove();
    replicas.delete(id);
  }
  const columns = find("#replicas", HTMLElement);
  overview.peers.forEach((peer, index) => {
    const replica = replicas.get(peer.id) ?? new Replica(peer, control);
    if (!replicas.has(peer.id)) columns.insertBefore(replica.element, columns.children[index] ?? null);
    if (replica.peer.presence !== peer.presence) replica.receive(null);
    replica.peer = peer;
    replica.delay = overview.delay;
    replicas.set(peer.id, replica);
  });
  for (const button of modes) button.ariaPressed = String(button.value === overview.mode);
  if (delay.dataset.shown !== String(overview.delay)) {
    delay.value = delay.dataset.shown = String(overview.delay);
    if (!delay.value) delay.add(new Option(`${overview.delay} ms`, String(overview.delay), false, true));
  }
  find("#dashboard", HTMLAnchorElement).href = overview.dashboard;
  offerPeers(overview.peers);
  renderGuide(overview, (command) => control({ ...command, profile }));
  const { room } = overview;
  pictureBytesMax = room?.picture_bytes_max ?? Infinity;
  find("#room", HTMLElement).hidden = !room;
  if (room) setText(find("#room", HTMLElement), `Room ${room.number} · code ${room.code.slice(0, 4)} ${room.code.slice(4)}`);
}

/** @param {Losses} latest */
function showLosses(latest) {
  if (JSON.stringify(latest) === JSON.stringify(losses)) return;
  losses = latest;
  const isolated = (/** @type {string} */ textContent) => Object.assign(document.createElement("bdi"), { textContent });
  const items = latest.lost.map(({ author, text, stamp }) => {
    const item = document.createElement("li");
    item.append("Lost to a concurrent comment: “", isolated(text), "” by ", isolated(author), " (", isolated(stamp), ")");
    return item;
  });
  find("#lost", HTMLElement).replaceChildren(...items);
}

function render() {
  const all = [...replicas.values()];
  find("#lost", HTMLElement).hidden = !all.some(({ read }) => read?.comment && read.comment.id === losses?.winner);
  if (strong) for (const replica of all) replica.forgetOvertaken(newest);
  const serving = all.filter((replica) => replica.state === "serving");
  const versions = [...new Set(serving.map((replica) => replica.content))];
  const standings = all.map(({ peer }) => standing(progress.find(({ id }) => id === peer.id)));
  // Reads and progress are polled apart, so either may be the first to show a write.
  const isEarly = versions.length > 1 && standings.every((it) => it === "newest");
  const isSettled = versions.length === 1 && (strong || serving.length === all.length);
  all.forEach((replica, index) => {
    // In strong mode a replica serves the newest or nothing, and the log shows what it has missed.
    const isUnknown = strong || isEarly || ["unreachable", "waiting"].includes(replica.state);
    const standing = isSettled && serving.includes(replica) ? "newest" : isUnknown ? "" : standings[index];
    replica.render({ profile, lan, strong, sequences, standing });
  });

  const offline = performance.now() - heardAt > OFFLINE_MS;
  const others = all.filter((replica) => !serving.includes(replica));
  const rest = others.map((replica) => ` · ${replica.peer.name} is ${replica.state}`).join("");
  const [tone, text] =
    offline ? ["bad", "✕ No connection to FaceTwit. Reconnecting…"]
    : !all.length ? ["", "Connecting…"]
    // Linearizable reads still differ if a write falls between them.
    : versions.length > 1 && strong ? ["", `A write fell between these reads${rest}`]
    : versions.length > 1 ? ["warn", `≠ The replicas differ${rest}`]
    : !serving.length ? ["warn", others.every((it) => it.state === "waiting") ? "Waiting for the replicas…" : `No replica answers${rest}`]
    : others.length ? ["warn", `${serving.length} of ${all.length} replicas ${serving.length > 1 ? "agree" : "answers"}${rest}`]
    : ["good", all.length > 1 ? `✓ All ${all.length} replicas agree` : "One replica so far"];
  const verdict = find("#verdict", HTMLElement);
  verdict.className = tone;
  setText(verdict, text);
  document.body.classList.toggle("offline", offline);
}

/** @param {object} command */
async function control(command) {
  showProblem("");
  const { ok, text, without } = await send(command);
  if (ok) return;
  showProblem(text, without);
  delete delay.dataset.shown;
}

/**
 * @param {string} text
 * @param {Absent[]} absent The members to offer a switch without.
 */
function showProblem(text, absent = []) {
  setText(find("#problem", HTMLElement), text && `✕ ${text}`);
  offer.hidden = !absent.length;
  const button = find("button", HTMLButtonElement, offer);
  const names = absent.map(({ name }) => Object.assign(document.createElement("bdi"), { textContent: name }));
  button.replaceChildren("Switch to strong without ", ...names.flatMap((name, at) => (at ? [", ", name] : [name])));
  button.onclick = () => control({ do: "mode", mode: "strong", without: absent.map(({ node }) => node) });
}

find("#open", HTMLFormElement).onsubmit = (event) => {
  event.preventDefault();
  showProblem("");
  open(profileInput.value.trim().normalize() || "demo");
};
for (const button of modes) button.onclick = () => control({ do: "mode", mode: button.value });
delay.onchange = () => control({ do: "delay", ms: Number(delay.value) });
frame.addEventListener("view", (event) => (progress = /** @type {CustomEvent} */ (event).detail.peers));
frame.addEventListener("wording", (event) => {
  const { detail } = /** @type {CustomEvent<{text: string}>} */ (event);
  detail.text = describe(detail.text);
});
document.addEventListener("visibilitychange", subscribe);
setUpForms(() => profile, () => pictureBytesMax);
open(new URLSearchParams(location.search).get("profile") || "demo");
setInterval(render, RENDER_INTERVAL_MS);
