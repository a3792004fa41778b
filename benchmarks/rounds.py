"""Measure a load on several running systems in interleaved rounds, so that noise affects all of them alike."""

import os
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractContextManager, ExitStack
from dataclasses import dataclass, field
from typing import Final

from benchmarks.chart import CPU_TITLE
from benchmarks.report import FLUSHING_KAFKA, KAFKA, Sheet, progress
from benchmarks.target import LoadFailed, Target

JVM_WARM_SAMPLES: Final = 8
STALL_SECONDS: Final = 30
IDLE_CHECK_SECONDS: Final = 0.04
IDLE_CHECKS: Final = 10
IDLE_SHARE: Final = 0.2
"""The systems are idle while they use less than this share of one core together."""


@dataclass(frozen=True, slots=True)
class Sample:
    """How many operations a load completed, in how long, and any latencies or other costs that it measured."""

    count: float
    seconds: float
    latencies: Mapping[str, float] = field(default_factory=dict)


type Run = Callable[[float], Sample]
"""Applies a load for about this many seconds."""


@dataclass(frozen=True, slots=True)
class Load:
    """`open` creates the topics and clients outside the measurement. `unit` is what a sample counts."""

    name: str
    unit: str
    open: Callable[[Target], AbstractContextManager[Run]]
    prepare: Callable[[], None] | None = None
    """Called before each sample."""
    has_fixed_rate: bool = False


def repeat(step: Callable[[], int]) -> Run:
    """Return a run that calls `step` until the time is up. `step` returns how many operations it completed."""

    def run(seconds: float) -> Sample:
        started, count = time.monotonic(), 0
        while (elapsed := time.monotonic() - started) < seconds or not count:
            if elapsed > seconds + STALL_SECONDS:
                raise LoadFailed(f"no operation completed in {STALL_SECONDS} s")
            count += step()
        return Sample(count, elapsed)

    return run


def take_sample(load: Load, run: Run, target: Target, seconds: float) -> tuple[Sample, float]:
    """Return a sample and the broker's CPU microseconds per operation, excluding JIT compilation."""
    if load.prepare is not None:
        load.prepare()
    server = target.server
    before = server.cpu_seconds() - server.jit_seconds()
    sample = run(seconds)
    return sample, (server.cpu_seconds() - server.jit_seconds() - before) / sample.count * 1e6


class Comparison:
    """The CPU table and the throughput table of one section."""

    def __init__(self, targets: Mapping[str, Target], rounds: int, seconds: float) -> None:
        self.cpu = Sheet(CPU_TITLE)
        self.rates = Sheet("Throughput and latency")
        self._targets = targets
        self._rounds = rounds
        self._seconds = seconds

    def measure(self, loads: Iterable[Load]) -> list[Sheet]:
        for load in loads:
            started = time.monotonic()
            with ExitStack() as stack:
                self._measure(load, stack)
            progress(f"{load.name}: {time.monotonic() - started:.0f} s")
        return [self.cpu, self.rates]

    def _measure(self, load: Load, stack: ExitStack) -> None:
        runs: dict[str, Run] = {}
        failed: set[str] = set()
        for _ in range(1 + self._rounds):  # the first round warms up
            for system, target in self._targets.items():
                try:
                    if system in failed:
                        continue
                    if system in runs:
                        self._sample(system, load, runs[system])
                    else:
                        runs[system] = stack.enter_context(load.open(target))
                        runs[system](self._seconds * (JVM_WARM_SAMPLES if system in (KAFKA, FLUSHING_KAFKA) else 0.5))
                except (LoadFailed, OSError) as failure:
                    failed.add(system)
                    self.cpu.note(f"{system}, {load.name}: {failure}")

    def _sample(self, system: str, load: Load, run: Run) -> None:
        os.sync()  # the previous system's dirty pages would slow this one down
        self._wait_until_idle()
        sample, cpu_us = take_sample(load, run, self._targets[system], self._seconds)
        self.cpu.put(system, f"{load.name}, µs/{load.unit}", cpu_us)
        if not load.has_fixed_rate:
            plural = load.unit if load.unit.isupper() else f"{load.unit}s"
            self.rates.put(system, f"{load.name}, {plural}/s", sample.count / sample.seconds)
        for name, value in sample.latencies.items():
            self.rates.put(system, f"{load.name}, {name}", value)

    def _wait_until_idle(self) -> None:
        """Wait briefly for background work, such as JIT compilation, that would compete with the next sample."""
        for _ in range(IDLE_CHECKS):
            before = self._cpu_seconds()
            time.sleep(IDLE_CHECK_SECONDS)
            if self._cpu_seconds() - before < IDLE_CHECK_SECONDS * IDLE_SHARE:
                return

    def _cpu_seconds(self) -> float:
        return sum(target.server.cpu_seconds() for target in self._targets.values())
