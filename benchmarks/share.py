"""Share groups: broker CPU per acknowledged record, and memory as the backlog grows.

    python -m benchmarks.share [--rounds 3] [--write]

Four members drain one partition. Like Java's consumer, each accepts its previous records with its next fetch. Fetches
are limited to 1 MiB, since Kafka's cost grows with that limit. Warm-up rounds and JIT threads are not counted.
"""

import argparse
import time
from contextlib import ExitStack
from typing import Final, NamedTuple

from benchmarks.report import Sheet, progress, publish
from benchmarks.systems import SYSTEMS
from benchmarks.target import LoadFailed, Target, started
from benchmarks.wire import TIMEOUT_S, Connection, Frame, check_produced, produce_request
from ottla.client.errors import raise_error
from ottla.client.sync import Admin
from ottla.common.protocol.messages.share_fetch import (
    AcknowledgementBatch,
    FetchPartition,
    FetchTopic,
    ShareFetchRequest,
)
from ottla.common.records.builder import BatchBuilder
from ottla.model import AcknowledgeType, TopicPartition

MEMBERS: Final = 4
JVM_WARM_UP_ROUNDS: Final = 10
PIPELINE: Final = 100


class Load(NamedTuple):
    records: int
    value_bytes: int
    per_batch: int
    per_fetch: int

    @property
    def topic(self) -> str:
        return "-".join(map(str, self))


LOADS: Final = (Load(400_000, 100, 100, 500), Load(100_000, 1000, 10, 500), Load(2_000, 100, 10, 1))
BACKLOGS: Final = (Load(100_000, 10, 500, 500), Load(5_000_000, 10, 500, 500))


class Member:
    def __init__(self, connection: Connection, group_id: str, number: int, topic_id: bytes, load: Load) -> None:
        self._connection = connection
        self._partition = FetchPartition()
        self._request = ShareFetchRequest(
            group_id=group_id,
            member_id=str(number),
            max_wait_ms=2000,
            min_bytes=1,
            max_bytes=1 << 20,
            max_records=load.per_fetch,
            batch_size=load.per_fetch,
            share_acquire_mode=int(load.per_fetch < load.per_batch),
            topics=[FetchTopic(topic_id=topic_id, partitions=[self._partition])],
        )

    def send(self) -> None:
        self._frame = Frame(self._request, 2)
        self._connection.send(self._frame)
        self._request.share_session_epoch += 1
        self._request.max_wait_ms = 20

    def receive(self) -> int:
        """Return how many records the response confirms."""
        response = self._frame.decode(self._connection.receive())
        raise_error(response.error_code)
        batches = self._partition.acknowledgement_batches
        confirmed = sum(batch.last_offset - batch.first_offset + 1 for batch in batches)
        batches.clear()
        for row in (row for topic in response.responses for row in topic.partitions):
            raise_error(row.error_code or row.acknowledge_error_code)
            batches += (
                AcknowledgementBatch(
                    first_offset=it.first_offset, last_offset=it.last_offset, acknowledge_types=[AcknowledgeType.ACCEPT]
                )
                for it in row.acquired_records
            )
        return confirmed


def fill(target: Target, load: Load) -> None:
    builder = BatchBuilder()
    for _ in range(load.per_batch):
        builder.append(int(time.time() * 1000), None, bytes(load.value_bytes))
    request = produce_request(target.create_topic(load.topic, 1), range(1))
    request.topic_data[0].partition_data[0].records = builder.build()
    frame = Frame(request, 9)
    with Connection(target.address) as connection:
        for _ in range(load.records // load.per_batch // PIPELINE):
            connection.send(*[frame] * PIPELINE)
            for _ in range(PIPELINE):
                check_produced(frame.decode(connection.receive()))


def drain(target: Target, load: Load, group_id: str) -> tuple[float, float]:
    """Return the CPU microseconds per record, and the resident megabytes before the members leave."""
    with Admin(target.address) as admin:
        topic_id = admin.describe_topic(load.topic).topic_id
        admin.call(lambda it: it.share_groups.alter_offsets(group_id, {TopicPartition(load.topic, 0): 0}))
    server, deadline, confirmed = target.server, time.monotonic() + TIMEOUT_S, 0
    with ExitStack() as stack:
        connections = [stack.enter_context(Connection(target.address)) for _ in range(MEMBERS)]
        members = [Member(one, group_id, number, topic_id, load) for number, one in enumerate(connections)]
        members[0].send()  # loads the share partition; Kafka refuses other fetches meanwhile
        members[0].receive()
        before = server.cpu_seconds() - server.jit_seconds()
        while confirmed < load.records:
            if time.monotonic() > deadline:
                raise LoadFailed(f"only {confirmed} of {load.records} records were delivered")
            for member in members:
                member.send()
            confirmed += sum(member.receive() for member in members)
        return (server.cpu_seconds() - server.jit_seconds() - before) / confirmed * 1e6, server.resident_mb()


def measure(name: str, rounds: int, sheet: Sheet) -> None:
    SYSTEMS[name].prepare()
    with started(SYSTEMS[name]) as target:
        for load in LOADS:
            fill(target, load)
        for number in range(-JVM_WARM_UP_ROUNDS if name == "kafka" else -1, rounds):
            for load in LOADS:
                row = f"{load.per_fetch} per fetch, {load.value_bytes:,} B, batches of {load.per_batch}: CPU µs/record"
                cpu_us, _ = drain(target, load, f"{load.topic}-{number}")
                progress(f"{name}, {row}: {cpu_us:.2f}")
                if number >= 0:
                    sheet.put(name, row, cpu_us)
        for load in BACKLOGS if name == "ottla-os" else ():
            fill(target, load)
            sheet.put(name, f"After a backlog of {load.records:,}: resident MB", drain(target, load, load.topic)[1])


def main() -> None:
    parser = argparse.ArgumentParser(description="Compare the cost of share groups with Apache Kafka.")
    parser.add_argument("--rounds", type=int, default=3, help="(%(default)s)")
    parser.add_argument("--write", action="store_true", help="replace the published tables")
    options, sheet = parser.parse_args(), Sheet()
    for name in ("kafka", "ottla-os", "ottla"):
        measure(name, options.rounds, sheet)
    publish(sheet.format(), options.write, "share", options.rounds)


if __name__ == "__main__":
    main()
