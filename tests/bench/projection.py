#!/usr/bin/env python3
"""Checks the projection of `compare --peak` against nodes whose threads each get a tenth of a core. Needs Linux.

Such nodes hardly compete for cores, so ten times their measured rate should match the projection of an ordinary run.
A node is paused while one of its threads is over its share.

Usage: projection.py PROGRAM [FLAGS OF compare --peak]
"""

import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

SHARE = 0.1
# The CPU time that an idle thread may save up.
CREDIT_SECONDS_MAX = 0.005
POLL_SECONDS = 0.002
FLAGS = ["--nodes", "1,3,6", "--shards", "12"]


def hold(parent: subprocess.Popen) -> None:
    """Limits the children of `parent` until it ends."""
    allowed: dict[str, float] = {}
    last = time.monotonic()
    while parent.poll() is None:
        time.sleep(POLL_SECONDS)
        now = time.monotonic()
        earned, last = SHARE * (now - last), now
        for child in " ".join(of_threads(parent.pid, "children").values()).split():
            is_over = False
            for thread, text in of_threads(int(child), "schedstat").items():
                used = int(text.split()[0]) / 1e9
                allowed[thread] = min(allowed.get(thread, used) + earned, used + CREDIT_SECONDS_MAX)
                is_over |= used > allowed[thread]
            with suppress(ProcessLookupError):
                os.kill(int(child), signal.SIGSTOP if is_over else signal.SIGCONT)


def of_threads(process: int, name: str) -> dict[str, str]:
    """A file of each thread in /proc. The process may end meanwhile."""
    texts = {}
    with suppress(FileNotFoundError, ProcessLookupError):
        for thread in os.listdir(f"/proc/{process}/task"):
            with open(f"/proc/{process}/task/{thread}/{name}", "rb", buffering=0) as file:
                texts[thread] = file.read(4096).decode()
    return texts


def measure(program: str, flags: list[str], *, is_held: bool) -> list[dict]:
    with tempfile.TemporaryDirectory() as folder:
        report = Path(folder, "report.json")
        command = [program, "compare", "--peak", "--deadline", "1m", "--json", report, *flags]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as compare:
            if is_held:
                hold(compare)
        if compare.returncode:
            sys.exit(compare.returncode)
        return json.loads(report.read_text())["runs"]


def main() -> None:
    if len(sys.argv) < 2 or sys.argv[1].startswith("-"):
        sys.exit(__doc__)
    free, held = (measure(sys.argv[1], sys.argv[2:] or FLAGS, is_held=it) for it in (False, True))
    print("| Mode | Workload | Layout | Nodes | Threads | Projected ops/s | Held, per core | Ratio |")
    print("|---" * 8 + "|")
    for run, other in zip(free, held, strict=True):
        projected, scaled = run["projected_ops_per_second"], other["ops_per_second"] / SHARE
        setup = (run["consistency"], run["workload"], run["layout"]["name"], run["nodes"], run["threads"])
        print("|", " | ".join(map(str, setup)), f"| {projected:,.0f} | {scaled:,.0f} | {scaled / projected:.2f} |")


if __name__ == "__main__":
    main()
