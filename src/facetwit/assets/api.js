/** @file The server's messages and the requests to it. */

/**
 * @typedef {object} Peer
 * @property {string} id
 * @property {string} name
 * @property {"up" | "unreachable" | "stopped"} presence
 * @property {boolean} primary
 * @property {boolean} cut Whether all its links are cut.
 * @property {boolean} local Whether it runs in the server's process.
 */

/**
 * @typedef {object} Run The report of the latest guided step.
 * @property {number} id
 * @property {string} step
 * @property {boolean} running
 * @property {{kind: string, text: string | string[][]}[]} lines A table's text is its rows.
 * @property {{turn: number, text: string, choices: string[]} | null} prompt What the step waits for.
 */

/**
 * @typedef {object} Overview
 * @property {string} mode
 * @property {boolean} lan
 * @property {number} delay One-way link delay in ms.
 * @property {string} dashboard
 * @property {Peer[]} peers
 * @property {{id: string, title: string, done: boolean}[]} steps
 * @property {{number: number, code: string, name: string, picture_bytes_max: number} | null} room
 * @property {Run | null} run
 */

/**
 * @typedef {object} Read What one replica answered.
 * @property {string} peer
 * @property {number} ms
 * @property {{note: string, picture: string} | null} [post]
 * @property {{id: number, author: string, text: string} | null} [comment]
 * @property {string} [refusal]
 */

/**
 * @typedef {object} Losses The comments that have lost a conflict since the newest one was written.
 * @property {number} winner The newest comment's id.
 * @property {{author: string, text: string, stamp: string}[]} lost
 */

/** @typedef {{node: string, name: string}} Absent A member that a switch to strong mode can leave out. */

/** @typedef {Record<string, string | undefined>} Sequences Stamps as text, by comment id. */

/**
 * Encodes a profile name for a URL path.
 * @param {string} name
 */
export function hex(name) {
  return Array.from(new TextEncoder().encode(name), (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/**
 * Sends a command: one line of JSON, then the picture if there is one.
 * @param {object} command
 * @param {Blob} [picture]
 * @returns {Promise<{ok: boolean, text: string, without?: Absent[]}>}
 */
export async function send(command, picture) {
  const body = new Blob([JSON.stringify(command), "\n", picture ?? ""]);
  try {
    const response = await fetch("command", { method: "POST", headers: { "X-FaceTwit": "1" }, body });
    return await response.json();
  } catch {
    return { ok: false, text: "No reply from FaceTwit. Check that it is running, then try again." };
  }
}
