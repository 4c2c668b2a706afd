#!/usr/bin/env python3
"""The time until all peers have one value of 1 MB, if every host sends at 20 Mbit/s.

Needs root, iproute2, nftables, and for the part `peers`, `valkey-server` on the PATH. Prints Markdown tables, whose terms
docs/figures.md explains.
"""

import argparse
import contextlib
import os
import shutil
import signal
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from chart import curves
from lan import bypass, drop, enter, limit
from stores import Quorumor, Store, Valkey, until

HOSTS = [f"10.77.0.{number}" for number in range(1, 21)]
SIZES = (3, 4, 8, 12, 20)
MBIT, SLOW_MBIT = 20, 2
MB = 1000_000
T = 8 / MBIT

# The time in T, and the copies that were sent per receiver.
Sample = tuple[float, float]
Ours = Callable[..., Quorumor]


@contextlib.contextmanager
def running(store: Store) -> Iterator[Store]:
    drop(store.hosts)
    for host in store.hosts:
        limit(host, MBIT)
    with tempfile.TemporaryDirectory() as folder:
        try:
            store.start(Path(folder) / "store")
            # The last links come up.
            time.sleep(1 + len(store.hosts) / 5)
            yield store
        finally:
            store.stop()


def sent(store: Store) -> int:
    devices = (Path(f"/proc/{it.pid}/net/dev") for it in store.processes.values())
    return sum(int(it.read_text().partition("eth0:")[2].split()[8]) for it in devices)


def arrival(store: Store, writers: list[str], readers: list[str], halfway: Callable[[], object] = lambda: None) -> float:
    """Each writer stores a value. Returns the time in T until the readers have them all."""
    writes = [(store.connect(host), os.urandom(8).hex(), os.urandom(MB)) for host in writers]
    clients = list(map(store.connect, readers))
    with ThreadPoolExecutor(len(writes)) as pool:
        began = time.monotonic()
        replies = [pool.submit(client.put, key, value) for client, key, value in writes]
        time.sleep(T / 2)
        halfway()
        for client in clients:
            for _, key, _ in writes:
                until(client.has, [key])
        took = time.monotonic() - began
    for reply in replies:
        reply.result()
    return took / T


def sample(store: Store, writers: list[str]) -> Sample:
    before = sent(store)
    took = arrival(store, writers, store.hosts)
    time.sleep(T)
    return took, (sent(store) - before) / (MB * len(writers) * (len(store.hosts) - 1))


def measure(store: Store, runs: int, writers: Callable[[Store], list[str]] = lambda it: [it.writer()]) -> list[Sample]:
    with running(store):
        return [sample(store, writers(store)) for _ in range(runs)]


def cells(samples: list[Sample]) -> str:
    times, copies = zip(*samples, strict=True)
    return f"{statistics.median(times):.2f} ({min(times):.2f} to {max(times):.2f}) | {statistics.median(copies):.2f}"


def peers(ours: Ours, options: argparse.Namespace) -> None:
    print("| Peers | Quorumor, T | Copies | Valkey, T | Copies |\n|---|---|---|---|---|")
    medians = []
    for size in SIZES:
        pair = [measure(store, options.runs) for store in (ours("eventual", size), Valkey(HOSTS[:size]))]
        print(f"| {size} | {' | '.join(map(cells, pair))} |", flush=True)
        medians.append([T * statistics.median(took for took, _ in it) for it in pair])
    if options.chart:
        seconds = dict(zip(("Quorumor", "Valkey"), zip(*medians, strict=True), strict=True))
        options.chart.write_text(curves("Time until all peers have 1 MB, with ports of 20 Mbit/s", SIZES, seconds, T))


def strong(ours: Ours, options: argparse.Namespace) -> None:
    print("| Strong mode | T | Copies |\n|---|---|---|")
    cases = (("5 voters", 5, ""), ("5 voters and 7 non-voters", 12, ""), ("One shard with 5 replicas", 5, "--shards 1 --replicas 5"))
    for name, size, flags in cases:
        print(f"| {name} | {cells(measure(ours('strong', size, flags), options.runs))} |", flush=True)


def together(ours: Ours, options: argparse.Namespace) -> None:
    print("| All peers write at once | T | Copies | Without stripes, T | Copies |\n|---|---|---|---|---|")
    for mode in ("eventual", "strong"):
        stores = [ours(mode, 5)]
        if options.whole_copies:
            stores.append(Quorumor(mode, 7400, HOSTS[:5], "--wire-level 26", os.path.abspath(options.whole_copies)))
        results = (measure(store, options.runs, lambda it: it.hosts) for store in stores)
        print(f"| 5 peers, {mode} | {' | '.join(map(cells, results))} |", flush=True)


def beside_fault(store: Store, name: str) -> float:
    with running(store):
        writer = store.writer()
        lost = next(host for host in reversed(store.hosts) if host != writer)
        others, process = [host for host in store.hosts if host != lost], store.processes[lost]
        limit(lost, SLOW_MBIT if name == "sends slowly" else MBIT, SLOW_MBIT if name == "receives slowly" else 10_000)
        halfway: dict[str, Callable[[], object]] = {
            "is killed": process.kill,
            "is frozen": partial(process.send_signal, signal.SIGSTOP),
            "is cut off": partial(drop, [lost], "meta l4proto udp"),
        }
        return arrival(store, [writer], others, halfway.get(name, lambda: None))


def faults(ours: Ours, _: argparse.Namespace) -> None:
    print("| One peer | The others of 12 in eventual mode, T | The others of 5 voters, T |\n|---|---|---|")
    for name in ("sends slowly", "receives slowly", "is killed", "is frozen", "is cut off"):
        times = (f"{beside_fault(store, name):.2f}" for store in (ours("eventual", 12), ours("strong", 5)))
        print(f"| {name} | {' | '.join(times)} |", flush=True)


def main() -> None:
    parts = {part.__name__: part for part in (peers, strong, together, faults)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", default="quorumor", help="the build to measure")
    parser.add_argument("--whole-copies", help="the path of release 0.11.0, which the part `together` runs without stripes")
    parser.add_argument("--parts", nargs="+", choices=parts, default=list(parts))
    parser.add_argument("--runs", type=int, default=3, help="values per cluster")
    parser.add_argument("--chart", type=Path, help="an SVG file for the part `peers`")
    options = parser.parse_args()
    if options.runs < 1:
        parser.error("--runs must be at least 1")
    enter(HOSTS, ["tc", options.program, *(["valkey-server"] if "peers" in options.parts else [])])
    for host in HOSTS:
        bypass(host)
    program = os.path.abspath(shutil.which(options.program) or options.program)
    for name in options.parts:
        parts[name](lambda mode, size, flags="": Quorumor(mode, 7400, HOSTS[:size], flags, program), options)
        print()


if __name__ == "__main__":
    main()
