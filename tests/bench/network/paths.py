#!/usr/bin/env python3
"""Relayed links, path changes and idle costs. Needs root, iproute2, nftables and `quorumor` on the PATH."""

import argparse
import contextlib
import fcntl
import http.client
import os
import queue
import random
import statistics
import struct
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from lan import cut, drop, enter, run
from stores import PATIENCE, RedisClient, fetch, until

HOSTS = [f"10.77.0.{number}" for number in range(1, 21)]
VPN = ["10.78.0.1", "10.78.0.2"]
SETTLING = 10
TUNSETIFF, IFF_TUN_NO_PI = 0x400454CA, 0x1001
Rows = Iterator[tuple[str, str]]


class Node:
    def __init__(self, host: str, folder: Path, flags: str) -> None:
        self.host, self.log = host, folder / f"{host}.log"
        line = f"ip netns exec {host} quorumor node --name {host} --data {host} --secret-file secret --protected-mode no"
        line += f" --listen 0.0.0.0:7400 --resp {host}:7401 --http {host}:7402 {flags}"
        with self.log.open("w") as log:
            environment = {"PATH": os.environ["PATH"], "HOME": str(folder)}
            self.process = subprocess.Popen(line.split(), cwd=folder, env=environment, stdout=log, stderr=log)

    def listed(self, name: str) -> list[dict]:
        with contextlib.suppress(ConnectionRefusedError):
            return fetch(http.client.HTTPConnection(self.host, 7402, PATIENCE), "/status").get(name, [])
        return []

    def client(self) -> RedisClient:
        return RedisClient(self.host, 7401)

    def counter(self, files: str, line: str, word: int) -> int:
        """The sum of a number in the process' files in /proc."""
        texts = (file.read_text() for file in Path(f"/proc/{self.process.pid}").glob(files))
        return sum(int(it.split()[word]) for text in texts for it in text.splitlines() if it.strip().startswith(line))


@contextlib.contextmanager
def cluster(size: int, flags: str = "", is_isolated: bool = False) -> Iterator[list[Node]]:
    """With isolation, only the first host reaches the others."""
    for host in HOSTS[1:]:
        run(f"ip link set {host} type bridge_slave isolated {'on' if is_isolated else 'off'}")
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["quorumor", "keygen", "secret"], cwd=folder, check=True, capture_output=True)
        nodes = [Node(host, Path(folder), flags) for host in HOSTS[:size]]
        until(lambda: all(len(node.listed("peers")) == size - 1 for node in nodes))
        time.sleep(SETTLING)
        yield nodes
        for node in nodes:
            node.process.kill()
            node.process.wait()


def seconds(work: Callable[..., object], *arguments: object) -> float:
    began = time.monotonic()
    work(*arguments)
    return time.monotonic() - began


def rate(nodes: list[Node], counter: tuple[str, str, int], work: Callable[..., object], *arguments: object) -> float:
    """A counter's growth per node and second."""
    before = sum(node.counter(*counter) for node in nodes)
    took = seconds(work, *arguments)
    return (sum(node.counter(*counter) for node in nodes) - before) / took / len(nodes)


def write(node: Node, count: int, gap: float) -> None:
    client, began = node.client(), time.monotonic()
    for number in range(1, count + 1):
        client.put(os.urandom(8).hex())
        time.sleep(max(0, began + gap * number - time.monotonic()))


def bulk() -> Rows:
    def shape(verb: str) -> None:
        for host in HOSTS[:6]:
            run(f"tc -n {host} qdisc {verb} dev eth0 root tbf rate 10mbit burst 16k latency 50ms")

    with cluster(6, is_isolated=True) as nodes:
        shape("add")
        clients, times, began = [node.client() for node in nodes], [], time.monotonic()
        clients[1].ask(f"*3\r\n$3\r\nSET\r\n$5\r\nlarge\r\n$3000000\r\n{os.urandom(1_500_000).hex()}")
        while not all(client.has(["large"]) for client in clients[2:]):
            key = os.urandom(8).hex()
            times.append(seconds(clients[2].put, key) + seconds(until, clients[3].has, [key]))
            time.sleep(0.1)
        yield "A small relayed write beside one of 3 MB, p50 / max, s", f"{statistics.median(times):.2f} / {max(times):.2f}"
        yield "… until all have the 3 MB, s", f"{time.monotonic() - began:.0f}"
        yield "… members declared down", str(sum(node.log.read_text().count("is down") for node in nodes))
        shape("del")


def takeover() -> Rows:
    for size in (3, 20):
        with cluster(size) as nodes:
            node, began = nodes[-1], time.monotonic()
            newest = node.log.read_text().rsplit("link up: ", 1)[1].split()[0]
            cut(node.host, newest)
            until(lambda it: write(it, 1, 0.1) or it.listed("relayed"), node)
            yield f"A relay replaces a failed link under writes, {size} nodes, s", f"{time.monotonic() - began:.1f}"
            drop([node.host])


def vpn() -> Rows:
    def delay(source: int, sink: int) -> None:
        def send() -> None:
            while True:
                due, packet = line.get()
                time.sleep(max(0, due - time.monotonic()))
                os.write(sink, packet)

        line: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()
        threading.Thread(target=send, daemon=True).start()
        while packet := os.read(source, 65536):
            line.put((time.monotonic() + 0.02, packet))

    ends = [os.open("/dev/net/tun", os.O_RDWR) for _ in VPN]
    for end, host, address in zip(ends, HOSTS, VPN, strict=False):
        fcntl.ioctl(end, TUNSETIFF, struct.pack("16sH22x", b"vpn", IFF_TUN_NO_PI))
        run(f"ip link set vpn netns {host}")
        run(f"ip -n {host} -batch -", f"addr add {address}/24 dev vpn\nlink set vpn mtu 1280 up\n")
    for pair in (ends, ends[::-1]):
        threading.Thread(target=delay, args=pair, daemon=True).start()
    with cluster(2, f"--peer {VPN[0]}") as (_, node):

        def is_at(address: str) -> bool:
            return any(peer["address"] == f"{address}:7400" for peer in node.listed("peers"))

        times = []
        for outage in (3.5, 4, 4.5):
            cut(node.host, HOSTS[0])
            time.sleep(outage)
            until(is_at, VPN[0])
            drop([node.host])
            times.append(seconds(until, is_at, HOSTS[0]))
            time.sleep(random.uniform(6, 10.5))
        yield "Back on the LAN from a 40 ms VPN, longest of 3, s", f"{max(times):.1f}"


def traffic() -> Rows:
    rates = []
    for is_isolated in (False, True):
        with cluster(12, is_isolated=is_isolated) as nodes:
            rates.append(rate(nodes, ("net/dev", "eth0:", 9), time.sleep, 18))
    yield "Idle traffic of 12 nodes, relayed / direct", f"{rates[1] / rates[0]:.1f}"


def idle() -> Rows:
    wakeups, disk = [], []
    for flags in ("", "--consistency strong", "--shards 4"):
        with cluster(5, flags) as nodes:
            # The first write also updates the cluster file, and discovery backs off in the first half minute.
            write(nodes[0], 1, 25)
            wakeups.append(f"{rate(nodes, ('task/*/status', 'voluntary', 1), time.sleep, 10):.0f}")
            if "shards" not in flags:
                disk.append(f"{rate(nodes, ('io', 'write_bytes', 1), write, nodes[0], 10, 1) / 1000:.1f}")
    yield "Wake-ups per s of an idle node among 5: eventual, strong, 4 shards", ", ".join(wakeups)
    yield "Disk writes per node at one `SET` per s: eventual, strong, kB/s", ", ".join(disk)


def main() -> None:
    parts = {part.__name__: part for part in (bulk, takeover, traffic, idle, vpn)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--parts", nargs="+", choices=parts, default=list(parts))
    names = parser.parse_args().parts
    enter(HOSTS, ["tc", "quorumor"])
    print("|  | Result |\n|---|---|")
    for name in names:
        for row, result in parts[name]():
            print(f"| {row} | {result} |", flush=True)


if __name__ == "__main__":
    main()
