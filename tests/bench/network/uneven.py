#!/usr/bin/env python3
"""The choices that depend on the network, on a LAN of cables and Wi-Fi: the primary, stripes, and the source of a full sync.

Needs root, iproute2, nftables, and for the part `primary`, `etcd` on the PATH. Prints Markdown tables of medians.
Whole copies need `--whole-copies`, because this build cannot turn stripes off.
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
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from lan import Delays, access_point, bypass, enter, limit
from pictures import HOSTS, MB, sent
from stores import Etcd, Quorumor, Store, until

Builds = dict[str, Callable[..., Quorumor]]


@dataclass
class Network:
    """Rates are in Mbit/s, and `delays_ms` has the one-way delay of each host. The first host writes."""

    name: str
    size: int
    rate: int = 1000
    first_rate: int = 0
    air: int = 0
    later_round_trip_ms: float = 0
    delays_ms: tuple[float, ...] = ()


NETWORKS = [
    Network("A wired writer; five laptops share 30 Mbit/s", 6, air=30),
    Network("Three nodes at 50 Mbit/s; the round trip grows to 20 ms", 3, 50, later_round_trip_ms=20),
    Network("The writer sends at 100 Mbit/s, five peers at 2", 6, 2, 100),
    Network("Six at 20 Mbit/s, round trip 1.5 ms", 6, 20, delays_ms=(1.5 / 4,) * 6),
    Network("Six at 20 Mbit/s, round trip 2.9 ms", 6, 20, delays_ms=(2.9 / 4,) * 6),
    Network("Five at 1 Gbit/s", 5),
    *(Network(f"{size} at 20 Mbit/s", size, 20) for size in (4, 12, 20)),
]


@contextlib.contextmanager
def running(store: Store, network: Network, delays: Delays) -> Iterator[Path]:
    hosts = HOSTS[: network.size]
    for host in hosts:
        limit(host, (host == hosts[0] and network.first_rate) or network.rate)
    access_point(hosts, hosts[1:] if network.air else [], network.air or 1)
    delays.set(dict(zip(hosts, network.delays_ms, strict=False)))
    with tempfile.TemporaryDirectory() as folder:
        try:
            store.start(Path(folder) / "store")
            time.sleep(2 + network.size / 5)
            if network.later_round_trip_ms:
                delays.set(dict.fromkeys(hosts, network.later_round_trip_ms / 4))
                time.sleep(1)
            yield Path(folder) / "store"
        finally:
            store.stop()
            access_point(hosts, [])


def arrival(store: Store, writer: str, size: int) -> float:
    """The seconds until all hosts have a new value."""
    client, readers = store.connect(writer), [store.connect(host) for host in store.hosts]
    key, value, began = os.urandom(8).hex(), os.urandom(size), time.monotonic()
    client.put(key, value)
    for reader in readers:
        until(reader.has, [key])
    return time.monotonic() - began


def head(*cells: str) -> None:
    row(*cells)
    print("|---" * len(cells) + "|")


def row(*cells: str) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def stripes(builds: Builds, delays: Delays) -> None:
    head("1 MB to all, s: pictures 3 to 7 (1, 2)", *builds)
    for network in NETWORKS:
        cells = []
        for build in builds.values():
            with running(store := build("eventual", network.size), network, delays):
                times = [time.sleep(0.2) or arrival(store, HOSTS[0], MB) for _ in range(7)]
            cells.append(f"{statistics.median(times[2:]):.3f} ({times[0]:.2f}, {times[1]:.2f})")
        row(network.name, *cells)


def median_wait(store: Store, host: str, seconds: float) -> float:
    client, waits, end = store.connect(host), [], time.monotonic() + seconds
    while (began := time.monotonic()) < end:
        client.put("key")
        waits.append(1000 * (time.monotonic() - began))
    return statistics.median(waits)


def primary(builds: Builds, delays: Delays) -> None:
    head("Five voters, two of them 16 ms away", "Wired writer with a wired primary, ms", "After the primary became a laptop", "Seconds to move")
    layouts = {"": "", ", one shard": "--shards 1 --replicas 5"}
    stores = {name + layout: build("strong", 5, flags) for name, build in builds.items() for layout, flags in layouts.items()}
    for name, store in (stores | {"etcd": Etcd()}).items():
        with running(store, Network("", 5), delays):
            first = store.writer()
            others = [host for host in store.hosts if host != first]
            delays.set(dict.fromkeys(others[:2], 8))
            best = median_wait(store, others[-1], 5)
            delays.set(dict.fromkeys([first, others[0]], 8))
            began = time.monotonic()
            while (is_slow := median_wait(store, others[-1], 0.5) > 16) and time.monotonic() - began < 30:
                pass
            moved = "never" if is_slow else f"{time.monotonic() - began:.1f}"
            backup = next(host for host in others[1:] if host != store.writer())
            row(name, f"{best:.1f}", f"{median_wait(store, backup, 5):.1f}", moved)


def camera(build: Callable[..., Quorumor], delays: Delays) -> float:
    with running(store := build("eventual", 6), Network("", 6, 10), delays):
        writer, *readers = map(store.connect, store.hosts)
        shown, began = {reader: set() for reader in readers}, time.monotonic()
        for step in range(300):
            time.sleep(max(0, began + step / 20 - time.monotonic()))
            if step % 5 == 0:
                writer.put("camera", os.urandom(MB // 2 + step))
            for reader in readers:
                shown[reader].add(reader.ask("STRLEN camera"))
        return min(len(it - {":0"}) for it in shown.values()) / (time.monotonic() - began)


def sync(size: int, build: Callable[..., Quorumor], delays: Delays) -> float:
    """The wired member is frozen until the new node has linked with the laptop."""
    laptop, wired, new = HOSTS[:3]
    with running(store := build("eventual", 2), Network("", 3, first_rate=4), delays) as folder:
        client, keys = store.connect(wired), [f"k{number}" for number in range(8 * MB // size)]
        for key in keys:
            client.put(key, os.urandom(size))
        until(store.connect(laptop).has, keys)
        store.processes[wired].send_signal(signal.SIGSTOP)
        store.flags, began = f"--peer {laptop}:7400 --peer {wired}:7400", time.monotonic()
        store.launch(folder, new)
        time.sleep(0.4)
        store.processes[wired].send_signal(signal.SIGCONT)
        until(store.connect(new).has, keys)
        return time.monotonic() - began


def idle(mode: str, build: Callable[..., Quorumor], delays: Delays) -> float:
    with running(store := build(mode, 5), Network("", 5, delays_ms=(6 / 4,) * 5), delays):
        time.sleep(5)
        before = sent(store)
        time.sleep(20)
        return (sent(store) - before) / 20 / 5 / 1000


def others(builds: Builds, delays: Delays) -> None:
    head("", *builds)
    cases = {
        "A camera's pictures a second, at the worst of five peers": camera,
        "Full sync of 2,000 values of 4 kB, s": partial(sync, 4000),
        "Full sync of 8 values of 1 MB, s": partial(sync, MB),
        **{f"Idle traffic of a node in {mode} mode, kB/s": partial(idle, mode) for mode in ("eventual", "strong")},
    }
    for name, case in cases.items():
        row(name, *(f"{case(build, delays):.2f}" for build in builds.values()))


def build_of(program: str) -> Callable[..., Quorumor]:
    path = os.path.abspath(shutil.which(program) or program)
    return lambda mode, size, flags="": Quorumor(mode, 7400, HOSTS[:size], flags, path)


def main() -> None:
    parts = {part.__name__: part for part in (stripes, primary, others)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", default="quorumor", help="the build to measure")
    parser.add_argument("--released", help="the previous release, to run beside it")
    parser.add_argument("--whole-copies", help="release 0.11.0, which the part `stripes` runs without stripes")
    parser.add_argument("--parts", nargs="+", choices=parts, default=list(parts))
    options = parser.parse_args()
    programs = {"This build": options.program} | ({"Previous release": options.released} if options.released else {})
    enter(HOSTS, ["tc", *programs.values(), *(["etcd"] if "primary" in options.parts else [])])
    for host in HOSTS:
        bypass(host)
    delays = Delays(HOSTS[:6])
    for name in options.parts:
        builds = {label: build_of(program) for label, program in programs.items()}
        if name == "stripes" and options.whole_copies:
            builds["Whole copies"] = partial(build_of(options.whole_copies), flags="--wire-level 26")
        parts[name](builds, delays)
        print()


if __name__ == "__main__":
    main()
