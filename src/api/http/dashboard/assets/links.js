// The links of the ring, their faults and their traffic. Shape tells the faults apart: a cut link
// has a gap, a slow one is wavy, a lossy one is dashed, and one that is down is dotted.

import { KeyedList, byId, fill, rovingFocus, setAttributes, svg } from "./dom.js";
import { impairment, linkState } from "./format.js";

/** @import { Link, View } from "./feed.js" */
/** @import { Layout } from "./layout.js" */
/** @typedef {{x: number, y: number}} Point */
/** @typedef {{link: Link, key: string, names: string, from: Point, to: Point}} Wire */

/** Heartbeats and anti-entropy rounds without data stay below this many bytes per second. */
const IDLE_RATE = 2000;
/** Only the busiest directions are animated; 50 peers have 2,450. */
const FLOWS_MAX = 60;
/** More badges than this would hide each other. */
const BADGES_MAX = 16;
/** Above this many links, lines are thin and faint. */
const DENSE_LINKS = 100;
/** From this measured loss on, a link is dashed, and `doctor` warns. */
const LOSS_NOTABLE = 0.05;
const WAVE_PX = 9;

export class LinkLines {
  #group = byId("links", SVGGElement);
  #keepTabStop = rovingFocus(this.#group);
  #flows = new KeyedList(byId("traffic", SVGGElement), () => ({ element: svg("path", { class: "flow" }) }));
  #list;

  /** @param {(a: string, b: string, anchor: SVGElement) => void} onChoose */
  constructor(onChoose) {
    this.#list = new KeyedList(this.#group, (key) => {
      const [a, b] = key.split(" ");
      const line = svg("path", { class: "wire" });
      const target = svg("path", { class: "target" });
      const element = svg("g", { role: "button", tabindex: -1, "aria-haspopup": "dialog" }, target, line);
      element.addEventListener("click", () => onChoose(a, b, element));
      element.addEventListener("keydown", (event) => {
        if (event.key !== "Enter" && event.key !== " ") return;
        event.preventDefault();
        onChoose(a, b, element);
      });
      return { element, line, target, drawn: "" };
    });
  }

  /** @param {View} view @param {Layout} layout */
  show(view, layout) {
    const wires = wiresOf(view, layout);
    const dense = wires.length > DENSE_LINKS;
    byId("ring").dataset.size = dense ? "dense" : wires.length > 21 ? "medium" : "small";

    // An impairment of every link is stated once.
    const impairments = new Set(wires.map(({ link }) => impairment(link)));
    const common = wires.length > 1 && impairments.size === 1 ? [...impairments][0] : "";
    const facts = [view.topology !== "mesh" && `Topology: ${view.topology}`, common && `Every link: ${common}`];
    fill(byId("every-link"), facts.filter(Boolean).join(" · "));

    this.#list.sync(wires.map((wire) => wire.key)).forEach((row, at) => {
      const { link, names, from, to } = wires[at];
      const label = `${names}: ${linkState(link)}`;
      const shape = shapeOf(link, dense && common !== "");
      const straight = `M${from.x} ${from.y}L${to.x} ${to.y}`;
      if (row.drawn === label + shape + straight) return;
      row.drawn = label + shape + straight;
      setAttributes(row.element, { class: `link ${shape}`, "aria-label": label });
      setAttributes(row.target, { d: band(from, to, dense ? 2 : 9) });
      setAttributes(row.line, { d: shape.includes("slow") ? wavy(from, to) : straight });
      if (link.cut) row.line.setAttribute("pathLength", "100");
      else row.line.removeAttribute("pathLength");
    });
    this.#keepTabStop();
    this.#showTraffic(wires);

    const marked = wires.filter(({ link }) => link.cut || (!common && impairment(link)));
    fill(byId("badges", SVGGElement), ...(marked.length <= BADGES_MAX ? marked.map(badge) : []));
  }

  /** @param {Wire[]} wires */
  #showTraffic(wires) {
    const flows = wires
      .filter(({ link }) => link.up && !link.cut)
      .flatMap(({ link, key, from, to }) => [
        { key: `${key} ab`, rate: link.ab, from, to },
        { key: `${key} ba`, rate: link.ba, from: to, to: from },
      ])
      .filter((flow) => flow.rate > IDLE_RATE)
      .sort((a, b) => b.rate - a.rate)
      .slice(0, FLOWS_MAX)
      // A stable order keeps the animations running.
      .sort((a, b) => (a.key < b.key ? -1 : 1));
    this.#flows.sync(flows.map((flow) => flow.key)).forEach(({ element }, at) => {
      const { rate, from, to } = flows[at];
      const side = normal(from, to, 6);
      setAttributes(element, {
        d: `M${from.x + side.x} ${from.y + side.y}L${to.x + side.x} ${to.y + side.y}`,
        "stroke-width": Math.min(8, 4 + Math.round(1.5 * Math.log10(rate / IDLE_RATE))),
      });
    });
  }
}

/** The links in the ring's order, from rim to rim. @param {View} view @param {Layout} layout */
function wiresOf({ peers, links }, { places, radius }) {
  const known = new Map(links.map((link) => [`${link.a} ${link.b}`, link]));
  /** @type {Wire[]} */
  const wires = [];
  peers.forEach((first, i) => {
    for (let j = i + 1; j < peers.length; j++) {
      const key = `${first.id} ${peers[j].id}`;
      const link = known.get(key) ?? known.get(`${peers[j].id} ${first.id}`);
      // Outside the topology a link carries no writes, and is drawn only if it has a fault.
      if (!link || !(link.edge || link.cut || impairment(link))) continue;
      const [a, b] = link.a === first.id ? [places[i], places[j]] : [places[j], places[i]];
      const rim = Math.min(0.5, radius / distance(a, b));
      const names = `${first.name} to ${peers[j].name}`;
      wires.push({ link, key, names, from: between(a, b, rim), to: between(b, a, rim) });
    }
  });
  return wires;
}

/** @param {Link} link @param {boolean} hidesImpairment */
function shapeOf(link, hidesImpairment) {
  if (link.cut) return "cut";
  if (!link.up) return "down";
  if (hidesImpairment) return "";
  return [link.latency_ms > 0 && "slow", (link.loss > 0 || (link.packet_loss ?? 0) >= LOSS_NOTABLE) && "lossy"].filter(Boolean).join(" ");
}

/** @param {Wire} wire */
function badge({ link, from, to }) {
  const { x, y } = between(from, to, 0.5);
  const text = link.cut ? "✕" : impairment(link);
  return svg("text", { x, y, class: link.cut ? "cross" : "" }, text);
}

/** @param {Point} from @param {Point} to */
function wavy(from, to) {
  const count = Math.max(1, Math.round(distance(from, to) / WAVE_PX));
  const [dx, dy] = [(to.x - from.x) / count, (to.y - from.y) / count];
  const side = normal(from, to, 6);
  const first = `M${from.x} ${from.y}q${dx / 2 + side.x} ${dy / 2 + side.y} ${dx} ${dy}`;
  return first + `t${dx.toFixed(2)} ${dy.toFixed(2)}`.repeat(count - 1);
}

/** A rectangle around a line, to click on. @param {Point} from @param {Point} to @param {number} reach */
function band(from, to, reach) {
  const { x, y } = normal(from, to, reach);
  return `M${from.x + x} ${from.y + y}L${to.x + x} ${to.y + y}l${-2 * x} ${-2 * y}L${from.x - x} ${from.y - y}Z`;
}

/** @param {Point} from @param {Point} to @param {number} length */
function normal(from, to, length) {
  const scale = length / distance(from, to);
  return { x: (from.y - to.y) * scale, y: (to.x - from.x) * scale };
}

/** @param {Point} from @param {Point} to @param {number} share */
function between(from, to, share) {
  return { x: from.x + (to.x - from.x) * share, y: from.y + (to.y - from.y) * share };
}

/** At least 1, so that it can divide. @param {Point} from @param {Point} to */
function distance(from, to) {
  return Math.max(1, Math.hypot(to.x - from.x, to.y - from.y));
}
