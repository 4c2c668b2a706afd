#!/usr/bin/env python3
"""Checks the JSON report of `compare`: the promised fields are there, and every run converged."""

import json
import sys

with open(sys.argv[1]) as file:
    report = json.load(file)
wanted = [
    "consistency", "strategy", "eager", "profile", "nodes", "interval_ms", "fanout", "writes", "acked", "converged", "lost",
    "diverged", "unfinished", "conflicts", "ack_ms", "converge_ms", "messages_per_write", "bytes_per_write", "seconds",
]
faults = []
if report.get("verdict") != "ok":
    faults.append(f"the verdict is {report.get('verdict')!r}")
runs = report.get("runs") or []
if not runs:
    faults.append("there are no runs")
for number, run in enumerate(runs, 1):
    missing = [name for name in wanted if name not in run]
    if missing:
        faults.append(f"run {number} lacks {', '.join(missing)}")
        continue
    if not 0 < run["acked"] == run["converged"] <= run["writes"]:
        faults.append(f"run {number}: {run['writes']} writes, {run['acked']} acknowledged, {run['converged']} converged")
    for bad in ("lost", "diverged", "unfinished"):
        if run[bad]:
            faults.append(f"run {number}: {bad} is {run[bad]}")
    for name in ("ack_ms", "converge_ms"):
        points = [run[name][point] for point in ("p50", "p90", "p99", "max")]
        if not 0 <= points[0] <= points[1] <= points[2] <= points[3]:
            faults.append(f"run {number}: {name} is {points}")
for fault in faults:
    print(f"compare: {fault}", file=sys.stderr)
print(f"compare: {len(runs)} runs, {sum(run.get('acked', 0) for run in runs)} writes acknowledged")
sys.exit(bool(faults))
