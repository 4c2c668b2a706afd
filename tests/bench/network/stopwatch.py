#!/usr/bin/env python3
"""Checks `compare --attach`, and the replay of `link test --save`, against a Redis client that times writes from outside.

Needs root, iproute2 and nftables. Prints a Markdown table, whose terms docs/figures.md explains.
"""

import argparse
import json
import os
import select
import statistics
import subprocess
import time

from lan import Delays, bypass, enter
from pictures import MB
from stores import HOSTS, Quorumor
from uneven import Network, build_of, head, row, running

# With the one-way delay of each host, in ms.
NETWORKS = {
    "switch": (Network("A switch of 20 Mbit/s", 5, 20), [1] * 5),
    "delays": (Network("Two of five hosts are 8 ms away", 5, 50), [1, 1, 1, 8, 8]),
    "air": (Network("Four of five hosts share 50 Mbit/s", 5, air=50), [0, 2, 2, 2, 2]),
}
# The bytes of a value, the writes, and the writes per second.
LOADS = {"100 B": (100, 100, 20), "1 MB": (MB, 15, 0.8)}


def stopwatch(store: Quorumor, size: int, writes: int, rate: float) -> float:
    """The median ms from a SET until every host has announced its key. The hosts take turns to write."""
    writers, listeners = ([store.connect(host) for host in store.hosts] for _ in range(2))
    for listener in listeners:
        listener.ask("CONFIG SET notify-keyspace-events E$")
        listener.ask("SUBSCRIBE __keyevent@0__:set")
    times = []
    for number in range(writes):
        key, writer = os.urandom(8).hex().encode(), writers[number % len(writers)]
        request = b"*3\r\n$3\r\nSET\r\n$16\r\n%b\r\n$%d\r\n%b\r\n" % (key, size, os.urandom(size))
        waiting, began = {it.socket for it in listeners}, time.monotonic()
        writer.socket.sendall(request)
        while waiting:
            if not (ready := select.select(waiting, [], [], 30)[0]):
                raise TimeoutError("a write did not arrive")
            waiting -= {it for it in ready if key in it.recv(4096)}
        times.append(1000 * (time.monotonic() - began))
        writer.replies.readline()
        time.sleep(max(0, began + 1 / rate - time.monotonic()))
    return statistics.median(times)


def ask(store: Quorumor, arguments: str) -> dict:
    done = subprocess.run(["ip", "netns", "exec", HOSTS[0], store.program, *arguments.split()], capture_output=True, check=False)
    if done.returncode != 0:
        raise RuntimeError(f"{arguments}: {done.stderr.decode()}")
    return json.loads(done.stdout)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", default="quorumor", help="the build to measure")
    parser.add_argument("--networks", nargs="+", choices=NETWORKS, default=list(NETWORKS))
    options = parser.parse_args()
    enter(HOSTS, ["tc", options.program])
    for host in HOSTS:
        bypass(host)
    delays = Delays(HOSTS)
    head("Network", "Mode", "Value", "Stopwatch, ms", "Attached", "Simulated")
    for network, milliseconds in map(NETWORKS.get, options.networks):
        with running(store := build_of(options.program)("eventual", 5), network, delays) as folder:
            delays.set(dict(zip(HOSTS, milliseconds, strict=True)))
            profile = folder / "ours.toml"
            for mode in ("eventual", "strong"):
                ask(store, f"mode {mode} --json")
                # The primary may have to move.
                time.sleep(8 if mode == "strong" else 3)
                began = time.monotonic()
                ask(store, f"link test --json --save {profile}")
                name = f"{network.name} (link test: {time.monotonic() - began:.0f} s)"
                for label, (size, writes, rate) in LOADS.items():
                    # Each writer measures its links with its first large value.
                    stopwatch(store, size, len(HOSTS), 100)
                    true = stopwatch(store, size, writes, rate)
                    load = f"compare --json - --runs 1 --even --values {size} --writes {writes} --rate {rate}"
                    ways = ["--attach", f"--simulate --profiles {profile} --consistency {mode} --strategies eager+push-pull --interval 1s"]
                    times = [ask(store, f"{load} {way}")["runs"][0]["converge_from_issue_ms"]["p50"] for way in ways]
                    row(name, mode, label, f"{true:.1f}", *(f"{it:.1f} ({it / true - 1:+.0%})" for it in times))
                    name = ""


if __name__ == "__main__":
    main()
