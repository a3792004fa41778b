"""Transactions per second versus Kafka, and startup with many transactional ids.

    python -m benchmarks.transactions [--only os fsync ids] [--write]

Each transaction writes ten records of 100 bytes to three partitions. Producers send bare requests and retry after 1 ms,
so that no client library's backoff limits Kafka. Ottla's `os` policy is compared with Kafka's defaults, and `fsync`
with Kafka under `log.flush.interval.messages=1`.
"""

import argparse
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from operator import attrgetter
from pathlib import Path
from typing import Any, Final

from benchmarks.report import KAFKA, Sheet, publish
from benchmarks.rounds import Comparison, Load, Run, Sample, repeat
from benchmarks.systems import SYSTEMS
from benchmarks.target import LoadFailed, Target, started
from benchmarks.wire import TIMEOUT_S, Connection, Frame
from ottla.common.protocol.codec import Message
from ottla.common.protocol.messages.add_partitions_to_txn import AddPartitionsToTxnRequest, AddPartitionsToTxnTopic
from ottla.common.protocol.messages.end_txn import EndTxnRequest
from ottla.common.protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla.common.protocol.messages.init_producer_id import InitProducerIdRequest
from ottla.common.protocol.messages.list_transactions import ListTransactionsRequest
from ottla.common.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from ottla.common.records.builder import BatchBuilder
from ottla.errors import error_for_code

TOPIC: Final = "transactions"
RECORDS_BY_PARTITION: Final = (4, 3, 3)
RETRY_SECONDS: Final = 0.001
IDS: Final = 100_000
PIPELINED: Final = 500


class _Producer:
    """A transactional producer with one connection. With `is_implicit` it uses KIP-890, otherwise KIP-98."""

    def __init__(self, connection: Connection, name: str, *, is_implicit: bool) -> None:
        self._connection = connection
        self._name = name
        self._is_implicit = is_implicit
        self._call(FindCoordinatorRequest(key=name, key_type=1), 3)
        self._adopt(self._call(InitProducerIdRequest(transactional_id=name, transaction_timeout_ms=60_000), 4))

    def _adopt(self, response: Any) -> None:
        self._id, self._epoch = response.producer_id, response.producer_epoch
        self._commits = 0  # in this epoch

    def _call(self, request: Message, version: int, code: Callable[[Any], int] = attrgetter("error_code")) -> Any:
        deadline = time.monotonic() + TIMEOUT_S
        while error := error_for_code(code(response := self._connection.call(request, version))):
            if not error.retriable or time.monotonic() > deadline:
                raise LoadFailed(f"{type(request).__name__} failed with {error.name}")
            time.sleep(RETRY_SECONDS)
        return response

    def transact(self) -> int:
        if not self._is_implicit:
            self._add_partitions()
        self._produce()
        end = EndTxnRequest(
            transactional_id=self._name, producer_id=self._id, producer_epoch=self._epoch, committed=True
        )
        if self._is_implicit:
            self._adopt(self._call(end, 5))
        else:
            self._call(end, 3)
            self._commits += 1
        return 1

    def _add_partitions(self) -> None:
        request = AddPartitionsToTxnRequest(
            v3_and_below_transactional_id=self._name,
            v3_and_below_producer_id=self._id,
            v3_and_below_producer_epoch=self._epoch,
            v3_and_below_topics=[AddPartitionsToTxnTopic(name=TOPIC, partitions=[*range(len(RECORDS_BY_PARTITION))])],
        )
        self._call(
            request, 3, lambda got: got.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
        )

    def _produce(self) -> None:
        topic, now_ms = TopicProduceData(name=TOPIC), int(time.time() * 1000)
        for partition, count in enumerate(RECORDS_BY_PARTITION):
            builder = BatchBuilder(
                producer_id=self._id,
                producer_epoch=self._epoch,
                base_sequence=self._commits * count,
                is_transactional=True,
            )
            for _ in range(count):
                builder.append(now_ms, None, bytes(100))
            topic.partition_data.append(PartitionProduceData(index=partition, records=builder.build()))
        request = ProduceRequest(transactional_id=self._name, acks=-1, timeout_ms=30_000, topic_data=[topic])
        version = 12 if self._is_implicit else 11
        self._call(
            request, version, lambda got: max((one.error_code for one in got.responses[0].partition_responses), key=abs)
        )


@contextmanager
def _open_load(count: int, target: Target, *, is_implicit: bool) -> Iterator[Run]:
    target.create_topic(TOPIC, len(RECORDS_BY_PARTITION))
    with ExitStack() as stack, ThreadPoolExecutor(count) as threads:
        connections = [stack.enter_context(Connection(target.address)) for _ in range(count)]
        producers = [_Producer(one, f"load-{n}", is_implicit=is_implicit) for n, one in enumerate(connections)]

        def run(seconds: float) -> Sample:
            samples = list(threads.map(lambda producer: repeat(producer.transact)(seconds), producers))
            return Sample(sum(one.count for one in samples), max(one.seconds for one in samples))

        yield run


def compare(system: str, kafka_settings: list[str], rounds: int, seconds: float) -> Sheet:
    """Return the rates and CPU costs of an Ottla system and of Kafka with these settings."""
    default = SYSTEMS[KAFKA]
    default.prepare()
    configured = replace(default, command=lambda data, port: [*default.command(data, port), *kafka_settings])
    loads = [
        Load(f"{protocol}, {producers}", "transaction", partial(_open_load, count, is_implicit=protocol == "KIP-890"))
        for protocol in ("KIP-98", "KIP-890")
        for count, producers in ((16, "16 producers"), (1, "1 producer"))
    ]
    with started(configured) as kafka, started(SYSTEMS[system]) as ottla:
        cpu, sheet = Comparison({KAFKA: kafka, system: ottla}, rounds, seconds).measure(loads)
    for name, cells in cpu.cells.items():
        sheet.cells[name].update(cells)
    sheet.title, sheet.notes = "Both flush" if kafka_settings else "Neither flushes", cpu.notes
    return sheet


def _create_ids(connection: Connection) -> None:
    connection.call(FindCoordinatorRequest(key="id", key_type=1), 3)
    for first in range(0, IDS, PIPELINED):
        names = [f"application-instance-{number}" for number in range(first, first + PIPELINED)]
        requests = [InitProducerIdRequest(transactional_id=name, transaction_timeout_ms=60_000) for name in names]
        connection.send(*(Frame(request, 4) for request in requests))
        for _ in requests:
            connection.receive()


def measure_startup(rounds: int) -> Sheet:
    """Return the time and memory of a whole startup with `IDS` transactional ids."""
    sheet = Sheet(f"Startup with {IDS:,} transactional ids")
    with tempfile.TemporaryDirectory(prefix="bench-ids-") as folder:
        with started(SYSTEMS["ottla-os"], Path(folder)) as target, Connection(target.address) as connection:
            _create_ids(connection)
        for _ in range(rounds):
            begin = time.monotonic()
            with started(SYSTEMS["ottla"], Path(folder)) as target, Connection(target.address) as connection:
                connection.call(ListTransactionsRequest(state_filters=["Dead"]), 0)  # waits for all shards
                sheet.put("ottla", "time, s", time.monotonic() - begin)
                sheet.put("ottla", "CPU, s", target.server.cpu_seconds())
                sheet.put("ottla", "memory, MB", target.server.resident_mb())
                loaded = len(connection.call(ListTransactionsRequest(), 0).transaction_states)
                if loaded != IDS:
                    raise LoadFailed(f"{loaded} of {IDS} transactional ids were loaded")
    return sheet


def main() -> None:
    parser = argparse.ArgumentParser(description="Measure transactions versus Apache Kafka.")
    parser.add_argument("--only", nargs="+", choices=("os", "fsync", "ids"), help="sections to run (default: all)")
    parser.add_argument("--rounds", type=int, default=3, help="(default: %(default)s)")
    parser.add_argument("--seconds", type=float, default=0.7, help="length of a sample (default: %(default)s)")
    parser.add_argument("--write", action="store_true", help="replace the published tables")
    options = parser.parse_args()
    sections = {
        "os": partial(compare, "ottla-os", [], options.rounds, options.seconds),
        "fsync": partial(compare, "ottla", ["log.flush.interval.messages=1"], options.rounds, options.seconds),
        "ids": partial(measure_startup, options.rounds),
    }
    sheets = [sections[name]() for name in options.only or sections]
    publish("\n\n".join(sheet.format() for sheet in sheets), options.write, "transactions", options.rounds)
    sys.exit(1 if any(sheet.notes for sheet in sheets) else 0)


if __name__ == "__main__":
    main()
