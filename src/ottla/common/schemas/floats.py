"""How Avro and Protobuf store and show floating-point numbers."""

import contextlib
import math
import struct
from typing import Final

FLOAT: Final = struct.Struct("<f")
DOUBLE: Final = struct.Struct("<d")
NOT_FINITE: Final = {"nan": "NaN", "inf": "Infinity", "-inf": "-Infinity"}


def shortest_float(value: float) -> float:
    """Return the shortest number that rounds to a 32-bit float: 0.1 instead of 0.10000000149011612."""
    for digits in range(6, 10):
        rounded = float(f"{value:.{digits}g}")
        with contextlib.suppress(OverflowError):
            if FLOAT.pack(rounded) == FLOAT.pack(value):
                return rounded
    return value


def loses_digits(number: int, layout: struct.Struct) -> bool:
    """Return whether `FLOAT` or `DOUBLE` would round an integer, such as a long id."""
    return bool(layout.unpack(layout.pack(float(number)))[0] != number)


def json_float(value: float) -> float | str:
    """Return a number, or the name of one that JSON cannot hold."""
    return value if math.isfinite(value) else NOT_FINITE[repr(value)]
