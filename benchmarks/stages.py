"""`Consumer.transform` beside Quix Streams and a loop on confluent-kafka.

    python -m benchmarks.stages [--quix PYTHON] [--rounds N] [--write]

`--quix` names an interpreter that has Quix Streams; by default that of `make clients`. Each stage reads JSON from three
partitions with 1,000 keys, changes it and writes it exactly once. The broker has its default settings.

The targets are Quix's records per CPU second, 0.8 of the ideal rate with 200 handlers that sleep, and 50 ms from an
input to its committed output at a low rate. With `Batched`, the target is the loop's records per CPU second.
"""

import argparse
import json
import statistics
import subprocess
import sys
import time
from pathlib import Path
from typing import Final
from uuid import uuid4

from benchmarks import stage_loads
from benchmarks.report import ROOT, Sheet, publish
from benchmarks.systems import SYSTEMS
from benchmarks.target import LoadFailed, Target, own_broker
from ottla.client import IsolationLevel
from ottla.client.sync import Consumer, Producer

KEYS: Final = 1000
RECORDS: Final = 100_000
SINGLE_RECORDS: Final = 100
PAUSE_SECONDS: Final = 0.05
TIMEOUT_SECONDS: Final = 300
IDEAL_RATE: Final = stage_loads.SLEEPING_CONCURRENCY / stage_loads.SLEEP_SECONDS
QUIX: Final = ROOT / ".cache/interop/quix/bin/python"


def _new_topic(target: Target) -> str:
    return target.create_topic(uuid4().hex, 3)


def _order(number: int) -> str:
    return json.dumps({"customer": number % KEYS, "cents": number, "item": "tea " * 10})


def _command(python: object, *arguments: object) -> list[str]:
    return [str(python), "-P", stage_loads.__file__, *map(str, arguments)]  # our modules must not hide others


def _sample(python: object, load: str, target: Target, source: str) -> tuple[float, float]:
    """Return the records per second and per CPU second."""
    command = _command(python, load, target.address, source, _new_topic(target), RECORDS)
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)
    if done.returncode:
        raise LoadFailed(f"{load}: {done.stderr[-2000:]}")
    per_second, per_cpu_second = map(float, done.stdout.split()[-2:])
    return per_second, per_cpu_second


def _latencies_ms(target: Target) -> list[float]:
    """Time single records from their `send` until a reader has their committed output."""
    source, output = _new_topic(target), _new_topic(target)
    command = _command(sys.executable, "ottla_service", target.address, source, output, SINGLE_RECORDS + 1)
    latencies = []
    with (
        Producer(target.address) as producer,
        Consumer(target.address, auto_offset_reset="earliest", isolation_level=IsolationLevel.READ_COMMITTED) as reader,
        subprocess.Popen(command, stdout=subprocess.DEVNULL) as stage,
    ):
        try:
            reader.assign_topics(output)
            for number in range(SINGLE_RECORDS + 1):
                began = time.perf_counter()
                producer.send(source, _order(number), key=str(number))
                if reader.next_record(TIMEOUT_SECONDS * 1000) is None:
                    raise LoadFailed(f"no output in {TIMEOUT_SECONDS} s")
                latencies.append(1000 * (time.perf_counter() - began))
                time.sleep(PAUSE_SECONDS)
        finally:
            stage.terminate()
    return latencies[1:]  # the first includes the stage's start


def measure_stages(quix: Path, rounds: int) -> Sheet:
    sheet = Sheet("Exactly once")
    loads: dict[str, tuple[object, str]] = {"Ottla": (sys.executable, "ottla")}
    loads["Ottla, `Batched`"] = sys.executable, "ottla_batched"
    if quix.exists():
        loads["Quix Streams"] = quix, "quix"
    else:
        sheet.note("Not measured: Quix Streams, because `make clients` has not installed it.")
    loads["confluent-kafka, a loop"] = sys.executable, "confluent"
    with own_broker(SYSTEMS["ottla"], ["-o", "group.initial.rebalance.delay.ms=0"]) as target:
        source = _new_topic(target)
        with Producer(target.address) as producer:
            for number in range(RECORDS):
                producer.enqueue(source, _order(number), key=str(number % KEYS))
        for _ in range(rounds):
            for name, (python, load) in loads.items():
                sheet.put(name, "Records per CPU second", round(_sample(python, load, target, source)[1], -2))
            _, rate = _sample(sys.executable, "ottla_batched_own_decoder", target, source)
            sheet.put("Ottla, `Batched`", "Records per CPU second, with `deserialize_json`", round(rate, -2))
            rate, _ = _sample(sys.executable, "ottla_sleeping", target, source)
            sheet.put("Ottla", "200 handlers that sleep 10 ms: share of the ideal rate", round(rate / IDEAL_RATE, 3))
            percentiles = statistics.quantiles(_latencies_ms(target), n=100)
            sheet.put("Ottla", "From an input to its committed output: median, ms", round(percentiles[49], 1))
            sheet.put("Ottla", "From an input to its committed output: p99, ms", round(percentiles[98], 1))
    return sheet


def main() -> None:
    parser = argparse.ArgumentParser(description="Measure Consumer.transform.")
    parser.add_argument(
        "--quix", type=Path, metavar="PYTHON", default=QUIX, help="an interpreter that has Quix Streams"
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--write", action="store_true", help="replace the published tables")
    options = parser.parse_args()
    publish(measure_stages(options.quix, options.rounds).format(), options.write, "stages", options.rounds)


if __name__ == "__main__":
    main()
