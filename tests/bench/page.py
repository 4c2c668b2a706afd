#!/usr/bin/env python3
"""Runs the commands in docs/figures.md on this build, and replaces their results there.

    tests/bench/page.py                                all blocks
    tests/bench/page.py Memory Pauses                  those under these headings
    tests/bench/page.py --command 'quorumor compare'   those whose command contains this text

A result stands between `<!-- result -->` and `<!-- end -->`, after the fence with its command. For `quorumor compare`,
`<!-- result by HEADING=column; ... of HEADING=column; ... -->` names the CSV columns of a table. Each result ends with its
commit and machine. A command that fails or skips a rival leaves its old result, and the exit code is 1.
"""

import argparse
import csv
import os
import platform
import re
import statistics
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PAGE = ROOT / "docs/figures.md"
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


def blocks() -> list[re.Match[str]]:
    return list(BLOCK.finditer(PAGE.read_text()))


def commit() -> str:
    """The commit that is checked out. Changes to the docs do not count, as this script makes some."""

    def git(*arguments: str) -> str:
        return subprocess.check_output(["git", *arguments], cwd=ROOT, text=True).strip()

    changes = git("status", "--porcelain", "--", ":!docs", ":!*.md")
    return git("rev-parse", "--short=8", "HEAD") + (" with uncommitted changes" if changes else "")


def machine() -> str:
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    name = re.sub(r"\((R|TM)\)", "", model[1]) if model else platform.machine()
    return f"{len(os.sched_getaffinity(0))} cores of {' '.join(name.split())}"


def record(number: int, result: str, origin: str) -> None:
    """Reads the page again, so that edits made during a measurement stay."""
    block = blocks()[number]
    before, after = block.string[: block.start("result")], block.string[block.end("result") :]
    PAGE.write_text(f"{before}\n{result}\n\n*{origin}*\n\n{after}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("headings", nargs="*", help="only the blocks under these headings")
    parser.add_argument("--command", default="", metavar="TEXT", help="only the blocks whose command contains TEXT")
    given = parser.parse_args()
    headings = dict.fromkeys(map(heading, blocks()))
    wanted = set(given.headings or headings)
    if not wanted <= set(headings):
        parser.error(f"name sections of {PAGE.name}: {'; '.join(headings)}")
    chosen = [(number, it) for number, it in enumerate(blocks()) if heading(it) in wanted and given.command in it["command"]]
    if not chosen:
        parser.error(f"no command in these sections contains {given.command!r}")
    origin = f"Commit {commit()}, on {machine()}."
    subprocess.run(["cargo", "build", "--release"], cwd=ROOT, check=True)
    failed = []
    for number, block in chosen:
        began = time.monotonic()
        result = measure(block["command"], block["table"])
        print(f"{heading(block)}: {'done' if result else 'FAILED'} in {time.monotonic() - began:.0f} s", flush=True)
        if result:
            record(number, result, origin)
        else:
            failed.append(heading(block))
    if failed:
        print(f"These sections keep old results: {', '.join(failed)}", file=sys.stderr)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
