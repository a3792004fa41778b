"""The cost of the pytest plugin, and whether its brokers leak.

    python -m benchmarks.testing [--tests 1000]

Needs an installed Ottla. The targets are 40 ms for the fixture, 300 ms for a group's first record, no leak, and 10 ms
for a pytest run that does not use the plugin.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections import defaultdict
from pathlib import Path
from statistics import median
from typing import Final

import pytest
from confluent_kafka import Consumer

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
        self.resources: list[tuple[int, int, int]] = []

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.when != "call":
            self.seconds[report.nodeid] += report.duration
        if report.when == "teardown":
            files = os.listdir(tempfile.gettempdir())
            self.resources.append((threading.active_count(), len(os.listdir("/dev/fd")), len(files)))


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


def main() -> None:
    parser = argparse.ArgumentParser(description="Measure the pytest plugin.")
    parser.add_argument("--tests", type=int, default=1000, help="(%(default)s)")
    recorder = run_suite(parser.parse_args().tests)
    print(f"fixture set-up and teardown: {median(recorder.seconds.values()) * 1000:.1f} ms")
    for protocol in ("classic", "consumer"):
        seconds = median(first_record_seconds(protocol) for _ in range(ROUNDS))
        print(f"first record, {protocol} protocol: {seconds * 1000:.0f} ms")
    seconds = median(float(subprocess.check_output([sys.executable, "-c", LOAD_PLUGIN])) for _ in range(ROUNDS))
    print(f"unused plugin: {seconds * 1000:.1f} ms of CPU")
    leaks = [last - first for first, last in zip(recorder.resources[0], recorder.resources[-1], strict=True)]
    print("leaked: {} threads, {} descriptors, {} files".format(*leaks))
    sys.exit(max(leaks) > 0)


if __name__ == "__main__":
    main()
