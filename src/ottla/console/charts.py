"""The geometry of a line chart, in a 100 by 100 box that the page stretches."""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import groupby, pairwise
from typing import NamedTuple

from ottla.console.formats import short_number

Sample = tuple[int, float | None]
"""A timestamp and a value. None interrupts the line: nothing was measured since the sample before it."""


class Line(NamedTuple):
    """The SVG points of consecutive samples, and where they start and end."""

    points: str
    left: float
    right: float


class Chart(NamedTuple):
    """The lines, the axis labels from the top, and the timestamps that label the other axis from the left."""

    lines: list[Line]
    values: list[str]
    times: list[int]

    @property
    def gaps(self) -> list[tuple[float, float]]:
        """The left edge and the width of each stretch without a line."""
        extents = [(0.0, 0.0), *((line.left, line.right) for line in self.lines), (100.0, 100.0)]
        return [(end, round(start - end, 2)) for (_, end), (start, _) in pairwise(extents) if start > end]


def line_chart(series: Sequence[Sample]) -> Chart | None:
    """Plot samples. Return None until they span some time."""
    if not series or series[-1][0] <= series[0][0]:
        return None
    first, last = series[0][0], series[-1][0]
    peak = max(2, *(value or 0 for _, value in series))
    magnitude = 10 ** math.floor(math.log10(peak))
    top = next(step * magnitude for step in (1, 2, 3, 4, 6, 8, 10) if step * magnitude >= peak)
    lines = []
    for _, run in groupby(series, lambda sample: sample[1] is None):
        measured = [(at, value) for at, value in run if value is not None]
        if points := [(100 * (at - first) / (last - first), 100 - 100 * value / top) for at, value in measured]:
            lines.append(_line(points))
    return Chart(lines, [short_number(top), short_number(top / 2), "0"], [first, (first + last) // 2, last])


def _line(points: list[tuple[float, float]]) -> Line:
    drawn = points * 2 if len(points) == 1 else points  # SVG draws a dot for two equal points, and nothing for one
    return Line(" ".join(f"{x:.2f},{y:.2f}" for x, y in drawn), round(points[0][0], 2), round(points[-1][0], 2))
