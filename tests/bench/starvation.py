#!/usr/bin/env python3
"""Measures how long reads delay other clients, by the number of threads: `starvation.py [PROGRAM [RUNS]]`."""

import json
import random
import socket
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from page import spread

PROGRAM = sys.argv[1] if len(sys.argv) > 1 else "quorumor"
RUNS = int(sys.argv[2]) if len(sys.argv) > 2 else 3
# How long the readers go on, which is also the longest wait that can be measured.
LOAD_SECONDS = 3


class Client:
    def __init__(self, node: dict):
        host, port = node["resp"].rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.socket.makefile("rb")
        self.ask("PING")

    def send(self, command: str, times: int = 1) -> None:
        words = command.split()
        self.socket.sendall((f"*{len(words)}\r\n" + "".join(f"${len(it)}\r\n{it}\r\n" for it in words)).encode() * times)

    def receive(self) -> bytes:
        line = self.replies.readline().rstrip()
        assert line and not line.startswith(b"-"), line
        return self.replies.read(int(line[1:]) + 2)[:-2] if line.startswith(b"$") and line != b"$-1" else line[1:]

    def ask(self, command: str) -> bytes:
        self.send(command)
        return self.receive()


@contextmanager
def started(*flags: str):
    addresses = [f"--{flag}=127.0.0.1:0" for flag in ("listen", "resp", "http")]
    with tempfile.TemporaryDirectory() as folder:
        ready = Path(folder) / "ready"
        command = [PROGRAM, "node", "--durability=none", "--discovery=off", "--conditional-writes=local"]
        command += [f"--ready-file={ready}", *addresses, *flags]
        node = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            while not ready.exists():
                assert node.poll() is None, command
                time.sleep(0.05)
            yield json.loads(ready.read_text())
        finally:
            node.kill()
            node.wait()


def write_among_reads(size: int, is_at_peer: bool, threads: int) -> float:
    """The longest wait in seconds until a write is visible, while eight clients pipeline BITCOUNT of its key."""
    with ExitStack() as stack:
        node = stack.enter_context(started(f"--threads={threads}"))
        source = stack.enter_context(started("--name=peer", f"--peer={node['listen']}")) if is_at_peer else node
        writer, observer = Client(source), Client(node)

        def write(command: str, probe: str, expected: int) -> float:
            began = time.monotonic()
            writer.ask(command)
            while is_at_peer and int(observer.ask(probe)) != expected:
                time.sleep(0.001)
            return time.monotonic() - began

        write(f"SETRANGE bits {size - 1} x", "STRLEN bits", size)
        end = time.monotonic() + LOAD_SECONDS

        def read(client: Client) -> None:
            client.send("BITCOUNT bits", 16)
            while time.monotonic() < end:
                client.send("BITCOUNT bits", 16)
                for _ in range(16):
                    client.receive()

        readers = [threading.Thread(target=read, args=[Client(node)]) for _ in range(8)]
        for reader in readers:
            reader.start()
        waits, expiry = [], int(time.time()) + 3600
        while time.monotonic() < end:
            time.sleep(0.05)
            expiry += 1
            waits.append(write(f"EXPIREAT bits {expiry}", "EXPIRETIME bits", expiry))
        for reader in readers:
            reader.join()
        return max(waits)


def get_beside(read: str, threads: int) -> float:
    """The longest wait of a small GET during a slow read, on a thread where another client writes the large key."""
    with started(f"--threads={threads}") as node:
        # Connections go to the threads in turn.
        clients = [Client(node) for _ in range(max(4, threads + 2))]
        slow, writer, reader = clients[0], clients[1], clients[1 + threads]
        if read.startswith("GET"):
            writer.ask("SETRANGE large 59999999 x")
        else:
            for first in range(0, 500_000, 5_000):
                writer.ask("ZADD large " + " ".join(f"{random.random()} {n}" for n in range(first, first + 5_000)))
        slow.send(read)
        time.sleep(0.002)
        writer.send("EXPIRE large 3600")
        waits = []
        for _ in range(100):
            began = time.monotonic()
            reader.ask("GET small")
            waits.append(time.monotonic() - began)
        slow.receive()
        writer.receive()
        return max(waits)


def main() -> None:
    rows = {
        "A write among `BITCOUNT`s of 400 kB": partial(write_among_reads, 400_000, False),
        "The same from a peer": partial(write_among_reads, 400_000, True),
        "A write among `BITCOUNT`s of 4 MB": partial(write_among_reads, 4_000_000, False),
        "A small `GET` beside a `GET` of 60 MB": partial(get_beside, "GET large"),
        "A small `GET` beside the first `ZRANK` of 500,000 members": partial(get_beside, "ZRANK large 5"),
    }
    print("| Longest wait, ms | Four threads | One thread |\n|---|---|---|")
    for name, measure in rows.items():
        columns = zip(*([str(1000 * measure(threads)) for threads in (4, 1)] for _ in range(RUNS)), strict=True)
        print(f"| {name} | {' | '.join(spread(list(column)) for column in columns)} |", flush=True)


if __name__ == "__main__":
    main()
