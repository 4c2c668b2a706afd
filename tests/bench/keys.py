#!/usr/bin/env python3
"""Lists 1,000,000 random keys of one node with `quorumor keys` and `redis-cli --scan`. Both must be on the PATH."""

import random
import re
import subprocess
import tempfile
import time
from pathlib import Path

from page import spread

KEYS = 1_000_000
RUNS = 5


def measure(command: str, folder: Path) -> tuple[float, float]:
    """The seconds and the peak resident megabytes of a command that prints a line per key."""
    with (folder / "keys").open("w+") as output:
        began = time.monotonic()
        subprocess.run(["time", "-f", "%M", "-o", folder / "memory", *command.split()], stdout=output, check=True)
        seconds = time.monotonic() - began
        output.seek(0)
        assert len(set(output)) == KEYS, command
    return seconds, int((folder / "memory").read_text()) * 1024 / 1e6


def report(port: str, folder: Path) -> None:
    writes = "".join(f"SET key:{key:016x} {key}\r\n" for key in random.Random(1).sample(range(1 << 62), KEYS))
    subprocess.run(["redis-cli", "-p", port, "--pipe"], input=writes.encode(), capture_output=True, check=True)
    commands = {"redis-cli --scan": "-p", "quorumor keys": "--resp", "quorumor keys --values --json": "--resp"}
    runs = [[measure(f"{command} {flag} {port}", folder) for command, flag in commands.items()] for _ in range(RUNS)]
    print("| Command | Seconds | Relative to `redis-cli` | Its peak memory, MB |\n|---|---|---|---|")
    for at, command in enumerate(commands):
        columns = zip(*((run[at][0], run[at][0] / run[0][0], run[at][1]) for run in runs), strict=True)
        print(f"| `{command}` | {' | '.join(spread(list(map(str, column))) for column in columns)} |")


def main() -> None:
    addresses = [f"--{flag}=127.0.0.1:0" for flag in ("listen", "resp", "http")]
    with tempfile.TemporaryDirectory() as folder, (Path(folder) / "log").open("w") as log:
        node = subprocess.Popen(["quorumor", "node", "--data=data", *addresses], cwd=folder, stdout=log, stderr=log)
        try:
            while not (port := re.search(r"(?i)redis.*?127\.0\.0\.1:(\d+)", Path(log.name).read_text())):
                assert node.poll() is None, Path(log.name).read_text()
                time.sleep(0.1)
            report(port[1], Path(folder))
        finally:
            node.terminate()
            node.wait()


if __name__ == "__main__":
    main()
