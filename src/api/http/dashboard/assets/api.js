// Requests to the node, the password dialog, and the result line of each action.

import { byId, fill, sentence } from "./dom.js";

/** @import { Content } from "./dom.js" */

const STORAGE_KEY = "quorumor-authorization";
const dialog = byId("login", HTMLDialogElement);
const password = byId("password", HTMLInputElement);

let authorization = "";
try {
  authorization = sessionStorage.getItem(STORAGE_KEY) ?? "";
} catch {
  // Storage is blocked, so the password lasts until the page is reloaded.
}

/** @type {Promise<boolean> | null} */
let prompting = null;

/** The node wants a password that the user has not given. */
export class Locked extends Error {}

/** The node answered with an error. */
export class Refused extends Error {
  /** @param {string} message @param {any} reply The JSON body, or null. */
  constructor(message, reply) {
    super(message);
    this.reply = reply;
  }
}

/** Whether the user has entered a password. */
export function hasPassword() {
  return authorization !== "";
}

/**
 * Sends a request and returns its JSON reply, or null for another kind of reply.
 * @param {string} path
 * @param {{body?: object, background?: boolean}} options A body makes it a POST. A background
 *   request never asks for the password.
 * @returns {Promise<any>}
 */
export async function request(path, { body, background = false } = {}) {
  for (;;) {
    const sent = authorization;
    const response = await send(path, body);
    const text = await response.text();
    if (response.status === 401) {
      if (authorization && authorization !== sent) continue;
      remember("");
      if (!background && (await askPassword(sent !== ""))) continue;
      throw new Locked("This needs the node's password.");
    }
    const json = response.headers.get("Content-Type")?.includes("json") ? JSON.parse(text) : null;
    if (response.ok) return json;
    throw new Refused(json?.text ?? (text.trim() || `The node answered ${response.status}.`), json);
  }
}

/** @param {string} path @param {object} body */
export function post(path, body = {}) {
  return request(path, { body });
}

/** Shows the outcome of a panel's latest action. */
export class ResultLine {
  #element;
  #latest = 0;

  /** @param {string} panel The id of an element that contains a `.result`. */
  constructor(panel) {
    this.#element = /** @type {Element} */ (byId(panel).querySelector(".result"));
  }

  /**
   * Runs an action, shows its message or error, and returns whether it succeeded.
   * @param {() => Promise<Content[] | void>} action
   */
  async run(action) {
    const turn = ++this.#latest;
    // The previous message stays for a moment, so that a quick action does not move the page.
    const slow = setTimeout(() => turn === this.#latest && this.#show(["Waiting for the node…"]), 300);
    try {
      const message = await action();
      if (turn === this.#latest) this.#show(message ?? []);
      return true;
    } catch (error) {
      if (turn === this.#latest) this.fail(error);
      return false;
    } finally {
      clearTimeout(slow);
    }
  }

  /** @param {unknown} error */
  fail(error) {
    this.#show(sentence(error instanceof Error ? error.message : String(error)), true);
  }

  clear() {
    this.#show([]);
  }

  /** @param {Content[]} message */
  #show(message, failed = false) {
    this.#element.classList.toggle("failed", failed);
    fill(this.#element, ...message);
  }
}

/** @param {string} path @param {object} [body] */
async function send(path, body) {
  const headers = new Headers({ "X-Quorumor": "1" });
  if (authorization) headers.set("Authorization", authorization);
  if (body) headers.set("Content-Type", "application/json");
  try {
    return await fetch(new URL(path, location.href), {
      method: body ? "POST" : "GET",
      headers,
      body: JSON.stringify(body),
      // Keeps the browser from opening its own password prompt on a 401.
      credentials: "omit",
    });
  } catch {
    throw new Error("The node did not answer. Check that it is running.");
  }
}

/** Resolves to false if the user cancels. @param {boolean} wasWrong */
function askPassword(wasWrong) {
  prompting ??= new Promise((resolve) => {
    fill(byId("login-error"), ...(wasWrong ? ["Wrong password. Try again."] : []));
    dialog.returnValue = "";
    dialog.onclose = () => {
      const isGiven = dialog.returnValue === "unlock";
      const bytes = new TextEncoder().encode(`default:${password.value}`);
      if (isGiven) remember(`Basic ${btoa(String.fromCharCode(...bytes))}`);
      password.value = "";
      prompting = null;
      resolve(isGiven);
    };
    dialog.showModal();
  });
  return prompting;
}

/** @param {string} value */
function remember(value) {
  authorization = value;
  try {
    sessionStorage.setItem(STORAGE_KEY, value);
  } catch {
    // Storage is blocked; see above.
  }
}
