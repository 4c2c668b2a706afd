/** @file The lobby: opens a room, or joins one by its code. */

import { find } from "./dom.js";

const STORAGE_KEY = "facetwit-room";
const problem = find("#problem", HTMLElement);
const back = find("#back", HTMLAnchorElement);

/** @param {string} code */
function enter(code) {
  remembered(code);
  location.assign(`/room/${encodeURIComponent(code)}/`);
}

/** Returns the last room's code, and replaces it if one is given. @param {string} [code] */
function remembered(code) {
  try {
    if (code !== undefined) localStorage.setItem(STORAGE_KEY, code);
    return localStorage.getItem(STORAGE_KEY);
  } catch {
    // Storage is blocked, and the lobby works without it.
    return null;
  }
}

/** @param {HTMLFormElement} form @param {(text: string) => Promise<void> | void} submit */
function handle(form, submit) {
  form.onsubmit = async (event) => {
    event.preventDefault();
    // A second tap would open a second room.
    form.inert = true;
    await submit(form.querySelector("input")?.value ?? "");
    form.inert = false;
  };
}

handle(find("#new", HTMLFormElement), async (body) => {
  const reply = await fetch("/rooms", { method: "POST", headers: { "X-FaceTwit": "1" }, body })
    .then((response) => response.json())
    .catch(() => ({ text: "No reply. Check that you are on the class's network, then try again." }));
  if (reply.ok) enter(reply.code);
  else problem.textContent = `✕ ${reply.text}`;
});
handle(find("#join", HTMLFormElement), (code) => enter(code.toUpperCase().replace(/[^0-9A-Z]/g, "") || "0"));

if (location.search === "?closed") {
  problem.textContent = "✕ That room is closed, or its code was mistyped. Check the code, or open a new room.";
  remembered("");
}
back.hidden = !remembered();
back.href = `/room/${encodeURIComponent(remembered() ?? "")}/`;
