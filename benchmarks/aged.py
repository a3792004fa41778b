"""An old, busy broker: its restart, and what each background job costs a producer that has nothing to do with it.

    python -m benchmarks.aged [JOB ...] [--scales 1,10] [--systems ottla,kafka] [--keep FOLDER]

Each system starts on a copy of the directory that `benchmarks.history` builds; `--keep` saves that for later runs.
The bystander is a separate process with five requests of 16 KB in flight. Its figures during the first seconds of a
job are compared with those just after the job. Exits with 1 if a job failed.
"""

import argparse
import multiprocessing
import os
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from multiprocessing.connection import Connection as Pipe
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks import history
from benchmarks.history import call
from benchmarks.processes import Running, running
from benchmarks.report import KAFKA, Sheet, progress, publish
from benchmarks.systems import System, available
from benchmarks.target import LoadFailed
from benchmarks.wire import TIMEOUT_S, Connection, Frame, check_produced, fetch_request, produce_request
from ottla.common.records.hashing import coordinator_partition, share_partition_key
from ottla.model import METADATA_TOPIC, OFFSETS_TOPIC, format_uuid
from tests.support import wire
from tests.support.batches import batch
from tests.support.ports import find_free_port

IN_FLIGHT: Final = 5
REQUEST_BYTES: Final = 16_000
MAX_SECONDS: Final = 6.0
"""How long the bystander runs at most, which bounds the data that it writes."""
IDLE_SECONDS: Final = 1.5
STEADY_SECONDS: Final = 2.5
"""How long jobs without an end are watched."""
QUIET_SECONDS: Final = 0.5
POLL_SECONDS: Final = 0.02
READERS: Final = 8
SETTINGS: Final = (
    "log.initial.task.delay.ms=0",
    "log.cleaner.backoff.ms=500",
    "log.segment.delete.delay.ms=0",
    "ottla.log.scrub.bytes.per.second=0",
    "offsets.retention.check.interval.ms=86400000",  # a check's tombstones would count as those of a deleted topic
)

BACKUP: Final = (sys.executable, "-m", "ottla", "backup")
ONLY_ON_OTTLA: Final = ("scrubbing", "backup")

type Samples = list[tuple[float, float]]
"""When each response arrived, and how long it took."""


def _produce(pipe: Pipe) -> None:
    """The bystander: from each address that it receives until the next message, produce and then send the samples."""
    frame = Frame(wire.produce_request({"live": {0: batch(bytes(REQUEST_BYTES))}}), 11)
    while True:
        samples: Samples = []
        with Connection(pipe.recv()) as connection:
            sent: deque[float] = deque()
            deadline = time.monotonic() + MAX_SECONDS
            pipe.send(None)
            while time.monotonic() < deadline and (len(samples) % 16 or not pipe.poll()):
                while len(sent) < IN_FLIGHT:
                    sent.append(time.monotonic())
                    connection.send(frame)
                response = connection.receive()
                samples.append((now := time.monotonic(), now - sent.popleft()))
            check_produced(frame.decode(response))
        pipe.recv()
        pipe.send(samples)


def _timed(*command: object) -> tuple[float, float]:
    """Run a command, and return its seconds and its peak memory in MB, as of its last poll."""
    started_at, peak_kb = time.monotonic(), 0
    with subprocess.Popen(list(map(str, command)), stdout=subprocess.DEVNULL) as process:
        while process.poll() is None:  # `ru_maxrss` would count this process too, from before the exec
            found = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())
            peak_kb = int(found[1]) if found else peak_kb
            time.sleep(POLL_SECONDS)
    if process.returncode:
        raise LoadFailed(f"{process.args!r} exited with {process.returncode}")
    return time.monotonic() - started_at, peak_kb / 1000


class Bystander(ExitStack):
    def __init__(self) -> None:
        super().__init__()
        spawn = multiprocessing.get_context("spawn")
        self._pipe, theirs = spawn.Pipe()
        process = spawn.Process(target=_produce, args=(theirs,), daemon=True)
        process.start()
        theirs.close()
        self.callback(process.kill)

    @contextmanager
    def producing(self, address: str) -> Iterator[Samples]:
        """Produce during the block. The list is filled at its end."""
        samples: Samples = []
        self._pipe.send(address)
        self._pipe.recv()
        try:
            yield samples
        finally:
            self._pipe.send(None)
            samples += self._pipe.recv()


class AgedBroker(ExitStack):
    """A system on an aged directory. A job yields when its work begins and when it has ended, with those times."""

    server: Running
    connection: Connection

    def __init__(self, system: System, folder: Path, scale: int) -> None:
        super().__init__()
        self._system = system
        self._folder = folder
        self._data = folder / "data"
        self._scale = scale
        self.address = ""
        self.started_at = 0.0

    def restart(self, settings: Sequence[str]) -> None:
        """Return as soon as a record has been acknowledged."""
        self.close()
        port = find_free_port(self._system.ports)
        settings = (*SETTINGS, *settings)  # the last value counts
        if self._system.name == KAFKA:
            command = [*self._system.command(self._data, port), *settings]
        else:
            command = [*self._system.command(self._folder, port), *(f"-o{it}" for it in settings)]
        self.address, self.started_at = f"127.0.0.1:{port}", time.monotonic()
        self.server = self.enter_context(running(command, self._folder / "log"))

        def is_acknowledged() -> bool:
            try:
                with Connection(self.address) as connection:
                    check_produced(connection.call(produce_request("live", [0]), 11))
            except OSError:
                return False
            return True

        self._wait("the first record", is_acknowledged)
        self.connection = self.enter_context(Connection(self.address))

    def _wait(self, what: str, is_done: Callable[[], object]) -> float:
        deadline = time.monotonic() + TIMEOUT_S
        while not is_done():
            if time.monotonic() > deadline or not self.server.is_running:
                raise LoadFailed(f"gave up waiting for {what}: {self.server.log_tail()}")
            time.sleep(POLL_SECONDS)
        return time.monotonic()

    def wait_for_group(self, group: str) -> float:
        def is_served() -> bool:
            return not call(self.connection, "OFFSET_FETCH", 7, group_id=group, topics=None).error_code

        return self._wait(group, is_served)

    def wait_for_shards(self) -> float:
        connection = self.connection
        self._wait("groups", lambda: not call(connection, "LIST_GROUPS", 4, states_filter=["Dead"]).error_code)
        self._wait(
            "transactions", lambda: not call(connection, "LIST_TRANSACTIONS", 0, state_filters=["Dead"]).error_code
        )
        (live,) = call(connection, "METADATA", 12, topics=[{"name": "live"}]).topics
        topics = [{"topic_id": live.topic_id, "partitions": [{"partition": 0}]}]

        def has_share_state(group: str) -> bool:
            response = call(connection, "READ_SHARE_GROUP_STATE_SUMMARY", 0, group_id=group, topics=topics)
            return not response.results[0].partitions[0].error_code

        keys = {group: share_partition_key(group, format_uuid(live.topic_id), 0) for group in map(str, range(2000))}
        for group in {coordinator_partition(key, history.SHARDS): group for group, key in keys.items()}.values():
            self._wait("share state", partial(has_share_state, group))
        return time.monotonic()

    def _configure(self, topic: str, name: str, value: str) -> None:
        resource = {"resource_type": 2, "resource_name": topic, "configs": [{"name": name, "value": value}]}
        (result,) = call(self.connection, "INCREMENTAL_ALTER_CONFIGS", 1, resources=[resource]).responses
        if result.error_code:
            raise LoadFailed(f"cannot set {name}: {result.error_message}")

    def _offsets_bytes(self) -> int:
        return sum(path.stat().st_size for path in self._data.glob(f"{OFFSETS_TOPIC}-*/*.log"))

    def _wait_for_tombstones(self) -> float:
        """Return when the offsets topic last grew, once it has stopped."""
        size, grew_at = self._offsets_bytes(), time.monotonic()
        while time.monotonic() < grew_at + QUIET_SECONDS:
            time.sleep(5 * POLL_SECONDS)
            if (current := self._offsets_bytes()) != size:
                size, grew_at = current, time.monotonic()
        return grew_at

    # -- jobs --

    def loading(self) -> Iterator[float]:
        yield time.monotonic()
        yield self.wait_for_shards()

    def recovery(self) -> Iterator[float]:
        yield time.monotonic()
        widths = {"changelog": self._scale * history.CHANGELOG_PARTITIONS, "state": 1, "history": 1, "archive": 1}
        widths |= {f"topic-{number}": 3 for number in range(self._scale * history.TOPICS)} | {"payments": 1}
        request = fetch_request({name: dict.fromkeys(range(count), 0) for name, count in widths.items()}, max_bytes=1)
        self.wait_for_shards()
        self.connection.call(request, 12)  # recovers any log that is left, as foreground work
        yield time.monotonic()

    def _compact(self, topic: str, partitions: int) -> Iterator[float]:
        def is_clean() -> bool:
            path = self._data / "cleaner-offset-checkpoint"
            return path.exists() and path.read_text().count(f"\n{topic} ") >= partitions

        self._configure(topic, "cleanup.policy", "compact")
        yield time.monotonic()
        yield self._wait("compaction", is_clean)

    def compaction(self) -> Iterator[float]:
        return self._compact("state", 1)

    def partitions(self) -> Iterator[float]:
        return self._compact("changelog", self._scale * history.CHANGELOG_PARTITIONS)

    def backup(self) -> Iterator[float]:
        yield time.monotonic()
        _timed(*BACKUP, "create", self._folder / "backup", "--data", self._data)
        yield time.monotonic()

    def time_backups(self, column: str, sheet: Sheet) -> None:
        """Compare the commands with a plain copy and its checksums, on the idle broker."""
        backup, copy = self._folder / "backup", self._folder / "copy"
        shutil.rmtree(backup)
        plain = 'cp -a "$1" "$2" && find "$2" -type f -exec sha256sum {} +'
        for label, command in {
            "create": (*BACKUP, "create", backup, "--data", self._data),
            "restore": (*BACKUP, "restore", backup, "--data", copy),
            "cp -a, sha256sum": ("sh", "-c", plain, "sh", backup, copy),
            "cp -a, sha256sum, sync": ("sh", "-c", f"{plain} && sync", "sh", backup, copy),
        }.items():
            os.sync()
            seconds, peak_mb = _timed(*command)
            sheet.put(column, f"{label}, s", seconds)
            if label in ("create", "restore"):
                sheet.put(column, f"{label}, peak MB", peak_mb)
            shutil.rmtree(copy, ignore_errors=True)
        sheet.put(column, "Size, MB", sum(path.stat().st_size for path in backup.rglob("*")) / 1e6)
        shutil.rmtree(backup)

    def reader(self) -> Iterator[float]:
        for path in self._data.glob("archive-0/*"):
            with path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        bases = sorted(int(path.stem) for path in self._data.glob("archive-0/*.log"))
        yield (started_at := time.monotonic())
        step = 0
        while time.monotonic() < started_at + STEADY_SECONDS:
            step = (step + 250) % bases[1]
            for base in bases[:READERS]:
                self.connection.send(Frame(fetch_request({"archive": {0: base + step}}), 12))
                self.connection.receive()
            self.connection.call(fetch_request({"payments": {0: step}}, isolation_level=1, max_bytes=100_000), 12)
            time.sleep(0.08)  # 100 MB/s at most
        yield time.monotonic()

    def deletion(self) -> Iterator[float]:
        yield time.monotonic()
        call(self.connection, "DELETE_TOPICS", 4, topic_names=["orders"], timeout_ms=TIMEOUT_S * 1000)
        yield self._wait_for_tombstones()

    def expire_history(self) -> None:
        """Return when retention begins to delete `history`. A pass over all logs can outlast the bystander."""
        oldest = min(self._data.glob("history-0/*.log"))
        self._configure("history", "retention.ms", "86400000")
        self._wait("retention to begin", lambda: not oldest.exists())

    def retention(self) -> Iterator[float]:
        directory = self._data / "history-0"
        last_expired = sorted(directory.glob("*.log"))[-2]
        yield time.monotonic()
        # Listing the full directory at each poll would take half a core from the bystander, and only during the job.
        self._wait("retention", lambda: not last_expired.exists())
        yield self._wait("the deletion of the files", lambda: len(os.listdir(directory)) < 20)

    def snapshot(self) -> Iterator[float]:
        yield (started_at := time.monotonic())
        while time.monotonic() < started_at + STEADY_SECONDS:
            before = set(self._data.glob(f"{METADATA_TOPIC}-0/*.checkpoint"))
            self._configure("topic-0", "max.message.bytes", str(time.monotonic_ns() % 10**9))
            self._wait("a snapshot", lambda: set(self._data.glob(f"{METADATA_TOPIC}-0/*.checkpoint")) - before)  # noqa: B023
        yield time.monotonic()

    def scrubbing(self) -> Iterator[float]:
        yield time.monotonic()
        time.sleep(STEADY_SECONDS)
        yield time.monotonic()

    def expiry(self) -> Iterator[float]:
        size = self._offsets_bytes()
        yield self._wait("the expiry check", lambda: self._offsets_bytes() != size)
        yield self._wait_for_tombstones()


class Job(NamedTuple):
    label: str
    settings: Sequence[str] = ()
    """A job with settings has a restart of its own."""


JOBS: Final = {
    "loading": Job("Loading the coordinators' shards"),
    "recovery": Job("Recovery after kill -9"),
    "backup": Job("A backup on the same volume"),
    "compaction": Job("Compacting many keys"),
    "partitions": Job("Compacting many partitions"),
    "reader": Job(f"{READERS} readers of old segments"),
    "deletion": Job("Deleting a topic that many groups read"),
    "retention": Job("Retention of many segments", ["log.retention.check.interval.ms=200"]),
    "snapshot": Job("Metadata snapshots, two a second", ["metadata.log.max.snapshot.interval.ms=500"]),
    "scrubbing": Job("Scrubbing", [f"ottla.log.scrub.bytes.per.second={4 << 20}"]),
    "expiry": Job(
        "Expiry of many groups", ["offsets.retention.minutes=1440", "offsets.retention.check.interval.ms=4000"]
    ),
}
"""In the order in which they run. Each is a method of `AgedBroker`."""


def measure_restart(broker: AgedBroker, column: str, sheet: Sheet) -> None:
    broker.restart(())
    sheet.put(column, "To the first record, s", time.monotonic() - broker.started_at)
    sheet.put(column, "CPU until then, s", broker.server.cpu_seconds())
    sheet.put(
        column, "To a busy group's offsets, s", broker.wait_for_group(history.BUSY_GROUPS[-1]) - broker.started_at
    )
    sheet.put(column, "CPU until those, s", broker.server.cpu_seconds())
    sheet.put(column, "Until all shards are loaded, s", broker.wait_for_shards() - broker.started_at)
    sheet.put(column, "Memory then, MB", broker.server.resident_mb())


def measure_job(
    broker: AgedBroker, name: str, bystander: Bystander, sheet: Sheet, restarts: Sheet, column: str
) -> None:
    job = JOBS[name]
    if name == "recovery":
        broker.server.kill()
    if job.settings or name in ("loading", "recovery"):
        broker.restart(job.settings)
    if name == "recovery":
        restarts.put(column, "After kill -9, to the first record, s", time.monotonic() - broker.started_at)
    if job.settings:
        broker.wait_for_shards()
    if name == "retention":
        broker.expire_history()
    with bystander.producing(broker.address) as samples:
        began_at, ended_at = getattr(broker, name)()
    if name == "scrubbing":  # it has no end
        broker.restart(())
        broker.wait_for_shards()
    with bystander.producing(broker.address) as idle:
        time.sleep(IDLE_SECONDS)
    during = [latency for at, latency in samples if at >= began_at and at - latency <= ended_at]
    sheet.put("Lasts, s", job.label, ended_at - began_at)
    if during:
        seconds = max(min(ended_at, samples[-1][0]) - began_at, *during)
        idle_rate = len(idle) / (idle[-1][0] - idle[0][0])
        sheet.put("Idle MB/s", job.label, idle_rate * REQUEST_BYTES / 1e6)
        sheet.put("Throughput kept, %", job.label, 100 * len(during) / seconds / idle_rate)
        sheet.put("Median ÷ idle", job.label, statistics.median(during) / statistics.median(it for _, it in idle))
        sheet.put("Longest, ms", job.label, max(during) * 1e3)


def measure(systems: Sequence[System], scales: Sequence[int], jobs: Sequence[str], kept: Path) -> list[Sheet]:
    sheets = [restarts := Sheet("Restart with history"), backups := Sheet("Backup and restore")]
    with Bystander() as bystander:
        for scale in scales:
            if not (built := kept / f"scale-{scale}").exists():
                progress(f"building {built}")
                shutil.rmtree(unfinished := built.with_suffix(".new"), ignore_errors=True)
                history.write_history(unfinished, scale)
                unfinished.rename(built)
            for system in systems:
                sheets.append(sheet := Sheet(column := f"{system.name}, scale {scale}"))
                with tempfile.TemporaryDirectory() as folder, AgedBroker(system, Path(folder), scale) as broker:
                    shutil.copytree(built, folder, dirs_exist_ok=True)
                    os.sync()  # what the copy left to write would be charged to the next writer
                    try:
                        measure_restart(broker, column, restarts)
                        for name in (
                            it for it in JOBS if it in jobs and not (system.name == KAFKA and it in ONLY_ON_OTTLA)
                        ):
                            progress(f"{column}: {name}")
                            measure_job(broker, name, bystander, sheet, restarts, column)
                            if name == "backup":
                                broker.time_backups(column, backups)
                    except (LoadFailed, OSError) as error:
                        sheet.note(f"{column} failed: {error}")
                    broker.server.kill()
    return sheets


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("jobs", nargs="*", metavar="JOB", help=f"{', '.join(JOBS)}, or restart for none (all)")
    parser.add_argument("--scales", default="1", help="1 is the usual size (%(default)s)")
    parser.add_argument("--systems", default="ottla", help="ottla, ottla-os, kafka (%(default)s)")
    parser.add_argument("--keep", type=Path, help="where aged directories are kept, for less than four days")
    parser.add_argument("--write", action="store_true", help="replace the published tables")
    options = parser.parse_args()
    if unknown := set(options.jobs) - {*JOBS, "restart"}:
        parser.error(f"unknown jobs: {', '.join(sorted(unknown))}")
    systems, scales = available(options.systems.split(",")), list(map(int, options.scales.split(",")))
    with tempfile.TemporaryDirectory(prefix="bench-aged-") as scratch:
        sheets = measure(systems, scales, options.jobs or list(JOBS), options.keep or Path(scratch))
    text = "\n\n".join(sheet.format() for sheet in sheets if sheet.cells or sheet.notes)
    publish(text, options.write, "aged on kafka" if options.systems == "kafka" else "aged")
    return int(any(sheet.notes for sheet in sheets))


if __name__ == "__main__":
    sys.exit(main())
