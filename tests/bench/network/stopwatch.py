#!/usr/bin/env python3
"""Checks `compare --attach`, and the replay of `link test --save`, against a Redis client that times writes from outside.

Needs root, iproute2 and nftables. Prints a Markdown table of the median time from issue to all of five hosts. The client
repeats the same 100 small or 45 large writes, and times their keyspace notifications, which includes its own way to and
from the nodes. The hosts add 0 to 2 ms of delay, unless stated, and the large writes nearly fill the shared medium.
The simulator leaves out the CPU time of nodes and client.
"""

import argparse
import collections
import csv
import json
import os
import select
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from lan import Delays, bypass, enter
from pictures import MB
from stores import HOSTS, Quorumor
from uneven import Network, build_of, head, row, running

NETWORKS = {
    "switch": Network("A switch of 20 Mbit/s", 5, 20, delays_ms=(1,) * 5),
    "delays": Network("Two of five hosts are 8 ms away", 5, 50, delays_ms=(1, 1, 1, 8, 8)),
    "air": Network("Four of five hosts share 50 Mbit/s", 5, air=50, delays_ms=(0, 2, 2, 2, 2)),
}
# The bytes of a value, the writes, and the writes per second. Each writer measures its links with one large value in
# 30 s. Those must be a small share, or the median falls among them by chance.
LOADS = {"100 B": (100, 100, 20), "1 MB": (MB, 45, 0.8)}
# For each write, its second and its host.
Schedule = list[tuple[float, str]]


def stopwatch(store: Quorumor, size: int, schedule: Schedule) -> float:
    """The median ms from a SET until every host has announced its key. As in `compare`, no write waits for another."""
    listeners = [store.connect(host) for host in store.hosts]
    for listener in listeners:
        listener.ask("CONFIG SET notify-keyspace-events E$")
        listener.ask("SUBSCRIBE __keyevent@0__:set")
    writers, due = [store.connect(host) for _, host in schedule], collections.deque()
    for (second, _), writer in zip(schedule, writers, strict=True):
        key = os.urandom(8).hex().encode()
        due.append((second, writer, key, b"*3\r\n$3\r\nSET\r\n$16\r\n%b\r\n$%d\r\n%b\r\n" % (key, size, os.urandom(size))))
    unread, sent, announced, times, began = {it.socket: b"" for it in listeners}, {}, collections.Counter(), [], time.monotonic()
    while len(times) < len(schedule):
        pause = began + due[0][0] - time.monotonic() if due else 30
        if pause <= 0:
            _, writer, key, request = due.popleft()
            sent[key] = time.monotonic()
            writer.socket.sendall(request)
            continue
        ready, now = select.select(unread, [], [], pause)[0], time.monotonic()
        if not ready and not due:
            raise TimeoutError("a write did not arrive")
        for socket in ready:
            *lines, unread[socket] = (unread[socket] + socket.recv(4096)).split(b"\r\n")
            for key in sent.keys() & lines:
                announced[key] += 1
                if announced[key] == len(listeners):
                    times.append(1000 * (now - sent[key]))
    if refusals := {it.replies.readline() for it in writers} - {"+OK\n"}:
        raise RuntimeError(f"writes were refused: {refusals}")
    return statistics.median_low(times)


def ask(store: Quorumor, arguments: str) -> dict:
    done = subprocess.run(["ip", "netns", "exec", HOSTS[0], store.program, *arguments.split()], capture_output=True, check=False)
    if done.returncode != 0:
        raise RuntimeError(f"{arguments}: {done.stderr.decode()}")
    return json.loads(done.stdout)


def check(store: Quorumor, size: int, flags: str, hosts: list[str]) -> list[str]:
    """Runs `compare`, whose nodes are `hosts`, and times the same writes from outside. Returns two cells."""
    with tempfile.TemporaryDirectory() as folder:
        report = ask(store, f"compare --json - --runs 1 --even --values {size} --export {folder} {flags}")
        with Path(folder, "writes.csv").open(newline="") as writes:
            schedule = [(float(it["issued_ms"]) / 1000, hosts[int(it["node"])]) for it in csv.DictReader(writes)]
    reported, true = report["runs"][0]["converge_from_issue_ms"]["p50"], stopwatch(store, size, schedule)
    return [f"{reported:.1f} ({reported / true - 1:+.0%})", f"{true:.1f}"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", default="quorumor", help="the build to measure")
    parser.add_argument("--networks", nargs="+", choices=NETWORKS, default=list(NETWORKS))
    options = parser.parse_args()
    enter(HOSTS, ["tc", options.program])
    for host in HOSTS:
        bypass(host)
    delays = Delays(HOSTS)
    head("Network", "Mode", "Value", "Attached, ms", "Stopwatch", "Simulated, ms", "Stopwatch")
    for network in map(NETWORKS.get, options.networks):
        with running(store := build_of(options.program)("eventual", 5), network, delays) as folder:
            profile = folder / "ours.toml"
            for mode in ("eventual", "strong"):
                ask(store, f"mode {mode} --json")
                # The primary may have to move.
                time.sleep(8 if mode == "strong" else 3)
                began = time.monotonic()
                members = [it["name"] for it in ask(store, f"link test --json --save {profile}")["members"]]
                name = f"{network.name} (link test: {time.monotonic() - began:.0f} s)"
                simulate = f"--simulate --profiles {profile} --consistency {mode} --strategies eager+push-pull --interval 1s"
                for label, (size, writes, rate) in LOADS.items():
                    load = f"--writes {writes} --rate {rate}"
                    row(name, mode, label, *check(store, size, f"{load} --attach", HOSTS), *check(store, size, f"{load} {simulate}", members))
                    name = ""


if __name__ == "__main__":
    main()
