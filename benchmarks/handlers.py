"""`Consumer.process` beside pyrallel-consumer and faststream-concurrent-aiokafka.

    python -m benchmarks.handlers [--rivals PYTHON] [--rounds N] [--write]

`--rivals`, or else OTTLA_BENCH_RIVALS, names an interpreter, 3.12 or later, in which those two packages are installed.
Each library reads one partition with 1,000 keys as a group member, and runs 200 handlers at once on asyncio's own loop.

The targets are 0.9 of the ideal rate and the better rival's with handlers that sleep, and 50,000 records per CPU second
with an empty handler. With `Batched`, an empty handler should reach three times the rate of single records.
"""

import argparse
import os
import subprocess
import sys
from typing import Final

from benchmarks import handler_loads
from benchmarks.report import Sheet, publish
from benchmarks.systems import SYSTEMS
from benchmarks.target import LoadFailed, started
from ottla.client.sync import Producer

KEYS: Final = 1000
SLEEP_MS: Final = 10
SLEEPING_RECORDS: Final = 60_000
RECORDS: Final = 200_000
IDEAL_RATE: Final = handler_loads.CONCURRENCY * 1000 / SLEEP_MS
OURS: Final = {"Ottla": "ottla", "Ottla, threads": "ottla_blocking", "No consumer": "bare"}
RIVALS: Final = {"pyrallel-consumer": "pyrallel", "faststream-concurrent-aiokafka": "faststream"}


def _sample(python: str, *arguments: object) -> tuple[float, float]:
    """Return the records per second and per CPU second."""
    command = [python, "-P", handler_loads.__file__, *map(str, arguments)]  # our modules must not hide others
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    if done.returncode:
        raise LoadFailed(f"{arguments[0]}: {done.stderr[-2000:]}")
    per_second, per_cpu_second = map(float, done.stdout.split()[-2:])
    return per_second, per_cpu_second


def measure_handlers(rivals: str | None, rounds: int) -> Sheet:
    sheet = Sheet("200 handlers at once")
    loads = {name: (sys.executable, load) for name, load in OURS.items()}
    loads |= {name: (rivals, load) for name, load in RIVALS.items() if rivals is not None}
    if rivals is None:
        sheet.note(f"Not measured: {' and '.join(RIVALS)}, because OTTLA_BENCH_RIVALS was not set.")
    with started(SYSTEMS["ottla-os"]) as target:
        topic = target.create_topic("handlers", 1)
        with Producer(target.address) as producer:
            for number in range(RECORDS):
                producer.enqueue(topic, b"x" * 100, key=b"%d" % (number % KEYS))
        for _ in range(rounds):
            for name, (python, load) in loads.items():
                rate, per_cpu_second = _sample(python, load, target.address, topic, SLEEPING_RECORDS, SLEEP_MS)
                sheet.put(name, "Sleeping 10 ms: share of the ideal rate", round(rate / IDEAL_RATE, 3))
                sheet.put(name, "Sleeping 10 ms: records per CPU second", round(per_cpu_second, -2))
                if load != "bare":
                    _, per_cpu_second = _sample(python, load, target.address, topic, RECORDS, 0)
                    sheet.put(name, "Empty: records per CPU second", round(per_cpu_second, -2))
            _, per_cpu_second = _sample(sys.executable, "ottla_batched", target.address, topic, RECORDS, 0)
            sheet.put("Ottla", "Empty, with `Batched`: records per CPU second", round(per_cpu_second, -2))
    return sheet


def main() -> None:
    parser = argparse.ArgumentParser(description="Measure Consumer.process.")
    rivals = os.environ.get("OTTLA_BENCH_RIVALS") or None
    parser.add_argument(
        "--rivals", metavar="PYTHON", default=rivals, help="an interpreter that has the other two libraries"
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--write", action="store_true", help="replace the published tables")
    options = parser.parse_args()
    publish(measure_handlers(options.rivals, options.rounds).format(), options.write, "handlers", options.rounds)


if __name__ == "__main__":
    main()
