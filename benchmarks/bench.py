"""Measure Ottla versus Apache Kafka and the C baseline, and print or publish the tables.

    python -m benchmarks.bench [SECTION ...] [--rounds 3] [--seconds 0.3] [--only REGEX] [--write]

All sections take about half an hour. `--write` replaces each section's tables as it finishes, and redraws the chart.
README.md describes the method. Exits with 1 if a load failed.
"""

import argparse
import re
import sys
import time
import traceback
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from typing import Final

from benchmarks.applications import application_loads, java_clients
from benchmarks.chart import CHART, draw_published
from benchmarks.client import measure_clients
from benchmarks.client_loops import measure_beside_busy_threads, measure_loops
from benchmarks.client_partitions import measure_partitions
from benchmarks.defaults import default_loads
from benchmarks.growth import growth_loads
from benchmarks.java import DefaultProducer
from benchmarks.loads import DURABLE_LOADS, PROTOCOL_LOADS, warm_up_jvm
from benchmarks.memory import measure_memory
from benchmarks.producer_ids import measure_producer_ids
from benchmarks.report import COMPILED, DURABLE_FLOOR, FLUSHING_KAFKA, KAFKA, PURE, Sheet, progress, publish
from benchmarks.restart import measure_recovery, measure_restart, measure_startup
from benchmarks.round_trips import measure_round_trips
from benchmarks.rounds import Comparison, Load
from benchmarks.stalls import measure_stalls
from benchmarks.systems import SYSTEMS, Unavailable, available, check_compiled, prepare_loadgen
from benchmarks.target import Target, started
from ottla.common.system.system import raise_descriptor_limit

BROKERS: Final = ("kafka", "ottla-os", "ottla")
PEER_SYSTEM: Final = "noida"
SLOW_ROUNDS: Final = 3
"""The most rounds for startup and restart times, which take seconds each."""


class Bench(ExitStack):
    """The sections. A system keeps running once it has started, so that Kafka's JVM stays warm."""

    def __init__(self, options: argparse.Namespace) -> None:
        super().__init__()
        self._options = options
        self._systems = available(options.systems.split(","))
        self._targets: dict[str, Target] = {}

    def startup(self) -> list[Sheet]:
        systems = [system for system in self._systems if system.name in (*BROKERS, PEER_SYSTEM)]
        return [measure_startup(systems, min(self._options.rounds, SLOW_ROUNDS))]

    def restart(self) -> list[Sheet]:
        return [measure_restart(min(self._options.rounds, SLOW_ROUNDS))]

    def recovery(self) -> list[Sheet]:
        return [measure_recovery()]

    def producers(self) -> list[Sheet]:
        return [measure_producer_ids(self._options.rounds)]

    def memory(self) -> list[Sheet]:
        return [measure_memory()]

    def stalls(self) -> list[Sheet]:
        return [measure_stalls()]

    def client(self) -> list[Sheet]:
        with started(SYSTEMS["ottla-os"]) as target:
            measures = (measure_clients, measure_loops, measure_beside_busy_threads)
            sheets = [measure(target, self._options.rounds) for measure in measures]
            return [*sheets, measure_partitions(target.address, self._options.rounds)]

    def round_trips(self) -> list[Sheet]:
        with started(SYSTEMS["ottla-os"]) as target:
            return [measure_round_trips(target.address, self._options.rounds)]

    def protocol(self) -> list[Sheet]:
        sheets = self._compare(PROTOCOL_LOADS, ("floor", *BROKERS, PEER_SYSTEM))
        for name, target in self._targets.items():
            sheets[-1].put(name, "memory after these loads, MB", target.server.resident_mb())
        return sheets

    def durable(self) -> list[Sheet]:
        return self._compare(DURABLE_LOADS, (FLUSHING_KAFKA, "ottla"))

    def defaults(self) -> list[Sheet]:
        with DefaultProducer() as java:
            return self._compare(default_loads(java), (DURABLE_FLOOR, KAFKA, FLUSHING_KAFKA, "ottla-os", "ottla"))

    def builds(self) -> list[Sheet]:
        check_compiled()
        with (
            started(SYSTEMS[PURE]) as pure,
            started(SYSTEMS["ottla"]) as compiled,
            DefaultProducer() as java,
        ):
            return self._compare_targets(default_loads(java), {PURE: pure, COMPILED: compiled})

    def applications(self) -> list[Sheet]:
        with java_clients() as java:
            return self._compare(application_loads(java), BROKERS)

    def growth(self) -> list[Sheet]:
        return self._compare(growth_loads(), BROKERS)

    def _target(self, name: str) -> Target | None:
        """Start a system on its first use. The flushing Kafka is the same process as the other."""
        if name == FLUSHING_KAFKA:
            kafka = self._target(KAFKA)
            return None if kafka is None else replace(kafka, flushes=True)
        if name not in self._targets and SYSTEMS[name] in self._systems:
            self._targets[name] = self.enter_context(started(SYSTEMS[name]))
            if name == KAFKA:
                warm_up_jvm(self._targets[KAFKA])
        return self._targets.get(name)

    def _compare(self, loads: Iterable[Load], names: Sequence[str]) -> list[Sheet]:
        targets = {name: target for name in names if (target := self._target(name)) is not None}
        return self._compare_targets(loads, targets)

    def _compare_targets(self, loads: Iterable[Load], targets: Mapping[str, Target]) -> list[Sheet]:
        comparison = Comparison(targets, self._options.rounds, self._options.seconds)
        return comparison.measure(load for load in loads if re.search(self._options.only, load.name))


SECTIONS: Final[dict[str, Callable[[Bench], list[Sheet]]]] = {
    "startup": Bench.startup,
    "restart": Bench.restart,
    "recovery": Bench.recovery,
    "producers": Bench.producers,
    "memory": Bench.memory,
    "stalls": Bench.stalls,
    "client": Bench.client,
    "round-trips": Bench.round_trips,
    "protocol": Bench.protocol,
    "durable": Bench.durable,
    "defaults": Bench.defaults,
    "builds": Bench.builds,
    "applications": Bench.applications,
    "growth": Bench.growth,  # last, because it leaves 10,000 partitions on each broker
}


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Measure Ottla versus Apache Kafka and the C baseline.")
    parser.add_argument("sections", nargs="*", metavar="SECTION", help=f"{', '.join(SECTIONS)} (default: all)")
    parser.add_argument(
        "--systems",
        default=",".join(("floor", DURABLE_FLOOR, *BROKERS)),
        help="noida adds the noida-db broker (default: %(default)s)",
    )
    parser.add_argument("--rounds", type=int, default=3, help="samples per load and system (default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=0.3, help="length of a sample (default: %(default)s)")
    output = parser.add_mutually_exclusive_group()
    output.add_argument(
        "--only", default="", metavar="REGEX", help="in sections that compare loads, select them by name"
    )
    output.add_argument("--write", action="store_true", help="replace the published tables")
    options = parser.parse_args()
    unknown = {*options.sections} - {*SECTIONS} | {*options.systems.split(",")} - {*SYSTEMS}
    if unknown:
        parser.error(f"unknown section or system: {', '.join(sorted(unknown))}")
    return options


def _run_section(bench: Bench, name: str, write: bool) -> bool:
    """Measure and report one section. Returns whether all of its loads succeeded."""
    begin = time.monotonic()
    try:
        sheets = SECTIONS[name](bench)
    except Exception:  # the other sections can still be measured
        progress(f"{traceback.format_exc()}section {name} failed")
        return False
    rounds = max((len(values) for cells in sheets[0].cells.values() for values in cells.values()), default=0)
    print(f"\n## {name}\n")
    publish("\n\n".join(sheet.format() for sheet in sheets), write, name, rounds)
    if write:
        CHART.write_text(draw_published())
    progress(f"section {name}: {time.monotonic() - begin:.0f} s")
    return not any(sheet.notes for sheet in sheets)


def main() -> None:
    options = _parse_options()
    try:
        prepare_loadgen()
    except Unavailable as reason:
        sys.exit(f"nothing was measured: {reason}")
    raise_descriptor_limit()
    with Bench(options) as bench:
        results = [
            _run_section(bench, name, options.write) for name in SECTIONS if name in (options.sections or SECTIONS)
        ]
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
