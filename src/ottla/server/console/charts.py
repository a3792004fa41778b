"""The geometry of a line chart, in a 100 by 100 box that the page stretches."""

import math
from collections.abc import Sequence
from typing import NamedTuple

from ottla.server.console.formats import short_number

type Sample = tuple[int, float]
"""A timestamp and a value."""


class Chart(NamedTuple):
    """The SVG points of the line, the axis labels from the top, and the timestamps that label the other axis."""

    points: str
    values: list[str]
    times: list[int]


def line_chart(series: Sequence[Sample]) -> Chart | None:
    """Plot samples. Return None until they span some time."""
    if not series or series[-1][0] <= series[0][0]:
        return None
    first, last = series[0][0], series[-1][0]
    peak = max(2, *(value for _, value in series))
    magnitude = 10 ** math.floor(math.log10(peak))
    top = next(step * magnitude for step in (1, 2, 3, 4, 6, 8, 10) if step * magnitude >= peak)
    points = [(100 * (at - first) / (last - first), 100 - 100 * value / top) for at, value in series]
    return Chart(
        points=" ".join(f"{x:.2f},{y:.2f}" for x, y in points),
        values=[short_number(top), short_number(top / 2), "0"],
        times=[first, (first + last) // 2, last],
    )
