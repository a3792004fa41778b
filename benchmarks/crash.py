"""Kill the broker repeatedly under load and check that nothing acknowledged is lost.

    SECONDS=120 SEED=7 python -m benchmarks.crash

Three producers and a committer run while the broker gets SIGKILL at random times, sometimes during startup, or is shut
down cleanly. After each restart:

* Acknowledged records are at their reported offsets, in order.
* The idempotent producers have no duplicates, gaps or errors.
* The producer without retries has no duplicates.
* Compacted keys and committed offsets have the last acknowledged value or a later one.

On a violation it exits with 1 and keeps the data. SIGKILL preserves the page cache; `tests/server/storage/crashes.py`
covers power loss.
"""

import os
import random
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from confluent_kafka import Consumer, KafkaException, Message, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic  # type: ignore[attr-defined]  # its stubs forget to export it

from benchmarks.systems import SYSTEMS, Unavailable
from benchmarks.writers import KEYS, Committer, ConfluentWriter, OurWriter, PlainWriter, Writer
from tests.support.polling import wait_until
from tests.support.ports import find_free_port
from tests.support.process import ServerProcess

READY_TIMEOUT_S: Final = 60.0
LONGEST_ROUND_S: Final = 2.0
SETTINGS: Final = (
    "log.segment.bytes=1048576",
    "log.cleaner.backoff.ms=200",
    "log.flush.offset.checkpoint.interval.ms=500",
    "log.flush.start.offset.checkpoint.interval.ms=500",
    "log.retention.bytes=200000000",
    "log.retention.check.interval.ms=1000",
    "offsets.topic.num.partitions=2",
)
COMPACTED: Final = {
    "cleanup.policy": "compact",
    "segment.ms": "1000",
    "min.cleanable.dirty.ratio": "0.01",
    "delete.retention.ms": "0",
}


class Lost(Exception):
    """A durability check failed."""


class Victim:
    """The broker's process, which is started and killed on one folder and port."""

    def __init__(self, folder: Path) -> None:
        port = find_free_port()
        self.address = f"127.0.0.1:{port}"
        flags = [text for setting in SETTINGS for text in ("-o", setting)]
        self._command = [*SYSTEMS["ottla"].command(folder, port), *flags]
        self._log = folder / "log"
        self._server: ServerProcess | None = None

    def begin(self) -> None:
        self._server = ServerProcess(self._command, self._log)

    def wait_until_ready(self) -> None:
        self._server.wait_until_ready()

    @property
    def is_alive(self) -> bool:
        return self._server is not None and self._server.is_running

    def end(self, number: signal.Signals = signal.SIGKILL) -> None:
        output = self._server.printed
        self._server.stop(number)
        if "Traceback" in output:
            raise Lost(f"the broker logged a traceback: {output[-3000:]}")


def read(address: str, topic: str, offset: int) -> Iterator[Message]:
    """Yield the records of partition 0 from an offset to its current end, and perhaps some more."""
    settings = {"bootstrap.servers": address, "group.id": "reader", "enable.auto.commit": False, "log_level": 0}
    consumer = Consumer({**settings, "fetch.wait.max.ms": 10, "auto.offset.reset": "error", "check.crcs": True})
    try:
        _, end = consumer.get_watermark_offsets(TopicPartition(topic, 0), timeout=READY_TIMEOUT_S)
        consumer.assign([TopicPartition(topic, 0, offset)])
        deadline = time.monotonic() + READY_TIMEOUT_S
        while offset < end:
            if time.monotonic() > deadline:
                raise Lost(f"{topic}: nothing comes from offset {offset} on, and the end is {end}")
            for message in consumer.consume(10_000, 0.1):
                if message.error():
                    raise KafkaException(message.error())
                offset = int(message.offset() or 0) + 1
                yield message
    finally:
        consumer.close()


class Check:
    """Reads a writer's new records and compares them with its acknowledgements."""

    def __init__(self, writer: Writer) -> None:
        self.writer = writer
        self.acknowledged = 0
        self._position = 0
        self._newest = -1
        self._unmatched: dict[int, int] = {}
        """Records that were read but are not yet known to be acknowledged: offset to number."""

    def run(self) -> None:
        """Raises `Lost`."""
        topic = self.writer.topic
        if self.writer.error is not None:
            raise Lost(self.writer.error)
        acknowledged = self.writer.take_acknowledged()
        for message in read(self.writer.address, topic, self._position):
            offset, number = int(message.offset() or 0), int(message.value() or b"")
            if offset != self._position:
                raise Lost(f"{topic}: offset {self._position} is missing, {offset} follows")
            if number <= self._newest or (self.writer.is_exactly_once and number != self._newest + 1):
                raise Lost(f"{topic}: {number} follows {self._newest} at offset {offset}")
            self._unmatched[offset] = number
            self._position, self._newest = offset + 1, number
        for number, offset in acknowledged:
            if self._unmatched.pop(offset, None) != number:
                raise Lost(f"{topic}: {number} was acknowledged at offset {offset}, and is not there")
        self.acknowledged += len(acknowledged)

    def check_end(self) -> None:
        """Check once more, after the writer has stopped."""
        self.run()
        if self.writer.is_exactly_once and self._newest + 1 != self.writer.sent:
            raise Lost(f"{self.writer.topic}: {self.writer.sent} were sent, the last is {self._newest}")


class CompactedCheck:
    """Reads a whole compacted topic and checks each key's latest value."""

    def __init__(self, writer: Writer) -> None:
        self.writer = writer
        self.acknowledged = 0
        self._newest: dict[int, int] = {}

    def run(self) -> None:
        """Raises `Lost`."""
        topic = self.writer.topic
        if self.writer.error is not None:
            raise Lost(self.writer.error)
        acknowledged = self.writer.take_acknowledged()
        found: dict[int, int] = {}
        for message in self._read():
            key, number = int(message.key() or b""), int(message.value() or b"")
            if number <= found.get(key, -1):
                raise Lost(f"{topic}: {number} follows {found[key]} at offset {message.offset()}")
            found[key] = number
        for number, _ in acknowledged:
            self._newest[number % KEYS] = number
        for key, number in self._newest.items():
            if found.get(key, -1) < number:
                raise Lost(f"{topic}: key {key} has {found.get(key)}, and {number} was acknowledged")
        self.acknowledged += len(acknowledged)

    check_end = run

    def _read(self) -> Iterator[Message]:
        """Read on while the last round of keys has gaps: compaction may have overtaken the reader."""
        start, position, consecutive = -1, 0, 0
        while consecutive < KEYS and position > start:
            start = position
            for message in read(self.writer.address, self.writer.topic, start):
                offset = int(message.offset() or 0)
                position, consecutive = offset + 1, consecutive + 1 if offset == position else 1
                yield message


def check_offsets(committer: Committer) -> None:
    """Raise `Lost` when a group's offset is older than the one that was acknowledged."""
    least = committer.committed
    consumer = Consumer({"bootstrap.servers": committer.address, "group.id": committer.group, "log_level": 0})
    try:
        (found,) = consumer.committed([TopicPartition(committer.topic, 0)], timeout=READY_TIMEOUT_S)
    finally:
        consumer.close()
    if least and not least <= found.offset <= committer.sent:
        raise Lost(f"offset {least} was committed, and {found.offset} is what the group has")


def create_topics(address: str) -> None:
    admin = AdminClient({"bootstrap.servers": address, "log_level": 0})
    topics = [NewTopic(name, 1, 1) for name in ("idempotent", "plain", "ours")]
    topics.append(NewTopic("compacted", 1, 1, config=COMPACTED))
    for future in admin.create_topics(topics).values():
        future.result(READY_TIMEOUT_S)


class Run:
    """Rounds of load, kill and verification."""

    def __init__(self, folder: Path, rng: random.Random) -> None:
        self.rng = rng
        self.victim = Victim(folder)
        self.deaths = {"at work": 0, "at its start": 0, "in order": 0}
        address = self.victim.address
        writers = [ConfluentWriter(address, "idempotent"), PlainWriter(address, "plain"), OurWriter(address, "ours")]
        compacting = ConfluentWriter(address, "compacted")
        self.committer = Committer(address, "idempotent", "committer")
        self.writers: list[Writer] = [*writers, compacting, self.committer]
        self.checks: list[Check | CompactedCheck] = [*map(Check, writers), CompactedCheck(compacting)]

    def run(self, seconds: float) -> None:
        """Raises `Lost`."""
        end = time.monotonic() + seconds
        self.victim.begin()
        self.victim.wait_until_ready()
        create_topics(self.victim.address)
        for writer in self.writers:
            writer.start()
        # Our producer does not retry its first connection.
        wait_until(lambda: all(writer.sent or writer.error for writer in self.writers), "the writers to begin")
        while time.monotonic() < end:
            time.sleep(self.rng.uniform(0.05, LONGEST_ROUND_S))
            self._die()
            self.victim.wait_until_ready()
            for check in self.checks:
                check.run()
            check_offsets(self.committer)
        for writer in self.writers:
            writer.stop()
        for check in self.checks:
            check.check_end()
        check_offsets(self.committer)
        self.victim.end(signal.SIGTERM)

    def _die(self) -> None:
        chosen = self.rng.random()
        if chosen < 0.1:
            self.deaths["in order"] += 1
            self.victim.end(signal.SIGTERM)
        else:
            self.deaths["at work"] += 1
            self.victim.end()
        self.victim.begin()
        while self.rng.random() < 0.2:
            time.sleep(self.rng.uniform(0, 0.6))
            self.deaths["at its start"] += 1
            self.victim.end()
            self.victim.begin()

    def summary(self) -> str:
        deaths = ", ".join(f"{count} {where}" for where, count in self.deaths.items())
        kept = ", ".join(f"{check.acknowledged:,} {check.writer.topic}" for check in self.checks)
        return f"it ended {deaths}; acknowledged and checked: {kept}, {self.committer.committed:,} commits"


def main() -> None:
    try:
        SYSTEMS["ottla"].prepare()
    except Unavailable as reason:
        sys.exit(f"crash: {reason}")
    seed = int(os.environ.get("SEED") or random.randrange(1 << 32))
    seconds = float(os.environ.get("SECONDS", "120"))
    print(f"crash: seed {seed}, {seconds:.0f} s", flush=True)
    folder = Path(tempfile.mkdtemp(prefix="crash-"))
    run = Run(folder, random.Random(seed))
    try:
        run.run(seconds)
    except (Lost, KafkaException) as error:
        sys.exit(f"crash: seed {seed}: {error}\ncrash: {run.summary()}; the data and the broker's log are in {folder}")
    finally:
        if run.victim.is_alive:
            run.victim.end()
    shutil.rmtree(folder)
    print(f"crash: {run.summary()}; nothing was lost or duplicated")


if __name__ == "__main__":
    main()
