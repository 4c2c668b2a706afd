"""Draws the times of pairs of stores as a dot plot, with one panel per pair."""

import math

COLOURS = ("#0072b2", "#d55e00")
LEFT, TOP, PANEL, GAP, ROW = 180, 76, 290, 44, 24
TICKS = ("0.1 ms", "1 ms", "10 ms", "0.1 s", "1 s", "10 s", "100 s")


def text(x: float, y: float, words: str, more: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y + 4}" {more}>{words}</text>'


def mark(x: float, y: float, side: int) -> str:
    fill = "none" if side else COLOURS[0]
    return f'<circle cx="{x:.0f}" cy="{y}" r="5" fill="{fill}" stroke="{COLOURS[side]}" stroke-width="2"/>'


def chart(names: list[str], rows: dict[str, list[float]]) -> str:
    """`rows` has the milliseconds of each store in `names`."""
    bottom, width, decade = TOP + ROW * len(rows), LEFT + (PANEL + GAP) * len(names) // 2, PANEL / (len(TICKS) - 1)
    parts = [text(10, 18, "Time until five hosts have a write (log scale; left is faster)", 'font-weight="bold"')]
    parts += [text(10, TOP + ROW * row, name) for row, name in enumerate(rows)]
    for first in range(0, len(names), 2):
        left = LEFT + (PANEL + GAP) * first // 2
        for step, tick in enumerate(TICKS):
            parts.append(f'<path d="M{left + step * decade:.0f} {TOP - 12}V{bottom - 12}" stroke="#ddd"/>')
            parts.append(text(left + step * decade, bottom, tick, 'text-anchor="middle" font-size="11"'))
        for side in (0, 1):
            parts += [mark(left + 170 * side, 46, side), text(left + 170 * side + 12, 46, names[first + side])]
        for row, times in enumerate(rows.values()):
            ours, theirs = (left + decade * (math.log10(time) + 1) for time in times[first : first + 2])
            y = TOP + ROW * row
            parts += [f'<path d="M{ours:.0f} {y}H{theirs:.0f}" stroke="#888"/>', mark(ours, y, 0), mark(theirs, y, 1)]
    size = f'width="{width}" height="{bottom + 20}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {width} {bottom + 20}" font-family="sans-serif" font-size="13">'
    return "\n".join([head, f'<rect {size} fill="white"/>', *parts, "</svg>\n"])
