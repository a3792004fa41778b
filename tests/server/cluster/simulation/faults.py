"""What can go wrong for simulated brokers, and how a request fares meanwhile."""

from typing import NamedTuple

SINGLE_KINDS = [
    ("database", "down"),
    ("database", "hang"),
    ("large packets", "hang"),
    ("store", "down"),
    ("store", "hang"),
    ("cache", "down"),
    ("cache", "hang"),
    ("uploads", "down"),
    ("uploads", "hang"),
    ("process", "hang"),
]
"""Each keeps a broker from working. No probe notices a fault of `uploads` while the broker is a member."""
SHARED_KINDS = [kind for kind in SINGLE_KINDS if kind[0] != "uploads"] + [("uploads", "refuse")]
SLOW_KINDS = [("database", "slow"), ("store", "slow"), ("cache", "slow"), ("uploads", "slow")]


class Fault(NamedTuple):
    """`spans` are the times at which it begins and ends."""

    service: str
    mode: str
    nodes: frozenset[int]
    spans: list[tuple[float, float]]

    def is_active(self, node, now):
        return node in self.nodes and any(begin <= now < end for begin, end in self.spans)


class Outcome(NamedTuple):
    """`mode` is that of the fault for which the request failed."""

    seconds: float
    mode: str | None


def draw_spans(rng, begin, seconds, *, is_intermittent):
    if not is_intermittent:
        return [(begin, begin + seconds)]
    spans, end = [], begin + seconds
    while begin < end:
        spans.append((begin, min(begin + rng.uniform(3, 60), end)))
        begin = spans[-1][1] + rng.uniform(3, 60)
    return spans


def attempt(faults, rng, limit_seconds):
    """Return the outcome of a request that begins during these faults. One that hangs is lost for good."""
    modes = {fault.mode for fault in faults}
    if "hang" in modes:
        return Outcome(limit_seconds, "hang")
    failure = next((mode for mode in ("down", "refuse") if mode in modes), None)
    return Outcome(rng.uniform(0, 0.6 * limit_seconds if "slow" in modes else 0.05), failure)
