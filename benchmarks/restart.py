"""Startup: on an empty directory versus other systems, and with many partitions after a clean stop or kill -9."""

import os
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from benchmarks.report import Sheet
from benchmarks.systems import SYSTEMS, System
from benchmarks.target import LoadFailed, Target, started
from benchmarks.wire import Connection, check_produced, fetch_request, produce_request

TOPIC: Final = "many"
SETTLE_SECONDS: Final = 2.0
"""A broker still loads code for a while after it is ready."""
CLEAN: Final = "After a clean stop"
KILLED: Final = "After kill -9"


def measure_startup(systems: Sequence[System], rounds: int) -> Sheet:
    sheet = Sheet("Empty data directory")
    for number in range(rounds):
        for system in systems:
            os.sync()
            begin = time.monotonic()
            with started(system) as target:
                sheet.put(system.name, "startup to first produce and fetch, ms", (time.monotonic() - begin) * 1e3)
                if number == 0:
                    time.sleep(SETTLE_SECONDS)
                    sheet.put(system.name, "idle memory, MB", target.server.resident_mb())
                    before = target.server.cpu_seconds()
                    time.sleep(1)
                    sheet.put(system.name, "idle CPU, %", round((target.server.cpu_seconds() - before) * 100, 1))
    return sheet


def measure_restart(rounds: int, sizes: Sequence[int] = (1_000, 10_000)) -> Sheet:
    """Every partition is written just before each kill, so all logs extend past their recovery points."""
    sheet = Sheet("Restart")
    for partitions in sizes:
        with tempfile.TemporaryDirectory(prefix="bench-restart-") as folder:
            with started(SYSTEMS["ottla-os"], Path(folder)) as target:
                target.create_topic(TOPIC, partitions)
                _write_all(target, partitions)
            for number in range(1 + rounds):
                column = KILLED if number else CLEAN
                begin = time.monotonic()
                with started(SYSTEMS["ottla"], Path(folder)) as target:
                    label = f"{partitions:,} partitions"
                    sheet.put(column, f"{label}, to first produce and fetch, s", time.monotonic() - begin)
                    _read_all(target, partitions, 1 + number)
                    sheet.put(column, f"{label}, until all have been read, s", time.monotonic() - begin)
                    sheet.put(column, f"{label}, memory with all logs open, MB", target.server.resident_mb())
                    if number < rounds:
                        _write_all(target, partitions)
                    target.server.kill()
    return sheet


def measure_recovery(megabytes: int = 2000, partitions: int = 200, kilobytes: int = 16) -> Sheet:
    """The broker is killed as soon as the last batch is acknowledged. No segment has been rolled by then."""
    sheet = Sheet(f"Restart after kill -9 with {megabytes:,} MB in active segments")
    with tempfile.TemporaryDirectory(prefix="bench-recovery-") as folder:
        with started(SYSTEMS["ottla"], Path(folder)) as target:
            flags = {"topic": target.create_topic(TOPIC, partitions), "conns": partitions, "partitions": partitions}
            for _ in range(4):  # each call has a timeout
                target.call("produce", depth=64 // kilobytes, records=kilobytes, total=megabytes // 4, **flags)
            target.server.kill()
        begin = time.monotonic()
        with started(SYSTEMS["ottla"], Path(folder)) as target:
            label = f"{partitions} partitions, batches of {kilobytes} KB"
            sheet.put("To first produce and fetch, s", label, time.monotonic() - begin)
            sheet.put("Broker CPU, s", label, target.server.cpu_seconds())
    return sheet


def _write_all(target: Target, partitions: int) -> None:
    with Connection(target.address) as connection:
        check_produced(connection.call(produce_request(TOPIC, range(partitions)), 12))


def _read_all(target: Target, partitions: int, expected: int) -> None:
    with Connection(target.address) as connection:
        (topic,) = connection.call(fetch_request({TOPIC: dict.fromkeys(range(partitions), 0)}), 12).responses
    if [row.high_watermark for row in topic.partitions] != [expected] * partitions:
        raise LoadFailed(f"some partitions do not have their {expected} records after the restart")
