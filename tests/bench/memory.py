#!/usr/bin/env python3
"""Measures resident memory under `--max-memory` and after `FLUSHALL`, and what mirrors cost another client. Linux only.

    tests/bench/memory.py target/release/quorumor            all parts
    tests/bench/memory.py target/release/quorumor peak flush
"""

import argparse
import itertools
import json
import os
import re
import signal
import socket
import subprocess
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from page import spread

LAYOUTS = {"plain": [], "16 shards": ["--shards=16"]}
MODES = ("eventual", "strong")
PICTURE = os.urandom(200_000)
MIB = 1 << 20
PATIENCE_SECONDS = 60


@dataclass
class Options:
    program: Path
    seconds: float
    runs: int
    port: int


class Client:
    """A Redis connection for commands with a one-line reply."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=PATIENCE_SECONDS)
        self.replies = self.socket.makefile("rb")

    def ask(self, *words: str | bytes) -> str:
        arguments = [word.encode() if isinstance(word, str) else word for word in words]
        self.socket.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(it), it) for it in arguments))
        return self.replies.readline().decode().strip()

    def close(self) -> None:
        self.replies.close()
        self.socket.close()


@dataclass
class Node:
    process: subprocess.Popen[bytes]
    resp: int
    http: int

    def mebibytes(self, field: str) -> float:
        """`VmRSS` is the resident memory, and `VmHWM` its peak."""
        found = re.search(rf"{field}:\s*(\d+) kB", Path(f"/proc/{self.process.pid}/status").read_text())
        assert found, "the node has ended"
        return int(found[1]) * 1024 / MIB


def wait_until(is_so: Callable[[], bool]) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not is_so():
        assert time.monotonic() < deadline, "the wait did not end"
        time.sleep(0.1)


@contextmanager
def running(command: list[str | Path], output: Path, folder: Path) -> Iterator[subprocess.Popen[bytes]]:
    with output.open("wb") as file, subprocess.Popen(command, cwd=folder, stdout=file, stderr=file) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def member(options: Options, at: int, flags: list[str]) -> Iterator[Node]:
    """Node number `at`, which dials those before it."""
    with tempfile.TemporaryDirectory() as name:
        folder, port = Path(name), options.port + 3 * at
        own = [f"--{flag}=127.0.0.1:{port + step}" for step, flag in enumerate(("listen", "resp", "http"))]
        peers = [f"--peer=127.0.0.1:{it}" for it in range(options.port, port, 3)]
        command: list[str | Path] = [options.program, "node", f"--name=n{at}", "--discovery=off", "--ready-file=ready"]
        own += [] if "--durability=none" in flags else ["--data=data"]
        with running([*command, *own, *peers, *flags], folder / "log", folder) as process:
            wait_until((folder / "ready").exists)
            yield Node(process, port + 1, port + 2)


@contextmanager
def cluster(options: Options, size: int, flags: list[str]) -> Iterator[list[Node]]:
    with ExitStack() as stack:
        nodes = [stack.enter_context(member(options, at, flags)) for at in range(size)]
        for node in nodes:
            with closing(Client(node.resp)) as client:
                wait_until(lambda: client.ask("DBSIZE") == ":0")
        # The voters and the wire level settle.
        time.sleep(3)
        yield nodes


def repeat(node: Node, command: Callable[[int], list[str | bytes]], seconds: float, pause: float = 0) -> Counter[str]:
    """Sends one command at a time, and counts the replies by their error code."""
    replies, end = Counter[str](), time.monotonic() + seconds
    with closing(Client(node.resp)) as client:
        while time.monotonic() < end:
            reply = client.ask(*command(replies.total()))
            replies[reply.split()[0] if reply.startswith("-") else "done"] += 1
            if pause:
                time.sleep(pause)
    return replies


def in_background(work: Callable[[], Counter[str]]) -> Future[Counter[str]]:
    return ThreadPoolExecutor(1).submit(work)


def stutter(node: Node, seconds: float) -> None:
    """Lets a node run for a fifth of the time, with pauses that are too short to count as a failure."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        for action, pause in ((signal.SIGSTOP, 0.4), (signal.SIGCONT, 0.1)):
            node.process.send_signal(action)
            time.sleep(pause)


def peak_once(options: Options, flags: list[str], third: str) -> tuple[float, ...]:
    with cluster(options, 3, [*flags, "--max-memory=100MiB", "--maxmemory-policy=allkeys-lru"]) as nodes:
        if third == "off":
            nodes.pop().process.kill()
            time.sleep(5)
        slowing = threading.Thread(target=stutter, args=(nodes[-1], options.seconds * (third == "slow")))
        slowing.start()
        counter = in_background(lambda: repeat(nodes[-1], lambda _: ["INCR", "counter"], options.seconds, 0.05))
        writes = repeat(nodes[0], lambda number: ["SET", f"picture:{number}", PICTURE], options.seconds)
        slowing.join()
        unknown = writes["-UNKNOWN"], counter.result()["-UNKNOWN"]
        return max(node.mebibytes("VmHWM") for node in nodes), writes["done"] / options.seconds, *unknown


def peak(options: Options) -> None:
    print("Three nodes with `--max-memory 100MiB` and `allkeys-lru`. One client writes new keys of 200 kB at the first node.")
    print("Another sends 20 `INCR`s per second to the last node that runs. A slow node is stopped for 0.4 s of every 0.5 s.\n")
    heading("Mode", "Layout", "Third node", "Highest peak, MiB", "Writes per s", "`UNKNOWN` writes", "`UNKNOWN` `INCR`s")
    for mode, layout, third in itertools.product(MODES, LAYOUTS, ("up", "slow", "off")):
        flags = [f"--consistency={mode}", *LAYOUTS[layout]]
        row([mode, layout, third], [peak_once(options, flags, third) for _ in range(options.runs)])


def join_once(options: Options, flags: list[str], source: str) -> tuple[float, ...]:
    flags = [*flags, "--max-memory=100MiB", "--maxmemory-policy=allkeys-lru"]

    def write(_: int) -> list[str | bytes]:
        return ["SET", os.urandom(8).hex(), os.urandom(8) + PICTURE[8:]]

    with cluster(options, 3, flags) as nodes:
        with closing(Client(nodes[0].resp)) as client:
            assert all(client.ask(*write(number)) == "+OK" for number in range(700))
        with member(options, 3, flags) as joiner:
            if source == "dies":
                log = Path(f"/proc/{joiner.process.pid}/cwd/log")
                wait_until(lambda: "sync from n" in log.read_text())
                nodes.pop(int(log.read_text().partition("sync from n")[2][0])).process.kill()
            repeat(nodes[0], write, 2 * options.seconds)
            return joiner.mebibytes("VmHWM"), max(node.mebibytes("VmHWM") for node in nodes)


def join(options: Options) -> None:
    print("Three full nodes with `--max-memory 100MiB` and `allkeys-lru`. A fourth joins while a client writes new values of 200 kB.\n")
    heading("Mode", "Layout", "Source of the full sync", "Peak of the new node, MiB", "Peak of the others, MiB")
    for mode, (layout, source) in itertools.product(MODES, (("plain", "stays"), ("plain", "dies"), ("16 shards", "stays"))):
        flags = [f"--consistency={mode}", *LAYOUTS[layout]]
        row([mode, layout, source], [join_once(options, flags, source) for _ in range(options.runs)])


def flush_once(options: Options, flags: list[str], value: bytes) -> tuple[float, ...]:
    with cluster(options, 3, flags) as nodes, closing(Client(nodes[0].resp)) as client:
        empty, batch = [node.mebibytes("VmRSS") for node in nodes], len(PICTURE) // len(value)
        for number in range(150_000_000 // len(PICTURE)):
            pairs = ((f"{{{number}}}:{at}".encode(), value) for at in range(batch))
            assert client.ask("MSET", *itertools.chain(*pairs)) == "+OK"
        full = [node.mebibytes("VmRSS") for node in nodes]
        assert client.ask("FLUSHALL") == "+OK"
        time.sleep(30)
        sizes = zip(empty, full, (node.mebibytes("VmRSS") for node in nodes), strict=True)
        returned, *figures = min((100 * (most - end) / (most - least), least, most, end) for least, most, end in sizes)
        return *figures, returned


def flush(options: Options) -> None:
    print("Three nodes without a limit get 150 MB and then `FLUSHALL`. Resident memory of the node that returns least.\n")
    heading("Mode", "Layout", "Values, kB", "Empty, MiB", "Full, MiB", "30 s later, MiB", "Growth returned, %")
    for mode, layout, value in itertools.product(MODES, LAYOUTS, (PICTURE, PICTURE[:1000])):
        flags = [f"--consistency={mode}", *LAYOUTS[layout]]
        row([mode, layout, str(len(value) // 1000)], [flush_once(options, flags, value) for _ in range(options.runs)])


def mirrors_once(options: Options, flags: list[str]) -> tuple[float, ...]:
    with cluster(options, 1, flags) as (node,), closing(Client(node.resp)) as client, ExitStack() as stack:
        for first in range(0, 100_000, 1000):
            pairs = ((f"field:{at}", "value") for at in range(first, first + 1000))
            assert client.ask("HSET", "{a}hash", *itertools.chain(*pairs)) == ":1000"

        def rate() -> float:
            changes = in_background(lambda: repeat(node, lambda at: ["HSET", "{a}hash", "f", str(at)], options.seconds, 0.05))
            done = repeat(node, lambda at: ["SET", "{a}other", str(at)], options.seconds)["done"]
            changes.result()
            return done / options.seconds

        alone, folder = rate(), Path(stack.enter_context(tempfile.TemporaryDirectory()))
        outputs = [folder / str(at) for at in range(8)]
        for output in outputs:
            command: list[str | Path] = [options.program, "watch", "{a}hash", "--initial", "--json", f"--resp={node.resp}"]
            stack.enter_context(running(command, output, folder))

        def await_everywhere(text: str) -> None:
            wait_until(lambda: all(json.dumps(text).encode() in tail(output) for output in outputs))

        await_everywhere("current")
        beside = rate()
        client.ask("HSET", "{a}hash", "f", "the last")
        began = time.monotonic()
        await_everywhere("the last")
        return alone, beside, beside / alone, time.monotonic() - began


def tail(path: Path) -> bytes:
    """At least the last line of a mirror's output."""
    with path.open("rb") as file:
        file.seek(max(0, path.stat().st_size - 3 * MIB))
        return file.read()


def mirrors(options: Options) -> None:
    print("One node. Eight `watch --initial` follow a hash of 100,000 fields, of which one changes 20 times a second.")
    print("Another client sends one `SET` at a time to the same shard.\n")
    heading("Mode", "Layout", "`SET` per s alone", "Beside the mirrors", "Ratio", "Last change at all mirrors, s")
    for mode, layout in itertools.product(MODES, LAYOUTS):
        flags = [f"--consistency={mode}", "--voters=1", *LAYOUTS[layout], *(["--replicas=1"] if LAYOUTS[layout] else [])]
        row([mode, layout], [mirrors_once(options, flags) for _ in range(options.runs)])


def heading(*columns: str) -> None:
    print(f"| {' | '.join(columns)} |\n{'|---' * len(columns)}|")


def row(names: list[str], runs: list[tuple[float, ...]]) -> None:
    figures = (spread(list(map(str, column))) for column in zip(*runs, strict=True))
    print(f"| {' | '.join([*names, *figures])} |", flush=True)


def main() -> None:
    parts = {part.__name__: part for part in (peak, join, flush, mirrors)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("parts", nargs="*", help=f"any of {', '.join(parts)}")
    parser.add_argument("--seconds", type=float, default=10, help="the length of each load")
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--port", type=int, default=17400, help="the first of 12 loopback ports")
    given = parser.parse_args()
    for name in given.parts or parts:
        parts[name](Options(given.program.resolve(), given.seconds, given.runs, given.port))
        print()


if __name__ == "__main__":
    main()
