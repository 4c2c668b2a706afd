/** @file One column: the profile as one replica serves it. */

import { hex } from "./api.js";
import { find, setText } from "./dom.js";

/** @import { Peer, Read, Sequences } from "./api.js" */

/** This long after an answer was due, the column no longer presents the last one as current. */
const WAITING_MS = 1500;
const PICTURE_RETRY_MS = 3000;

export class Replica {
  /** @type {Read | null} */
  read = null;
  #readAt = performance.now();
  #pictureUrl = "";
  /** Kept while the column shows a comment that no replica holds any more. */
  #sequence = { id: -1, text: "" };
  /** The longest one-way link delay in ms. */
  delay = 0;

  /**
   * @param {Peer} peer
   * @param {(command: object) => void} control
   */
  constructor(peer, control) {
    this.peer = peer;
    const template = find("#replica", HTMLTemplateElement);
    this.element = find("article", HTMLElement, document.importNode(template.content, true));
    this.#part(".link").onclick = () => control({ do: "cut", peer: peer.id, cut: !this.peer.cut });
    this.#part(".power").onclick = () =>
      control({ do: this.peer.presence === "stopped" ? "start" : "stop", peer: peer.id });
  }

  /** @param {Read | null} read */
  receive(read) {
    this.read = read;
    this.#readAt = performance.now();
  }

  /**
   * Forgets an answer that a new comment has overtaken. In strong mode it would look like a stale read.
   * @param {{id: number, seenAt: number}} newest
   */
  forgetOvertaken({ id, seenAt }) {
    const { read } = this;
    if (read && !read.refusal && read.comment?.id !== id && this.#readAt - read.ms < seenAt) this.read = null;
  }

  get state() {
    if (this.peer.presence !== "up") return this.peer.presence;
    if (this.read?.refusal) return "refusing";
    const isLate = performance.now() - this.#readAt > WAITING_MS + 4 * this.delay;
    return !this.read || isLate ? "waiting" : "serving";
  }

  /** Equal at two replicas if they serve the same profile. */
  get content() {
    return JSON.stringify([this.read?.post, this.read?.comment]);
  }

  /**
   * @param {{profile: string, lan: boolean, strong: boolean, sequences: Sequences, standing: string}} view
   */
  render({ profile, lan, strong, sequences, standing }) {
    const { peer, read, state } = this;
    const serves = state === "serving" || (state === "waiting" && !strong);
    this.element.ariaLabel = `Replica ${peer.name}`;
    this.element.classList.toggle("cut", peer.cut);
    this.element.classList.toggle("waiting", state === "waiting");
    this.#text("h3", peer.name);
    this.#text(".badges", peer.cut ? "cut off" : peer.primary ? "primary" : lan && peer.local ? "here" : "");
    this.#text(".time", state === "waiting" ? "waiting…" : read && peer.presence === "up" ? `read ${duration(read.ms)}` : "");
    this.#text(".standing", standing);
    this.#part(".standing").classList.toggle("newest", standing === "newest");
    this.#text(".link", peer.cut ? "Reconnect" : "Cut off");
    this.#text(".power", state === "stopped" ? "Start" : "Stop");
    this.#part(".link").hidden = !peer.local && lan;
    this.#part(".power").hidden = lan;
    this.#part(".served").hidden = !serves;
    this.#part(".refusal").hidden = serves;
    if (state !== "serving" && !serves) {
      const [title, detail] = {
        waiting: ["Reading…", "It asks a majority first."],
        stopped: ["■ Stopped", "It keeps its data."],
        unreachable: ["? Unreachable", "This machine cannot ask it."],
        refusing: ["✕ Refused", read?.refusal ?? ""],
      }[state];
      this.#text(".refusal strong", title ?? "");
      this.#text(".refusal p", detail ?? "");
      return;
    }
    const { post, comment } = read ?? {};
    this.#showPicture(post ? `picture/${peer.id}/${hex(profile)}/${post.picture}` : "none");
    this.#text(".note", post?.note ?? "");
    this.#text(".author", comment?.author ?? "");
    if (comment) {
      const known = this.#sequence.id === comment.id ? this.#sequence.text : "…";
      this.#sequence = { id: comment.id, text: sequences[comment.id] ?? known };
    }
    this.#text(".stamp", comment ? this.#sequence.text : "");
    this.#text(".text", comment?.text ?? "No comment yet.");
  }

  /**
   * Removes the old picture at once: it must never appear with the new note.
   * @param {string} url
   */
  #showPicture(url) {
    if (url === this.#pictureUrl) return;
    this.#pictureUrl = url;
    const frame = this.#part(".picture");
    frame.textContent = url === "none" ? "No post yet." : "Loading the picture…";
    if (url === "none") return;
    const image = new Image();
    image.alt = "Profile picture";
    image.onload = () => {
      if (url === this.#pictureUrl) frame.replaceChildren(image);
    };
    image.onerror = () => {
      if (url !== this.#pictureUrl) return;
      frame.textContent = "Cannot show the picture.";
      setTimeout(() => {
        if (url === this.#pictureUrl) image.src = url;
      }, PICTURE_RETRY_MS);
    };
    image.src = url;
  }

  /** @param {string} selector */
  #part(selector) {
    return find(selector, HTMLElement, this.element);
  }

  /**
   * @param {string} selector
   * @param {string} text
   */
  #text(selector, text) {
    setText(this.#part(selector), text);
  }
}

/** @param {number} ms */
function duration(ms) {
  return ms >= 1000 ? `${(ms / 1000).toFixed(1)} s` : `${ms.toFixed(ms < 1 ? 2 : ms < 10 ? 1 : 0)} ms`;
}
