// The "Messages and logs" section: connects the recording, the player, the marks on the ring and the table.

import { hasPassword, request } from "./api.js";
import { byId, fill, html, isolated } from "./dom.js";
import { worded } from "./embedding.js";
import { nameOf } from "./feed.js";
import { Filter, writesOf } from "./filter.js";
import { duration } from "./format.js";
import { LogTable } from "./logs.js";
import { MessageMarks, dueAt } from "./messages.js";
import { Player } from "./player.js";
import { Recording } from "./recording.js";

/** @import { View } from "./feed.js" */
/** @import { Write } from "./filter.js" */
/** @import { Layout } from "./layout.js" */
/** @import { Message } from "./recording.js" */

/** The section starts open for an unpartitioned cluster of up to this many peers. */
const OPEN_PEERS_MAX = 7;
/** The live picture trails by this much, so that the next poll is in time. */
const LAG_MS = 250;
/** A phone's battery pays for every frame. */
const MOVING_FRAME_MS = 33;
const STILL_FRAME_MS = 100;
const SCENES_MAX = 600;

/** @template {{view: View}} Scene What the ring needs to draw one view. */
export class Timeline {
  #switch = byId("timeline-on", HTMLInputElement);
  #shard = byId("timeline-shard", HTMLSelectElement);
  #player = new Player();
  #filter = new Filter((write) => this.#follow(write));
  #table = new LogTable((slot) => this.#follow(slot));
  #marks = new MessageMarks((id) => this.#select(id));
  /** @type {Recording | null} */
  #recording = null;
  /** @type {Scene[]} */
  #scenes = [];
  /** @type {Scene | undefined} */
  #shown;
  /** @type {Message | null} */
  #chosen = null;
  #heardAt = 0;
  #hadPassword = hasPassword();
  #draw;
  #layout;

  /** @param {(scene: Scene) => void} draw @param {() => Layout} layout */
  constructor(draw, layout) {
    this.#draw = draw;
    this.#layout = layout;
    this.#switch.onchange = this.#shard.onchange = () => this.#restart();
    byId("previous").onclick = () => this.#step(-1);
    byId("next").onclick = () => this.#step(1);
    byId("timeline-unlock").onclick = () =>
      request("dashboard/conflicts").catch((error) => fill(byId("timeline-unlock"), error.message));
  }

  /** Takes the newest view, and draws it unless the page shows the past. @param {Scene} scene */
  add(scene) {
    const { view } = scene;
    const last = this.#scenes.at(-1)?.view;
    const isNewNode = last?.observer !== view.observer || view.at_ms < last.at_ms;
    if (!last) this.#switch.checked = !view.shards && view.peers.length <= OPEN_PEERS_MAX;
    if (this.#shard.length !== (view.shards?.list.length ?? 0)) {
      fill(this.#shard, ...(view.shards?.list ?? []).map(({ id }) => new Option(`Shard ${id}`, String(id))));
    }
    const kept = this.#scenes.findLastIndex((it) => it.view.at_ms <= this.#player.start);
    this.#scenes = isNewNode || !this.#recording ? [scene] : [...this.#scenes.slice(Math.max(0, kept)), scene];
    // Thins out the newer half, so that a long pause keeps what it looks at.
    if (this.#scenes.length > SCENES_MAX) this.#scenes = this.#scenes.filter((it, at) => at < SCENES_MAX / 2 || at % 2 || it === scene);
    this.#heardAt = performance.now();
    if (isNewNode || this.#hadPassword !== hasPassword()) this.#restart();
    this.#recording?.forgetBefore(this.#player.start);
    if (this.#recording) this.#filter.offer(this.#recording);
    if (this.#player.state === "live") this.#draw((this.#shown = scene));
  }

  #restart() {
    const latest = this.#scenes.at(-1);
    this.#hadPassword = hasPassword();
    this.#recording?.close();
    this.#chosen = null;
    this.#player.restart((latest?.view.at_ms ?? 0) - LAG_MS);
    const recording = (this.#recording = this.#switch.checked ? new Recording(this.#shard.value) : null);
    document.body.classList.toggle("timeline", recording !== null);
    const frame = () => {
      if (!recording || recording !== this.#recording) return;
      const isMoving = !document.hidden && this.#frame(recording, performance.now());
      setTimeout(frame, isMoving ? MOVING_FRAME_MS : STILL_FRAME_MS);
    };
    frame();
  }

  /** Draws the instant on display, and returns whether something moves. @param {Recording} recording @param {number} now */
  #frame(recording, now) {
    const [player, latest] = [this.#player, this.#scenes[this.#scenes.length - 1]];
    player.tick(latest.view.at_ms + (now - this.#heardAt) - LAG_MS - recording.delayMs, now);
    const { at, speed, state } = player;
    if (state === "live") this.#chosen = this.#filter.write = null;
    const scene = state === "live" ? latest : (this.#scenes.findLast((it) => it.view.at_ms <= at) ?? this.#scenes[0]);
    if (scene !== this.#shown) this.#draw((this.#shown = scene));
    const { view } = scene;
    const isFlying = this.#marks.show(this.#visible(), { view, layout: this.#layout(), at, speed, chosen: this.#chosen });
    const columns = view.peers.flatMap((peer) => {
      const state = recording.stateOf(peer.id, at);
      return state ? [{ peer, state }] : [];
    });
    this.#table.show(columns, this.#chosen?.slot ?? null);
    fill(byId("narration"), ...(this.#chosen ? narrate(this.#chosen, view, recording) : [hint(recording)]));
    byId("timeline-unlock").hidden = recording.showsCommands;
    return isFlying && state !== "paused";
  }

  #visible() {
    return this.#recording ? this.#filter.apply(this.#recording) : [];
  }

  /** Goes to a write's first message, unless that is forgotten. @param {Write | null} write */
  #follow(write) {
    this.#filter.write = write;
    const [first] = this.#visible();
    if (!first) this.#filter.write = null;
    else if (write !== null) this.#choose(first, this.#middle(first));
  }

  /** Pauses at a mark, and follows the write that it carries. @param {number} id */
  #select(id) {
    const message = this.#recording?.messages.find((it) => it.id === id);
    if (!message) return;
    this.#filter.write ??= writesOf(message)[0] ?? null;
    this.#choose(message, this.#player.at);
  }

  /** Goes to the middle of the next or previous message's way; after the last one, to its effect. @param {1 | -1} direction */
  #step(direction) {
    const { at, end } = this.#player;
    const id = this.#chosen && this.#middle(this.#chosen) === at ? this.#chosen.id : 0;
    const distance = (/** @type {Message} */ it) => direction * (this.#middle(it) - at || (it.id - id) * 1e-9);
    const beyond = this.#visible().filter((it) => it.sent <= end && distance(it) > 0);
    const [next] = beyond.sort((a, b) => distance(a) - distance(b));
    const arrived = direction > 0 && this.#chosen?.arrived;
    if (next) this.#choose(next, this.#middle(next));
    else this.#player.pauseAt(arrived ? Math.max(at, Math.min(end, arrived + LAG_MS)) : at);
  }

  /** @param {Message} message @param {number} at */
  #choose(message, at) {
    this.#player.pauseAt(at);
    this.#chosen = message;
  }

  /** @param {Message} message */
  #middle(message) {
    const scene = message.arrived === null ? this.#scenes.findLast((it) => it.view.at_ms <= message.sent) : null;
    return (message.sent + dueAt(message, (scene ?? this.#scenes[0]).view)) / 2;
  }
}

/** @param {Recording} recording */
function hint({ problem, hasGaps }) {
  if (problem) return problem;
  const gaps = hasGaps ? " The cluster is busy, so some messages are left out." : "";
  return `◀ and ▶ step through the messages. The cluster keeps running.${gaps}`;
}

/** @param {Message} message @param {View} view @param {Recording} recording */
function narrate({ kind, text, from, to, sent, arrived, slot, commands }, view, recording) {
  const words = text.split(/(\{from\}|\{to\})/).map((part, at) => (at % 2 ? isolated(nameOf(view, part === "{to}" ? to : from)) : part));
  const label = html("b", "", kind);
  label.dataset.message = kind;
  const recorded = slot === null ? undefined : recording.stateOf(from, sent)?.slots.get(slot);
  const shown = (recorded?.commands ?? commands).map((it) => html("code", "", isolated(worded(it))));
  return [label, " ", ...words, arrived === null ? " It has not arrived." : ` It took ${duration(arrived - sent)}.`, ...shown];
}
