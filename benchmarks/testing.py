"""The cost of the pytest plugin, and whether its brokers leak.

    python -m benchmarks.testing [--tests 1000] [--write]

Needs an installed Ottla. Exits with 1 after a leak. Leaks are counted in /proc, on Linux.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path
from statistics import median
from typing import Final

import pytest
from confluent_kafka import Consumer

from benchmarks.report import BOLD, Sheet, publish
from ottla.testing import EmbeddedBroker

ROUNDS: Final = 9
SUITE: Final = """
import pytest
from ottla.client.sync import Producer

@pytest.mark.parametrize("number", range({count}))
def test_it(ottla_broker, number):
    ottla_broker.create_topic("t")
    with Producer(ottla_broker.address) as producer:
        producer.send("t", b"x")
    assert len(ottla_broker.records("t")) == 1
"""
FIRST_BROKER: Final = """
import time, pytest
started = time.perf_counter()
from ottla.testing import EmbeddedBroker
with EmbeddedBroker():
    print(time.perf_counter() - started)
"""
LOAD_PLUGIN: Final = """
import time, pytest
from importlib.metadata import distribution
from _pytest.config import _iter_rewritable_modules
ottla = distribution("ottla")
(entry,) = ottla.entry_points.select(group="pytest11")
manager = pytest.PytestPluginManager()
started = time.process_time()
list(_iter_rewritable_modules(map(str, ottla.files)))
manager.register(entry.load())
print(time.process_time() - started)
"""
"""What pytest does for an installed plugin. The difference between two whole runs is smaller than their noise."""


class Recorder:
    """A plugin that records the fixture's time, and the resources in use after each test."""

    def __init__(self) -> None:
        self.seconds: dict[str, float] = defaultdict(float)
        self.resources: list[tuple[int, ...]] = []

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.when != "call":
            self.seconds[report.nodeid] += report.duration
        if report.when == "teardown":
            self.resources.append(resources_in_use())


def resources_in_use() -> tuple[int, ...]:
    """Count the processes, threads, descriptors and temporary files of pytest and its child, and the child's KiB."""
    children = Path(f"/proc/self/task/{os.getpid()}/children").read_text().split()
    threads, descriptors = (
        sum(len(os.listdir(f"/proc/{pid}/{kind}")) for pid in ["self", *children]) for kind in ("task", "fd")
    )
    pages = sum(int(Path(f"/proc/{pid}/statm").read_text().split()[1]) for pid in children)
    files = len(os.listdir(tempfile.gettempdir()))
    return len(children), threads, descriptors, files, pages * os.sysconf("SC_PAGE_SIZE") // 1024


def run_suite(count: int) -> Recorder:
    recorder = Recorder()
    with tempfile.TemporaryDirectory() as directory, pytest.MonkeyPatch.context() as patch:
        patch.setattr(tempfile, "tempdir", directory)
        Path(directory, "test_it.py").write_text(SUITE.format(count=count))
        if pytest.main(["-qq", directory], plugins=[recorder]):
            sys.exit("the tests failed")
    return recorder


def first_record_seconds(protocol: str) -> float:
    with EmbeddedBroker() as broker:
        broker.produce("t", "x")
        started = time.perf_counter()
        settings = {"group.id": "g", "group.protocol": protocol, "auto.offset.reset": "earliest"}
        consumer = Consumer(broker.client_config() | settings)
        consumer.subscribe(["t"])
        assert consumer.poll(30).value() == b"x"
        seconds = time.perf_counter() - started
        consumer.close()
    return seconds


def script_seconds(script: str) -> list[float]:
    return [float(subprocess.check_output([sys.executable, "-c", script])) for _ in range(ROUNDS)]


def main() -> None:
    def put(row: str, seconds: Iterable[float], target_ms: int) -> None:
        result_ms = median(seconds) * 1000
        row = f"{BOLD}{row}{BOLD}" if result_ms > target_ms else row
        sheet.put("Median", row, result_ms)
        sheet.put("Target", row, target_ms)

    parser = argparse.ArgumentParser(description="Measure the pytest plugin.")
    parser.add_argument("--tests", type=int, default=1000, help="(%(default)s)")
    parser.add_argument("--write", action="store_true", help="replace the published tables")
    options, sheet = parser.parse_args(), Sheet()
    recorder = run_suite(options.tests)
    put("Set-up and teardown, ms", recorder.seconds.values(), 25)
    put("The first broker, with imports, ms", script_seconds(FIRST_BROKER), 500)
    for protocol, name in (("classic", "classic"), ("consumer", "KIP-848")):
        put(f"A new {name} consumer's first record, ms", (first_record_seconds(protocol) for _ in range(ROUNDS)), 300)
    put("An unused plugin, CPU ms", script_seconds(LOAD_PLUGIN), 10)
    publish(sheet.format(), options.write, "testing", ROUNDS)
    tenth = max(1, len(recorder.resources) // 10)  # the minimum of several samples ignores threads that are exiting
    early, late = (
        map(min, zip(*part, strict=True)) for part in (recorder.resources[:tenth], recorder.resources[-tenth:])
    )
    *leaks, _ = (last - first for first, last in zip(early, late, strict=True))
    print("leaked: {} processes, {} threads, {} descriptors, {} files".format(*leaks))
    print(
        "the child's MiB after each tenth:", *(sample[-1] // 1024 for sample in recorder.resources[tenth - 1 :: tenth])
    )
    sys.exit(max(leaks) > 0)


if __name__ == "__main__":
    main()
