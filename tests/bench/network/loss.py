#!/usr/bin/env python3
"""Convergence on five hosts under packet loss and after an absence, beside Valkey with replicas and etcd.

Needs root, iproute2, nftables, and `quorumor`, `valkey-server` and `etcd` on the PATH. Prints a Markdown table.
"""

import argparse
import math
import random
import statistics
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from chart import chart
from lan import cut, drop, enter
from stores import HOSTS, Client, Etcd, Quorumor, Store, Valkey, until

LOSSES = (0, 1, 5)
BUSY_RATE = 1000
SPARSE_GAP = 0.02
AWAY_GAP = 0.1
PEERS = f"ip saddr {HOSTS[0]}-{HOSTS[-1]}"


def write(client: Client) -> str:
    key = f"key:{random.getrandbits(48):012x}"
    client.put(key)
    return key


def load(store: Store, gap: float, stop: threading.Event) -> list[str]:
    """Writes at most once per `gap` seconds, and returns the keys."""
    client, keys = store.connect(store.writer()), []
    while not stop.is_set():
        due = time.monotonic() + gap
        keys.append(write(client))
        time.sleep(max(0, due - time.monotonic()))
    return keys


def probe(store: Store, count: int) -> list[float]:
    """The sorted milliseconds from sending a write until every other host has it."""
    host = store.writer()
    writer, readers = store.connect(host), [store.connect(other) for other in HOSTS if other != host]
    times = []
    for _ in range(count):
        time.sleep(SPARSE_GAP * random.uniform(0.5, 1.5))
        sent = time.monotonic()
        key = write(writer)
        for reader in readers:
            until(reader.has, [key])
        times.append(1000 * (time.monotonic() - sent))
    return sorted(times)


def probe_busy(store: Store, count: int) -> list[float]:
    with ThreadPoolExecutor() as pool:
        stop = threading.Event()
        loading = pool.submit(load, store, 1 / BUSY_RATE, stop)
        try:
            return probe(store, count)
        finally:
            stop.set()
            loading.result()


def catch_up(stores: list[Store], seconds: float) -> list[float]:
    """Cuts one host off for all stores at once. Returns the milliseconds until it has what it missed."""
    away = random.choice(sorted(set(HOSTS) - {store.writer() for store in stores}))
    readers = [store.connect(away) for store in stores]
    with ThreadPoolExecutor(len(stores)) as pool:
        cut(away, f"{HOSTS[0]}-{HOSTS[-1]}")
        stop = threading.Event()
        loads = [pool.submit(load, store, AWAY_GAP, stop) for store in stores]
        time.sleep(seconds)
        stop.set()
        missed = [loading.result() for loading in loads]
        began = time.monotonic()

        def wait(reader: Client, keys: list[str]) -> float:
            until(reader.has, keys[-1:])
            until(reader.has, keys)
            return 1000 * (time.monotonic() - began)

        times = pool.map(wait, readers, missed)
        drop([away])
        return list(times)


def rounded(figure: float) -> str:
    return f"{figure:,.0f}" if figure >= 10 else f"{figure:.1f}"


def measure(stores: list[Store], options: argparse.Namespace) -> dict[str, list[float]]:
    """Prints the table, and returns the rows of the chart."""
    print("| ms |", " | ".join(store.name for store in stores), "|\n|" + "---|" * (len(stores) + 1))
    rows = {}
    for name, method in (("Sparse", probe), ("Busy", probe_busy)):
        for loss in LOSSES:
            drop(HOSTS, f"{PEERS} numgen random mod 100 < {loss}")
            samples = [method(store, options.writes) for store in stores]
            p50, p99 = ([times[math.ceil(len(times) * share) - 1] for times in samples] for share in (0.5, 0.99))
            cells = (f"{rounded(low)} / {rounded(high)}" for low, high in zip(p50, p99, strict=True))
            print(f"| {name}, {loss} % loss, p50 / p99 |", " | ".join(cells), "|", flush=True)
            if loss == 0:
                rows[f"{name}, no loss, p50"] = p50
            rows[f"{name}, {f'{loss} %' if loss else 'no'} loss, p99"] = p99
    drop(HOSTS)
    for seconds in options.away:
        samples = []
        for _ in range(options.runs):
            for store in stores:
                probe(store, 20)
            # Retries back off in steps, so a fixed length would always meet the same step.
            samples.append(catch_up(stores, seconds * random.uniform(0.9, 1.1)))
        columns = list(zip(*samples, strict=True))
        rows[f"Back after {seconds} s"] = [statistics.median(times) for times in columns]
        cells = (f"{rounded(statistics.median(it))} ({rounded(min(it))} to {rounded(max(it))})" for it in columns)
        print(f"| Back after {seconds} s |", " | ".join(cells), "|", flush=True)
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--writes", type=int, default=300, help="timed writes per cell")
    parser.add_argument("--away", type=int, nargs="+", default=[2, 10, 60], help="lengths of absence, in seconds")
    parser.add_argument("--runs", type=int, default=3, help="absences of each length")
    parser.add_argument("--chart", type=Path, help="an SVG file to write")
    options = parser.parse_args()
    if min(options.writes, options.runs, *options.away) < 1:
        parser.error("all numbers must be at least 1")
    enter(HOSTS, ["quorumor", "valkey-server", "etcd"])
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
        stores = [Quorumor("eventual", 7400), Valkey(), Quorumor("strong", 7410), Etcd()]
        for store in stores:
            store.start(Path(name) / store.name)
        rows = measure(stores, options)
    if options.chart:
        options.chart.write_text(chart([store.name for store in stores], rows))


if __name__ == "__main__":
    main()
