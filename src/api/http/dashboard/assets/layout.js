// Places the peers at equal distances on an ellipse. All lengths are CSS pixels.

/**
 * @typedef {{x: number, y: number, angle: number}} Place `angle` points outwards, in radians.
 * @typedef {object} Layout
 * @property {Place[]} places
 * @property {number} radius Of one peer's disc.
 * @property {"stacked" | "radial" | "none"} labels
 * @property {number} labelWidth
 */

/** Up to this many peers, labels are horizontal and have a second line. */
const STACKED_PEERS_MAX = 14;
const NARROW_WIDTH = 560;
/** A lower ring has no room for labels, and uses its width instead. */
const FLAT_HEIGHT = 280;
const OUTLINE_STEPS = 720;

/** @param {number} count @param {number} width @param {number} height @returns {Layout} */
export function layOut(count, width, height) {
  const narrow = width < NARROW_WIDTH;
  const side = Math.min(width, height);
  if (narrow && height < FLAT_HEIGHT && count <= 3) {
    const radius = Math.min(22, height / 5);
    const places = onEllipse(count, height, height, radius, radius + 6);
    const stretched = places.map((place) => ({ ...place, x: width / 2 + Math.cos(place.angle) * width * 0.42 }));
    return { places: stretched, radius, labels: "none", labelWidth: 0 };
  }
  if (count <= (narrow ? 6 : STACKED_PEERS_MAX)) {
    const radius = side * Math.min(narrow ? 0.11 : 0.13, 0.6 / (count + 0.5) + count / 800);
    const labelWidth = narrow ? Math.min(120, width / 3) : count > 6 ? 130 : 210;
    const marginX = narrow || count <= 6 ? labelWidth / 2 : radius + labelWidth;
    const marginY = radius + Math.max(44, radius * 0.9);
    const places = onEllipse(count, width, height, Math.max(marginX, radius + 12), marginY);
    return { places, radius, labels: "stacked", labelWidth };
  }
  const labelWidth = narrow && count > 24 ? 0 : 46;
  const radiusMax = Math.min(26, (1.6 * side) / count);
  const margin = radiusMax + labelWidth + 8;
  const places = onEllipse(count, width, height, margin, margin);
  const spacing = Math.hypot(places[1].x - places[0].x, places[1].y - places[0].y);
  const radius = Math.min(radiusMax, 0.44 * spacing);
  return { places, radius, labels: labelWidth ? "radial" : "none", labelWidth };
}

/**
 * Starts at the top and goes clockwise. The places are stretched to touch the top and bottom margins.
 * @param {number} count @param {number} width @param {number} height
 * @param {number} marginX @param {number} marginY
 * @returns {Place[]}
 */
function onEllipse(count, width, height, marginX, marginY) {
  if (count === 1) return [{ x: width / 2, y: height / 2, angle: Math.PI / 2 }];
  // An odd polygon has no corner at the bottom, so a larger ellipse fits.
  const depth = count % 2 ? Math.cos(Math.PI / count) : 1;
  const roomX = Math.max(width / 2 - marginX, 20) / (count === 3 ? Math.sin(Math.PI / 1.5) : 1);
  const roomY = Math.max(height - 2 * marginY, 40) / (1 + depth);
  const rx = Math.min(roomX, roomY * 1.35);
  const ry = Math.min(roomY, roomX * 1.15);
  const centreY = height / 2 + (ry * (1 - depth)) / 2;

  const turn = (/** @type {number} */ step) => (2 * Math.PI * step) / OUTLINE_STEPS;
  const arcs = [0];
  for (let step = 0; step < OUTLINE_STEPS; step++) {
    const t = turn(step + 0.5);
    // Equal angles give few peers a regular shape; equal arcs keep many from overlapping.
    arcs.push(arcs[step] + (count > 6 ? Math.hypot(rx * Math.cos(t), ry * Math.sin(t)) : 1));
  }
  return Array.from({ length: count }, (_, at) => {
    const t = turn(arcs.findIndex((arc) => arc >= (arcs[OUTLINE_STEPS] * at) / count));
    const [sin, cos] = [Math.sin(t), Math.cos(t)];
    return { x: width / 2 + rx * sin, y: centreY - ry * cos, angle: Math.atan2(-rx * cos, ry * sin) };
  });
}
