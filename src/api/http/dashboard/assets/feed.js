// The stream of cluster views from `/dashboard/events`, and their types.

/**
 * @typedef {object} Peer
 * @property {string} id
 * @property {string} name
 * @property {"up" | "unreachable" | "stopped"} state
 * @property {string | null} digest The last known digest if the peer is not up. Null with shards.
 * @property {number | null} seen_ms_ago
 * @property {number} keys
 * @property {number | null} lag Writes that other peers hold and this one lacks.
 * @property {boolean} concurrent Whether it lacks writes, and no peer holds all of its own and more.
 * @property {boolean} voter
 * @property {"eventual" | "strong"} mode Strong if any of its replicas is in strong mode.
 *
 * @typedef {object} Link
 * @property {string} a
 * @property {string} b
 * @property {boolean} up
 * @property {boolean} edge Whether the two gossip with each other.
 * @property {number} ab Bytes per second from a to b.
 * @property {number} ba
 * @property {boolean} cut
 * @property {number} latency_ms
 * @property {number} loss From 0 to 1.
 * @property {number | null} round_trip_ms Measured, unlike the injected latency.
 * @property {number | null} packet_loss Measured, from 0 to 1.
 *
 * @typedef {object} Replica
 * @property {string} peer
 * @property {"serving" | "joining" | "leaving" | "down"} state
 * @property {boolean} primary
 * @property {boolean} differs Whether it lacks what a live replica of its shard holds.
 * @property {number} lag
 * @property {number | null} copied_percent
 *
 * @typedef {object} Shard
 * @property {number} id
 * @property {[number, number]} slots The first and the last.
 * @property {"forming" | "unavailable" | "no-quorum" | "under-replicated" | "healthy"} health
 * @property {boolean} moving
 * @property {boolean} settled Whether it has reached the target mode.
 * @property {number | null} keys
 * @property {"eventual" | "strong" | null} mode
 * @property {Replica[]} replicas
 *
 * @typedef {object} Shards
 * @property {number} copies How many replicas each shard should have.
 * @property {"eventual" | "strong"} target_mode
 * @property {Shard[]} list
 *
 * @typedef {object} Spread
 * @property {number} id
 * @property {string} from
 * @property {number | null} shard
 * @property {string[]} holders The peers that held the key when it was written.
 * @property {number} elapsed_ms
 * @property {Record<string, number>} arrived_ms
 * @property {"refused" | "unknown" | "applied" | null} untracked Why the write has no arrival times.
 *
 * @typedef {number | null} Percentile Null if it falls on a write that was refused or has not arrived.
 *
 * @typedef {object} View
 * @property {string} cluster
 * @property {string} observer
 * @property {"process" | "links"} scope Whether peers are observed directly or over the network.
 * @property {number} at_ms The observer's monotonic clock.
 * @property {"eventual" | "strong" | "mixed"} mode
 * @property {boolean} switching
 * @property {string | null} primary
 * @property {{faults: boolean, stop: boolean, compare: boolean}} can
 * @property {Peer[]} peers
 * @property {string} topology
 * @property {Link[]} links
 * @property {Shards | null} shards Null unless the cluster is partitioned.
 * @property {{count: number, not_arrived: number, p50_ms: Percentile, p90_ms: Percentile, p99_ms: Percentile} | null} convergence
 * @property {number} conflicts
 * @property {{kind: string, text: string, remedy: string}[]} alerts
 * @property {Spread | null} spread
 * @property {{state: "idle" | "running" | "done" | "failed", text: string, has_report: boolean}} comparison
 */

/** Views come at least once a second, so this much silence means that the picture is old. */
const STALE_MS = 3500;
/** A stream that is silent for this long is replaced: a dead host closes nothing. */
const SILENCE_MS_MAX = 10_000;
const CHECK_INTERVAL_MS = 500;

const byName = new Intl.Collator("en", { numeric: true }).compare;

/**
 * Follows the stream for as long as the page is open. A hidden tab disconnects, which spares the
 * node and the browser's 6 connections per host.
 * @param {(view: View) => void} onView
 * @param {(silentMs: number) => void} onStale Called repeatedly while no views arrive.
 */
export function follow(onView, onStale) {
  /** @type {EventSource | null} */
  let source = null;
  let viewAt = performance.now();
  let shownAt = viewAt;
  let openedAt = viewAt;
  let errors = 0;

  const close = () => {
    source?.close();
    source = null;
  };
  const open = () => {
    close();
    openedAt = performance.now();
    source = new EventSource(new URL("dashboard/events", location.href));
    source.addEventListener("view", (event) => {
      viewAt = performance.now();
      errors = 0;
      onView(arranged(JSON.parse(event.data)));
    });
    // The node ends streams routinely, so the first error only causes a reconnect.
    source.addEventListener("error", () => (++errors === 1 ? open() : close()));
  };

  document.addEventListener("visibilitychange", () => {
    shownAt = performance.now();
    if (document.hidden) close();
    else open();
  });
  setInterval(() => {
    if (document.hidden) return;
    const now = performance.now();
    if (errors > 1 || now - Math.max(viewAt, shownAt) > STALE_MS) onStale(now - viewAt);
    if (!source || now - Math.max(viewAt, openedAt) > SILENCE_MS_MAX) open();
  }, CHECK_INTERVAL_MS);
  if (!document.hidden) open();
}

/** @param {View} view @param {string | null} id */
export function nameOf(view, id) {
  return view.peers.find((peer) => peer.id === id)?.name ?? "an unknown peer";
}

/**
 * Sorts the peers and makes their names distinct. Nodes on one machine share a default name.
 * @param {View} view
 * @returns {View}
 */
function arranged(view) {
  const peers = view.peers.map((peer) => {
    const isShared = view.peers.some((other) => other !== peer && other.name === peer.name);
    return isShared ? { ...peer, name: `${peer.id.slice(0, 8)} ${peer.name}` } : peer;
  });
  return { ...view, peers: peers.sort((a, b) => byName(a.name, b.name)) };
}
