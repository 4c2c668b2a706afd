#!/usr/bin/env python3
"""Runs the commands in docs/performance.md on this build, and replaces their results there.

    tests/bench/page.py                 all sections
    tests/bench/page.py Memory Pauses   the sections with these headings

A result stands between `<!-- result -->` and `<!-- end -->`, after the fence with its command. For `quorumor compare`,
`<!-- result by HEADING=column; ... of HEADING=column; ... -->` names the CSV columns of a table. A command that fails or
skips a rival leaves its old result, and the exit code is 1.
"""

import csv
import os
import re
import statistics
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PAGE = ROOT / "docs/performance.md"
BLOCK = re.compile(r"```sh\n(?P<command>[^`]*)\n```\n\n<!-- result(?P<table>[^>]*) -->\n(?P<result>.*?)<!-- end -->", re.DOTALL)
# What the test harness and the benches print beside their figures.
CHATTER = re.compile(r"^(running \d+ test|test result: |test \S+ (\.\.\.|has been)|run \d+: |This part took |## )")


def rounded(figure: float) -> str:
    return f"{figure:,.0f}" if figure >= 100 else f"{float(f'{figure:.3g}'):g}"


def spread(cells: list[str]) -> str:
    """The median and the range. An empty cell is a time that did not end."""
    figures = sorted(float(cell or "inf") for cell in cells)
    least, median, most = map(rounded, (figures[0], statistics.median(figures), figures[-1]))
    return median if least == most else f"{median} ({least} to {most})"


def table(text: str, layout: str) -> str:
    """The runs of a CSV report, grouped into the rows of a Markdown table."""
    parts = layout.removeprefix(" by ").split(" of ", 1)
    names, figures = (dict(pair.split("=") for pair in part.split("; ")) for part in parts)
    groups: dict[tuple[str, ...], list[dict[str, str]]] = {}
    for run in csv.DictReader(text.splitlines()):
        groups.setdefault(tuple(run[column] for column in names.values()), []).append(run)
    rows = [[*names, *figures], ["---"] * (len(names) + len(figures))]
    for name, runs in groups.items():
        rows.append([*name, *(spread([run[column] for run in runs]) for column in figures.values())])
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)


def measure(command: str, layout: str) -> str | None:
    path = f"{ROOT / 'target/release'}{os.pathsep}{os.environ['PATH']}"
    shell = ["bash", "-o", "pipefail", "-c", command + (" --csv -" if layout else "")]
    done = subprocess.run(shell, cwd=ROOT, env=os.environ | {"PATH": path}, capture_output=True, text=True, check=False)
    if done.returncode != 0 or not done.stdout.strip() or "skipped" in done.stdout.lower():
        print(done.stdout[-2000:], done.stderr[-2000:], sep="\n", file=sys.stderr)
        return None
    if layout:
        return table(done.stdout, layout)
    text = "\n".join(line.rstrip() for line in done.stdout.splitlines() if not CHATTER.match(line)).strip("\n")
    # Groups the digits of counts, except in quoted commands.
    return re.sub(r"`[^`]*`|(?<![\d.])(\d{4,})", lambda it: f"{int(it[1]):,}" if it[1] else it[0], text)


def heading(block: re.Match[str]) -> str:
    return re.findall(r"^#+ (.*)", block.string[: block.start()], re.MULTILINE)[-1]


def main(wanted: list[str]) -> int:
    headings = [heading(block) for block in BLOCK.finditer(PAGE.read_text())]
    if not set(wanted) <= set(headings):
        print(f"Name sections of {PAGE.name}: {', '.join(dict.fromkeys(headings))}", file=sys.stderr)
        return 2
    subprocess.run(["cargo", "build", "--release"], cwd=ROOT, check=True)
    failed = []
    for number in [at for at, name in enumerate(headings) if name in wanted or not wanted]:
        block, began = list(BLOCK.finditer(PAGE.read_text()))[number], time.monotonic()
        result = measure(block["command"], block["table"])
        print(f"{headings[number]}: {'done' if result else 'FAILED'} in {time.monotonic() - began:.0f} s", flush=True)
        if result is None:
            failed.append(headings[number])
            continue
        block = list(BLOCK.finditer(PAGE.read_text()))[number]
        PAGE.write_text(f"{block.string[: block.start('result')]}\n{result}\n\n{block.string[block.end('result') :]}")
    if failed:
        print(f"These sections keep old results: {', '.join(failed)}", file=sys.stderr)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
