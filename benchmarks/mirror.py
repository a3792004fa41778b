"""`ottla mirror run` beside MirrorMaker 2: CPU per GB, memory, and lag with 1,000 partitions.

    python -m benchmarks.mirror [--rounds 3] [--seconds 15] [--write]

Each copies from the same Kafka into a new Ottla. The copier is suspended while a backlog is written, so the brokers'
CPU time is that of the copy alone. Warm-up rounds and JIT threads are not counted. Exits with 1 if a target is missed.
"""

import argparse
import asyncio
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.processes import Running
from benchmarks.report import Sheet, progress, publish
from benchmarks.systems import KAFKA_JVM, SYSTEMS, kafka_home, ottla_program
from benchmarks.target import LoadFailed, Target, started
from benchmarks.wire import TIMEOUT_S
from ottla.client import Consumer, Producer
from ottla.client.sync import Admin
from ottla.errors import KafkaError
from ottla.model import LATEST_TIMESTAMP, TopicPartition

BACKLOG_MB: Final = 200
BACKLOG_PARTITIONS: Final = 6
RECORD_BYTES: Final = 1000
RECORDS_PER_BATCH: Final = 16
WIDE_TOPIC: Final = "wide"
WIDE_PARTITIONS: Final = 1000
RECORDS_PER_SECOND: Final = 1000
LAG_WARM_UP_SECONDS: Final = 8

COPIER_CPU: Final = "Backlog: copier CPU s/GB"
TOTAL_CPU: Final = "Backlog: copier and both brokers, CPU s/GB"
BACKLOG_MEMORY: Final = "Backlog: copier's peak resident MB"
WIDE_MEMORY: Final = "1,000 partitions: copier's peak resident MB"
WORST_LAG: Final = "1,000 partitions: maximum lag, ms"
MAX_CPU_RATIO: Final = 1 / 3
LIMITS: Final = {BACKLOG_MEMORY: 200, WIDE_MEMORY: 200, WORST_LAG: 1000}

MIRRORMAKER_PROPERTIES: Final = """
clusters=source,target
source.bootstrap.servers={source}
target.bootstrap.servers={target}
source->target.enabled=true
source->target.topics={topic}
replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy
sync.group.offsets.enabled=true
emit.heartbeats.enabled=false
offset-syncs.topic.location=target
replication.factor=1
checkpoints.topic.replication.factor=1
offset-syncs.topic.replication.factor=1
offset.storage.replication.factor=1
status.storage.replication.factor=1
config.storage.replication.factor=1
"""
"""A one-way migration with group offsets. Without heartbeats there is no second worker for the way back."""


def mirrormaker_command(source: str, target: str, topic: str, folder: Path) -> list[str]:
    properties = folder / "mirrormaker.properties"
    properties.write_text(MIRRORMAKER_PROPERTIES.format(source=source, target=target, topic=topic))
    options = [option for option in KAFKA_JVM.split() if not option.startswith("-Xm")]
    return [
        *("java", "-Xms256M", "-Xmx2G", *options),  # the heap of connect-mirror-maker.sh
        f"-Dlog4j2.configurationFile={kafka_home()}/log4j2.properties",
        *("-cp", f"{kafka_home()}/libs/*", "org.apache.kafka.connect.mirror.MirrorMaker", str(properties)),
    ]


def ottla_command(source: str, target: str, topic: str, folder: Path) -> list[str]:
    return [str(ottla_program()), "mirror", "run", "--source", source, "-b", target, "--topic", topic]


class Copier(NamedTuple):
    name: str
    command: Callable[[str, str, str, Path], list[str]]
    warm_up_rounds: int


MIRRORMAKER: Final = Copier("MirrorMaker 2", mirrormaker_command, 3)
OTTLA: Final = Copier("`ottla mirror`", ottla_command, 1)


class Copy(NamedTuple):
    """A topic that is being copied."""

    source: Target
    target: Target
    process: Running
    partitions: list[TopicPartition]

    def wait_until_complete(self) -> None:
        with Admin(self.source.address) as source, Admin(self.target.address) as target:
            goal, deadline = self._ends(source), time.monotonic() + TIMEOUT_S
            while self._ends(target) != goal:
                if time.monotonic() > deadline or not self.process.is_running:
                    raise LoadFailed(f"the copy is incomplete: {self.process.log_tail(2000)}")
                time.sleep(0.1)

    def _ends(self, admin: Admin) -> list[int]:
        if all(topic.name != self.partitions[0].topic for topic in admin.list_topics()):
            return []
        ends = admin.list_offsets(dict.fromkeys(self.partitions, LATEST_TIMESTAMP))
        return [-1 if isinstance(ends[key], KafkaError) else ends[key].offset for key in self.partitions]

    def cpu_seconds(self) -> list[float]:
        """Return the CPU time of the copier, the source and the target."""
        return [one.cpu_seconds() - one.jit_seconds() for one in (self.process, self.source.server, self.target.server)]


@contextmanager
def copying(copier: Copier, source: Target, topic: str, partitions: int) -> Iterator[Copy]:
    """Yield a copy into a new Ottla, once it has caught up."""
    source.create_topic(topic, partitions)
    with started(SYSTEMS["ottla"]) as target, tempfile.TemporaryDirectory(prefix="bench-mirror-") as scratch:
        command = copier.command(source.address, target.address, topic, Path(scratch))
        with Running(command, Path(scratch, "log")) as process:
            copy = Copy(source, target, process, [TopicPartition(topic, index) for index in range(partitions)])
            copy.wait_until_complete()
            yield copy


def copy_backlog(copy: Copy) -> dict[str, float]:
    copy.process.process.send_signal(signal.SIGSTOP)
    written = copy.source.call(
        "produce",
        topic=copy.partitions[0].topic,
        partitions=BACKLOG_PARTITIONS,
        conns=BACKLOG_PARTITIONS,
        depth=5,
        records=RECORDS_PER_BATCH,
        size=RECORD_BYTES,
        total=BACKLOG_MB,
    )
    gigabytes = written["requests"] * RECORDS_PER_BATCH * RECORD_BYTES / 1e9
    before = copy.cpu_seconds()
    copy.process.process.send_signal(signal.SIGCONT)
    copy.wait_until_complete()
    copier, source, target = ((now - then) / gigabytes for now, then in zip(copy.cpu_seconds(), before, strict=True))
    return {
        COPIER_CPU: copier,
        "Backlog: source broker CPU s/GB": source,
        "Backlog: target broker CPU s/GB": target,
        TOTAL_CPU: copier + source + target,
    }


async def follow(copy: Copy, seconds: int) -> dict[str, float]:
    """Write to each partition in turn, and time each record until a consumer of the target has it."""
    total = (LAG_WARM_UP_SECONDS + seconds) * RECORDS_PER_SECOND
    first = LAG_WARM_UP_SECONDS * RECORDS_PER_SECOND
    sent_at: list[float] = []

    async def write(producer: Producer) -> None:
        began = time.monotonic()
        for number in range(total):
            await asyncio.sleep(began + number / RECORDS_PER_SECOND - time.monotonic())
            sent_at.append(time.monotonic())
            await producer.enqueue(WIDE_TOPIC, bytes(100), key=b"%d" % number, partition=number % WIDE_PARTITIONS)
        await producer.flush()

    lags_ms, before, began = [], 0.0, 0.0
    async with Producer(copy.source.address) as producer, Consumer(copy.target.address) as consumer:
        await consumer.assign(copy.partitions)
        consumer.seek_to_end()
        for key in copy.partitions:
            await consumer.position(key)
        writing = asyncio.create_task(write(producer))
        for received in count():
            if received == first:
                before, began = copy.cpu_seconds()[0], time.monotonic()
            if received == total:
                break
            if (record := await consumer.next_record(TIMEOUT_S * 1000)) is None:
                raise LoadFailed(f"only {received} of {total} records arrived: {copy.process.log_tail()}")
            if (number := int(record.key)) >= first:
                lags_ms.append((time.monotonic() - sent_at[number]) * 1000)
        await writing
    return {
        "1,000 partitions: median lag, ms": statistics.median(lags_ms),
        "1,000 partitions: p99 lag, ms": statistics.quantiles(lags_ms, n=100)[-1],
        WORST_LAG: max(lags_ms),
        "1,000 partitions: copier CPU, % of a core": (copy.cpu_seconds()[0] - before)
        / (time.monotonic() - began)
        * 100,
    }


def measure(copier: Copier, source: Target, rounds: int, seconds: int, sheet: Sheet) -> None:
    def put(rows: dict[str, float]) -> None:
        for row, value in rows.items():
            progress(f"{copier.name}, {row}: {value:.2f}")
            sheet.put(copier.name, row, value)

    with copying(copier, source, f"backlog-{len(sheet.cells)}", BACKLOG_PARTITIONS) as copy:
        for _ in range(copier.warm_up_rounds):
            copy_backlog(copy)
        for _ in range(rounds):
            put(copy_backlog(copy))
        put({BACKLOG_MEMORY: copy.process.peak_resident_mb()})
    with Admin(source.address) as admin:
        admin.delete_topic(copy.partitions[0].topic)  # or its writeback would delay the target's flushes
    with copying(copier, source, WIDE_TOPIC, WIDE_PARTITIONS) as copy:
        put(asyncio.run(follow(copy, seconds)))
        put({WIDE_MEMORY: copy.process.peak_resident_mb()})


def main() -> None:
    parser = argparse.ArgumentParser(description="Compare `ottla mirror run` with MirrorMaker 2.")
    parser.add_argument("--rounds", type=int, default=3, help="backlogs to measure (%(default)s)")
    parser.add_argument("--seconds", type=int, default=15, help="how long to measure the lag (%(default)s)")
    parser.add_argument("--write", action="store_true", help="replace the published tables")
    options, sheet = parser.parse_args(), Sheet()
    for name in ("kafka", "ottla"):
        SYSTEMS[name].prepare()
    with started(SYSTEMS["kafka"]) as source:
        for copier in (MIRRORMAKER, OTTLA):
            measure(copier, source, options.rounds, options.seconds, sheet)
    theirs, ours = ({row: statistics.median(found) for row, found in one.items()} for one in sheet.cells.values())
    alone, in_all = (ours[row] / theirs[row] for row in (COPIER_CPU, TOTAL_CPU))
    text = sheet.format()
    text += f"\n\nOttla ÷ MirrorMaker in CPU per GB: {alone:.2f} for the copier, {in_all:.2f} with both brokers."
    limits = {**LIMITS, COPIER_CPU: theirs[COPIER_CPU] * MAX_CPU_RATIO}
    publish(text, options.write, "mirror", options.rounds)
    if missed := [f"{row} is above {limit:g}" for row, limit in limits.items() if ours[row] > limit]:
        sys.exit("; ".join(missed))


if __name__ == "__main__":
    main()
