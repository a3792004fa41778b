"""Check broker CPU relative to the C baseline in the same run.

    python -m benchmarks.gate

Both systems take the same produce loads in alternation. Each one's best sample counts, because noise only adds CPU
time. A load that exceeds its limit gets more rounds before it fails.
"""

import sys
import time
from typing import Final

from benchmarks.loads import PRODUCE_16K, PRODUCE_64K, PRODUCE_ONE
from benchmarks.rounds import Load, take_sample
from benchmarks.systems import SYSTEMS, Unavailable, prepare_loadgen
from benchmarks.target import started

SAMPLE_SECONDS: Final = 1.0
ROUNDS: Final = 3
MAX_ROUNDS: Final = 24
BASELINE: Final = SYSTEMS["floor"]
BROKER: Final = SYSTEMS["ottla-os"]
LIMITS: Final = ((PRODUCE_16K, 2.0), (PRODUCE_64K, 2.0), (PRODUCE_ONE, 3.5))


def passes(load: Load, limit: float) -> bool:
    """Measure one load, print the result and return whether it is within the limit."""
    baselines: list[float] = []
    brokers: list[float] = []
    with (
        started(BASELINE) as baseline,
        started(BROKER) as broker,
        load.open(baseline) as run_baseline,
        load.open(broker) as run_broker,
    ):
        while len(brokers) < ROUNDS or (min(brokers) > limit * min(baselines) and len(brokers) < MAX_ROUNDS):
            baselines.append(take_sample(load, run_baseline, baseline, SAMPLE_SECONDS)[1])
            brokers.append(take_sample(load, run_broker, broker, SAMPLE_SECONDS)[1])
    ratio = min(brokers) / min(baselines)
    print(
        f"gate: {load.name}: {min(brokers):.1f} CPU µs/{load.unit}, {ratio:.2f} times the C baseline"
        f" (limit {limit:g}, best of {len(brokers)}): {'ok' if ratio <= limit else 'ABOVE THE LIMIT'}",
        flush=True,
    )
    return ratio <= limit


def main() -> None:
    begin = time.monotonic()
    try:
        prepare_loadgen()
        BASELINE.prepare()
        BROKER.prepare()
    except Unavailable as reason:
        sys.exit(f"gate: {reason}")
    held = [passes(load, limit) for load, limit in LIMITS]
    print(f"gate: {sum(held)} of {len(held)} limits hold, measured in {time.monotonic() - begin:.0f} s")
    if not all(held):
        sys.exit(1)


if __name__ == "__main__":
    main()
