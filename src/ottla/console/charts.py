"""The geometry of a line chart, in a 100 by 100 box that the page stretches."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

from ottla.console.formats import moment, short_number


class Chart(NamedTuple):
    """SVG points, and the axis labels from the top and from the left."""

    points: str
    values: list[str]
    times: list[str]


def line_chart(series: Sequence[tuple[int, float]]) -> Chart | None:
    """Plot pairs of timestamp and value. Return None until they span some time."""
    if not series or series[-1][0] <= series[0][0]:
        return None
    first, last = series[0][0], series[-1][0]
    peak = max(2, *(value for _, value in series))
    magnitude = 10 ** math.floor(math.log10(peak))
    top = next(step * magnitude for step in (1, 2, 3, 4, 6, 8, 10) if step * magnitude >= peak)
    return Chart(
        " ".join(f"{100 * (at - first) / (last - first):.2f},{100 - 100 * value / top:.2f}" for at, value in series),
        [short_number(top), short_number(top / 2), "0"],
        [moment(at)[11:19] for at in (first, (first + last) // 2, last)],
    )
