"""Runs a Java load generator that takes one command per line and prints `done` and its results after each."""

import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.systems import kafka_home
from benchmarks.target import LoadFailed

RECORDS_PER_MB: Final = 1000
BURST_MEGABYTES: Final = 300


class JavaProgram(ExitStack):
    """One JVM for all systems, started on first use from a source file in this directory."""

    def __init__(self, source: str, *arguments: str, flags: Sequence[str] = ()) -> None:
        super().__init__()
        path = Path(__file__).with_name(source)
        self._command = ["java", *flags, "-cp", f"{kafka_home()}/libs/*", str(path), *arguments]
        self._process: subprocess.Popen[str] | None = None

    @property
    def is_running(self) -> bool:
        return self._process is not None

    def call(self, *words: object) -> list[float]:
        process = self._process = self._process or self.enter_context(
            subprocess.Popen(self._command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        )
        assert process.stdin is not None and process.stdout is not None
        print(*words, file=process.stdin, flush=True)
        for line in process.stdout:
            if line.startswith("done "):
                return [float(word) for word in line.split()[1:]]
        self._process = None
        raise LoadFailed("the Java client exited")


class Sent(NamedTuple):
    megabytes: float
    seconds: float

    @property
    def megabytes_per_second(self) -> float:
        return self.megabytes / self.seconds


class Paced(NamedTuple):
    """The result of a load with a fixed rate. Latencies run from `send` to the acknowledgement."""

    sent: Sent
    median_ms: float
    p99_ms: float
    p99_ms_by_second: Sequence[float]


class DefaultProducer(JavaProgram):
    """Kafka's Java producer with default settings. It sends keyed records of 1,000 bytes."""

    def __init__(self) -> None:
        super().__init__("DefaultProducer.java")

    def send_unlimited(self, address: str, topic: str, seconds: float, max_megabytes: int = BURST_MEGABYTES) -> Sent:
        records, elapsed = self.call(address, topic, 0, seconds, max_megabytes * RECORDS_PER_MB)
        return Sent(records / RECORDS_PER_MB, elapsed)

    def send_paced(self, address: str, topic: str, megabytes_per_second: int, seconds: float) -> Paced:
        rate = megabytes_per_second * RECORDS_PER_MB
        records, elapsed, median_ms, p99_ms, *by_second = self.call(address, topic, rate, seconds, int(rate * seconds))
        return Paced(Sent(records / RECORDS_PER_MB, elapsed), median_ms, p99_ms, by_second)
