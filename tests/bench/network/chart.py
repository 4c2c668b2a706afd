"""Draws the times of pairs of stores as SVG."""

import math
from collections.abc import Mapping, Sequence

COLOURS = ("#0072b2", "#d55e00")
LEFT, TOP, PANEL, GAP, ROW = 180, 76, 290, 44, 24
TICKS = ("0.1 ms", "1 ms", "10 ms", "0.1 s", "1 s", "10 s", "100 s")


def text(x: float, y: float, words: str, more: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y + 4}" {more}>{words}</text>'


def mark(x: float, y: float, side: int) -> str:
    fill = "none" if side else COLOURS[0]
    return f'<circle cx="{x:.0f}" cy="{y}" r="5" fill="{fill}" stroke="{COLOURS[side]}" stroke-width="2"/>'


def chart(names: list[str], rows: dict[str, list[float]]) -> str:
    """A dot plot with one panel per pair. `rows` has the milliseconds of each store in `names`."""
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
    return picture(width, bottom + 20, parts)


def curves(title: str, peers: Sequence[int], seconds: Mapping[str, Sequence[float]], least: float) -> str:
    """The times of two stores by the number of peers, above a line at the calculated `least` time."""
    left, right, top, bottom, most = 50, 480, 50, 330, math.ceil(max(map(max, seconds.values())))
    xs = [left + (right - left) * it / peers[-1] for it in peers]

    def y(time: float) -> int:
        return round(bottom - (bottom - top) * time / most)

    parts = [text(10, 18, title, 'font-weight="bold"'), text((left + right) / 2, bottom + 36, "Peers", 'text-anchor="middle"')]
    parts += [text(x, bottom + 14, str(count), 'text-anchor="middle"') for x, count in zip(xs, peers, strict=True)]
    for tick in range(most + 1):
        parts += [f'<path d="M{left} {y(tick)}H{right}" stroke="#ddd"/>', text(left - 8, y(tick), f"{tick} s", 'text-anchor="end"')]
    parts.append(f'<path d="M{left} {y(least)}H{right}" stroke="#555" stroke-dasharray="5 4"/>')
    parts.append(text(right + 12, y(least) + 6, f"Limit, calculated: {least} s", 'fill="#555"'))
    for side, (name, times) in enumerate(seconds.items()):
        points = [(x, y(time)) for x, time in zip(xs, times, strict=True)]
        line = " ".join(f"{x:.0f},{height}" for x, height in points)
        parts.append(f'<polyline points="{line}" fill="none" stroke="{COLOURS[side]}" stroke-width="2"/>')
        parts += [mark(*point, side) for point in points]
        parts.append(text(right + 12, y(times[-1]) - 4, f"{name}: {times[-1]:.2f} s", f'fill="{COLOURS[side]}"'))
    return picture(right + 180, bottom + 52, parts)


def picture(width: int, height: int, parts: list[str]) -> str:
    size = f'width="{width}" height="{height}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="13">'
    return "\n".join([head, f'<rect {size} fill="white"/>', *parts, "</svg>\n"])
