// The dashboard's entry point: passes each view from the node to the ring and the panels.

import { Agreement } from "./agreement.js";
import { ComparePanel } from "./compare.js";
import { ConflictsPanel } from "./conflicts.js";
import { byId } from "./dom.js";
import { shareView } from "./embedding.js";
import { FaultsPanel } from "./faults.js";
import { follow } from "./feed.js";
import { showHeadline, showStale } from "./headline.js";
import { InspectPanel } from "./inspect.js";
import { LagPanel } from "./lag.js";
import { layOut } from "./layout.js";
import { LinkLines } from "./links.js";
import { ListingPanel } from "./listing.js";
import { Menu } from "./menu.js";
import { ModePanel } from "./mode.js";
import { PeerDiscs } from "./peers.js";
import { ShardMap } from "./shards.js";
import { Timeline } from "./timeline.js";
import { Versions } from "./versions.js";
import { WritePanel } from "./write.js";

const write = new WritePanel();
const faults = new FaultsPanel();
const inspect = new InspectPanel();
const conflicts = new ConflictsPanel((key) => inspect.choose(key));
const listing = new ListingPanel((key) => inspect.choose(key));
const menu = new Menu({ write: (peer) => write.choose(peer), impair: (links) => faults.choose(links) });
const panels = [new ModePanel(), write, faults, new LagPanel(), conflicts, listing, new ComparePanel(), menu];

const ring = byId("ring");
const versions = new Versions();
const agreement = new Agreement();
const shardMap = new ShardMap(agreement);
const discs = new PeerDiscs((a, anchor) => menu.open({ a }, anchor));
const lines = new LinkLines((a, b, anchor) => menu.open({ a, b }, anchor));

/**
 * What the stage shows of one view.
 * @typedef {object} Scene
 * @property {import("./feed.js").View} view
 * @property {Pick<Versions, "slots" | "busy">} versions
 * @property {Pick<Agreement, "slots" | "differing">} agreement
 */

/** @type {Scene | null} */
let shown = null;
let layout = layOut(0, 0, 0);

function drawRing() {
  if (!shown) return;
  const { view } = shown;
  layout = layOut(view.peers.length, ring.clientWidth, ring.clientHeight);
  discs.show(view, (view.shards ? shown.agreement : shown.versions).slots, layout);
  lines.show(view, layout);
}

/** @param {Scene} scene */
function draw(scene) {
  shown = scene;
  showHeadline(scene.view, scene.versions, scene.agreement);
  drawRing();
}

const timeline = new Timeline(draw, () => layout);
document.body.classList.toggle("embedded", new URLSearchParams(location.search).has("embedded"));
new ResizeObserver(drawRing).observe(ring);
follow(
  (view) => {
    const now = performance.now();
    shareView(view);
    versions.update(view, now);
    agreement.update(view, now);
    document.body.classList.toggle("partitioned", view.shards !== null);
    shardMap.show(view);
    // Copies, because an update replaces their fields.
    timeline.add({ view, versions: { ...versions }, agreement: { ...agreement } });
    for (const panel of panels) panel.show(view, now);
  },
  (silentMs) => showStale(silentMs, shown !== null),
);
