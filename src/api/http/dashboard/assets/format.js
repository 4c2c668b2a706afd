// Numbers and states as short English text.

/** @import { Link } from "./feed.js" */

/** @param {number} count @param {string} noun */
export function plural(count, noun) {
  return `${count.toLocaleString("en")} ${noun}${count === 1 ? "" : "s"}`;
}

/** @param {number} ms */
export function duration(ms) {
  if (ms < 9.95) return `${ms.toFixed(ms < 0.995 ? 2 : 1)} ms`;
  if (ms < 999.5) return `${Math.round(ms)} ms`;
  return ms < 9950 ? `${(ms / 1000).toFixed(1)} s` : age(ms);
}

/** A duration in whole seconds, minutes or hours. @param {number} ms */
export function age(ms) {
  const seconds = Math.round(ms / 1000);
  if (seconds < 120) return `${seconds} s`;
  return seconds < 7200 ? `${Math.floor(seconds / 60)} min` : `${Math.floor(seconds / 3600)} h`;
}

/** @param {number} bytesPerSecond */
export function rate(bytesPerSecond) {
  if (bytesPerSecond < 1e3) return `${Math.round(bytesPerSecond)} B/s`;
  if (bytesPerSecond < 1e6) return `${(bytesPerSecond / 1e3).toFixed(1)} kB/s`;
  return `${(bytesPerSecond / 1e6).toFixed(1)} MB/s`;
}

/** A link's injected latency and loss, or "" without either. @param {Link} link */
export function impairment({ latency_ms, loss }) {
  const percent = Number((loss * 100).toPrecision(3));
  return [latency_ms > 0 && `${latency_ms} ms`, loss > 0 && `${percent}% loss`]
    .filter(Boolean)
    .join(", ");
}

/** @param {Link} link */
export function linkState(link) {
  return [link.cut ? "cut" : link.up ? "up" : "down", impairment(link)].filter(Boolean).join(", ");
}
