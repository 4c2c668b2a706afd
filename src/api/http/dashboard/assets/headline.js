// The text around the ring: whose view it is, the verdict, the percentiles and the alerts.

import { byId, fill, html, isolated, sentence } from "./dom.js";
import { nameOf } from "./feed.js";
import { age, duration, plural } from "./format.js";
import { colour, version } from "./versions.js";

/** @import { Agreement } from "./agreement.js" */
/** @import { Content } from "./dom.js" */
/** @import { Peer, Shards, View } from "./feed.js" */
/** @import { Versions } from "./versions.js" */

/** More versions than this are counted but not listed. */
const LISTED_VERSIONS_MAX = 4;

/** @param {View} view @param {Pick<Versions, "slots" | "busy">} versions @param {Pick<Agreement, "slots" | "differing">} agreement */
export function showHeadline(view, versions, agreement) {
  const observer = isolated(nameOf(view, view.observer));
  const scope =
    view.scope === "process"
      ? ["all peers, seen even across cuts"]
      : ["as ", observer, " sees it over its links"];
  fill(byId("scope"), "Cluster ", isolated(view.cluster), " · ", ...scope);
  if (view.shards) showShardVerdict(view.peers, view.shards, agreement);
  else showVerdict(view, versions);

  const { convergence } = view;
  for (const name of /** @type {const} */ (["p50", "p90", "p99"])) {
    const time = convergence?.[`${name}_ms`];
    fill(byId(name), time === undefined ? "–" : time === null ? "∞" : duration(time));
  }
  const samples = convergence ? plural(convergence.count, "sample") : "no samples";
  const missing = convergence?.not_arrived;
  fill(byId("samples"), `Convergence, last minute: ${samples}`);
  fill(byId("not-arrived"), missing ? `∞: ${missing.toLocaleString("en")} refused or not arrived` : "");

  const alerts = view.alerts.map(({ text, remedy }) =>
    html("li", "", html("strong", "", ...sentence(text)), " ", ...sentence(remedy)),
  );
  fill(byId("alerts"), ...alerts);
}

/** @param {number} silentMs @param {boolean} hasPicture */
export function showStale(silentMs, hasPicture) {
  const picture = hasPicture ? `This picture is ${age(silentMs)} old. ` : "";
  say("stale", "No answer from the node", [`${picture}Reconnecting…`]);
}

/** @param {View} view @param {Pick<Versions, "slots" | "busy">} versions */
function showVerdict({ peers }, { slots, busy }) {
  const held = [...slots.values()];
  const distinct = [...new Set(held)].sort((a, b) => a - b);
  /** @type {Content[]} */
  const detail = [];
  if (distinct.length > 1 && distinct.length <= LISTED_VERSIONS_MAX) {
    for (const slot of distinct) {
      const swatch = html("span", "swatch", version(slot));
      swatch.dataset.slot = colour(slot);
      detail.push(html("span", "", swatch, plural(held.filter((it) => it === slot).length, "peer")));
    }
  }
  const missing = peers.filter((peer) => !slots.has(peer.id));
  detail.push(...absences(missing));
  if (busy) detail.push(html("span", "", "writes in flight"));

  if (distinct.length > 1) say("differ", `${distinct.length} versions of the data`, detail);
  else if (peers.length === 1 && slots.size === 1) say("partial", "1 peer, alone", detail);
  else if (slots.size < 2) say("partial", `${slots.size} of ${peers.length} in view`, detail);
  else if (missing.length > 0) say("partial", `${slots.size} of ${peers.length} agree`, detail);
  else {
    const keys = `${plural(peers[0].keys, "key")}, the same at every peer`;
    say("agree", peers.length === 2 ? "Both agree" : `All ${peers.length} agree`, busy ? detail : [keys]);
  }
}

/** @param {Peer[]} peers @param {Shards} shards @param {Pick<Agreement, "slots" | "differing">} agreement */
function showShardVerdict(peers, { list, copies }, { slots, differing }) {
  const count = (/** @type {string[]} */ ...healths) => list.filter((it) => healths.includes(it.health)).length;
  const [forming, unavailable] = [count("forming"), count("unavailable", "no-quorum")];
  const moving = list.filter((shard) => shard.moving).length;
  const missing = peers.filter((peer) => !slots.has(peer.id));
  const total = plural(list.length, "shard");

  const detail = absences(missing);
  if (forming === 0 && missing.length === 0) {
    const keys = plural(list.reduce((sum, shard) => sum + (shard.keys ?? 0), 0), "key");
    detail.push(html("span", "", `${keys}, ${plural(copies, "replica")} per shard`));
  }
  if (moving > 0) detail.push(html("span", "", `${plural(moving, "shard")} moving`));

  if (forming > 0) say("partial", `${list.length - forming} of ${total} open`, detail);
  else if (unavailable > 0) say("differ", `${unavailable} of ${total} down`, detail);
  else if (differing > 0) say("differ", `${differing} of ${total} ${differing === 1 ? "differs" : "differ"}`, detail);
  else if (missing.length > 0) say("partial", `${slots.size} of ${peers.length} peers in view`, detail);
  else if (list.length === 1) say("agree", copies === 1 ? "1 shard, 1 replica" : "All replicas agree", detail);
  else say("agree", `All ${total} ${copies === 1 ? "are up" : "agree"}`, detail);
}

/** Says why these peers are not compared. @param {Peer[]} missing */
function absences(missing) {
  return ["stopped", "unreachable", "up"].flatMap((state) => {
    const those = missing.filter((peer) => peer.state === state);
    const who = those.length === 1 ? [isolated(those[0].name), " is "] : [`${those.length} peers are `];
    return those.length > 0 ? [html("span", "", ...who, state === "up" ? "yet to report" : state)] : [];
  });
}

/** @param {string} state @param {string} verdict @param {Content[]} detail */
function say(state, verdict, detail) {
  document.body.dataset.state = state;
  document.title = `${verdict} · Quorumor`;
  fill(byId("verdict"), verdict);
  fill(byId("verdict-detail"), ...detail);
}
