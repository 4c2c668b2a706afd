// One chart per peer of the writes that it lacked during the last minute, all on one scale.

import { KeyedList, byId, fill, html, setAttributes, svg } from "./dom.js";
import { plural } from "./format.js";

/** @import { View } from "./feed.js" */
/** @typedef {{at: number, lag: number | null}} Sample */

const WINDOW_MS = 60_000;
/** A longer pause between two views is drawn as a gap. */
const GAP_MS = 3000;
const WIDTH = 240;
const HEIGHT = 20;

export class LagPanel {
  #rows = new KeyedList(byId("lag"), () => {
    const [name, path, figure] = [html("bdi"), svg("path"), html("span", "figure")];
    const chart = svg("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img" }, path);
    const samples = /** @type {Sample[]} */ ([]);
    return { element: html("li", "", name, chart, figure), name, chart, path, figure, samples };
  });

  /** @param {View} view @param {number} now The page's clock, which survives a node's restart. */
  show({ peers }, now) {
    const rows = this.#rows.sync(peers.map((peer) => peer.id));
    const peaks = rows.map((row, at) => {
      row.samples = row.samples.filter((sample) => now - sample.at < WINDOW_MS);
      row.samples.push({ at: now, lag: peers[at].lag });
      return Math.max(...row.samples.map((sample) => sample.lag ?? 0));
    });
    const peak = Math.max(0, ...peaks);
    fill(byId("lag-scale"), peak ? `peak: ${plural(peak, "write")} behind` : "no peer was behind");
    rows.forEach((row, at) => {
      fill(row.name, peers[at].name);
      fill(row.figure, peers[at].lag?.toLocaleString("en") ?? "unknown");
      setAttributes(row.chart, { "aria-label": `peak ${peaks[at]}` });
      setAttributes(row.path, { d: area(row.samples, now, peak || 1) });
    });
  }
}

/** A step chart with one closed shape per run of known samples.
 * @param {Sample[]} samples @param {number} now @param {number} peak */
function area(samples, now, peak) {
  let path = "";
  samples.forEach(({ at, lag }, index) => {
    if (lag === null) return;
    const isNear = (/** @type {Sample | undefined} */ other) =>
      other !== undefined && other.lag !== null && Math.abs(other.at - at) < GAP_MS;
    const x = (WIDTH * (1 - (now - at) / WINDOW_MS)).toFixed(1);
    const y = (HEIGHT * (1 - lag / peak)).toFixed(1);
    if (!isNear(samples[index - 1])) path += `M${x} ${HEIGHT}V${y}`;
    else if (lag !== samples[index - 1].lag) path += `H${x}V${y}`;
    if (!isNear(samples[index + 1])) path += `H${x}V${HEIGHT}Z`;
  });
  return path;
}
