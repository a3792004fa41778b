"""Bursts and a replay on one cluster broker and one Kafka broker, with default settings and the default Java producer.

python -m benchmarks.cluster.defaults [--rounds 3] [--store s3|database] [--write]

The database responds after 1 ms and the store after 30 ms. `benchmarks.sustained` measures longer loads, and
`benchmarks.cluster.latency` paced ones.

With the database as the store, the targets are 0.25, 0.2 and 0.35 of Kafka's throughput to 1, 12 and 200 partitions.
A second table compares the bursts with bare INSERTs over the same link. They run one at a time, and each holds as much
as the producer can have in flight.
"""

import argparse
import asyncio
import os
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from typing import Final, NamedTuple

from confluent_kafka import Consumer, Producer, TopicPartition

from benchmarks.cluster.bare import insert_rate
from benchmarks.cluster.delay import delayed
from benchmarks.java import DefaultProducer
from benchmarks.loads import plural, touch_memory
from benchmarks.report import HEADINGS, KAFKA, RATIOS, Cells, Sheet, format_table, progress, publish
from benchmarks.systems import SYSTEMS, System
from benchmarks.target import LoadFailed, Target, started
from benchmarks.wire import TIMEOUT_S
from tests.server.cluster.services import Postgres, isolated_seaweedfs

DATABASE_SECONDS: Final = 0.001
STORE_SECONDS: Final = 0.03
STORES: Final = {"s3": "Cluster with an object store", "database": "Cluster on the database alone"}
"""With the headings of their columns."""
SAMPLE_SECONDS: Final = 3
PARTITIONS: Final = (1, 12, 200)
REPLAY_RECORDS: Final = 40_000
REPLAY_RECORD_BYTES: Final = 10_000
# The Java producer's defaults, rounded to whole records.
REQUESTS_IN_FLIGHT: Final = 5
BATCH_BYTES: Final = 16_000
REQUEST_BYTES: Final = 1_000_000


class Cluster(NamedTuple):
    """How to start a broker, and its settings for the database and the store. Their URLs lead through the delays."""

    system: System
    database: str
    store: str
    postgres: Postgres


def start_services(stack: ExitStack, store: str) -> Cluster:
    return start_beside(stack, stack.enter_context(Postgres(fsync=True)), store)


def start_beside(stack: ExitStack, postgres: Postgres, store: str) -> Cluster:
    """Start the store and the delaying proxies, for a PostgreSQL that is running already."""
    database = stack.enter_context(delayed(postgres.create_database(), postgres.port, DATABASE_SECONDS))
    if store == "s3":
        seaweedfs = stack.enter_context(isolated_seaweedfs())
        store = stack.enter_context(delayed(seaweedfs.create_store(), seaweedfs.port, STORE_SECONDS))
    flags, ottla = [f"-oottla.cluster.database={database}", f"-oottla.cluster.store={store}"], SYSTEMS["ottla"]
    system = replace(ottla, command=lambda data, port: [*ottla.command(data, port), *flags])
    return Cluster(system, database, store, postgres)


def warm_up_kafka(java: DefaultProducer, kafka: Target) -> None:
    """Get the code of both JVMs compiled. Until then they take several times as much CPU."""
    java.send_paced(kafka.address, kafka.create_topic("p200", 200), 5, 20)
    burst(java, kafka, 12)


def burst(java: DefaultProducer, target: Target, partitions: int) -> float:
    """Return the MB/s of a short unlimited load."""
    topic = target.create_topic(f"p{partitions}", partitions)
    os.sync()
    touch_memory()
    return java.send_unlimited(target.address, topic, SAMPLE_SECONDS).megabytes_per_second


def unlimited_row(partitions: int) -> str:
    return f"unlimited to {plural(partitions, 'partition')}, MB/s"


def insert_bare(cluster: Cluster, partitions: int) -> float:
    """Return the MB/s of the bare INSERTs that correspond to an unlimited load."""
    os.sync()
    touch_memory()
    row_bytes = REQUESTS_IN_FLIGHT * min(partitions * BATCH_BYTES, REQUEST_BYTES)
    return asyncio.run(insert_rate(cluster.database, row_bytes, SAMPLE_SECONDS))


def compare_with_inserts(cells: Cells, bare_rates: Mapping[int, Sequence[float]]) -> str:
    sheet = Sheet("Against bare INSERTs")
    for partitions, rates in bare_rates.items():
        row = unlimited_row(partitions)
        for rate, bare_rate in zip(cells[row], rates, strict=True):
            sheet.put("INSERTs", row, bare_rate)
            sheet.put("Cluster", row, rate)
            sheet.put("Cluster ÷ INSERTs", row, round(rate / bare_rate, 2))
    return sheet.format()


def write_replayed(target: Target, records: int = REPLAY_RECORDS) -> None:
    topic, value = target.create_topic("replay", 1), os.urandom(REPLAY_RECORD_BYTES)
    producer = Producer({"bootstrap.servers": target.address})
    for _ in range(records):
        producer.produce(topic, value)
    if producer.flush(TIMEOUT_S):
        raise LoadFailed("the records to replay were not acknowledged")


def replay(target: Target, records: int = REPLAY_RECORDS) -> float:
    """Return the MB/s from the first record to the last."""
    settings = {"bootstrap.servers": target.address, "group.id": "replay", "fetch.queue.backoff.ms": 1}
    with closing(Consumer(settings | {"enable.auto.commit": False})) as consumer:
        consumer.assign([TopicPartition("replay", 0, 0)])
        for offset in range(records):
            if (record := consumer.poll(TIMEOUT_S)) is None or record.offset() != offset:
                raise LoadFailed(f"the replay stopped at offset {offset}")
            if not offset:
                began = time.monotonic()
        return records * REPLAY_RECORD_BYTES / 1e6 / (time.monotonic() - began)


def measure(stack: ExitStack, rounds: int, store: str) -> str:
    SYSTEMS["kafka"].prepare()
    cluster = start_services(stack, store)
    systems = {"kafka": SYSTEMS["kafka"], "ottla": cluster.system}
    targets = {name: stack.enter_context(started(system)) for name, system in systems.items()}
    java = stack.enter_context(DefaultProducer())
    warm_up_kafka(java, targets["kafka"])
    burst(java, targets["ottla"], 12)
    cells: dict[str, dict[str, list[float]]] = {name: defaultdict(list) for name in systems}
    for partitions in PARTITIONS:
        for name, target in [*targets.items()] * rounds:
            rate = burst(java, target, partitions)
            progress(f"{name}: {unlimited_row(partitions)} {rate:.1f}")
            cells[name][unlimited_row(partitions)].append(rate)
    for target in targets.values():
        write_replayed(target)
    time.sleep(5)  # for sealing
    targets["ottla"].server.stop()
    targets["ottla"] = stack.enter_context(started(systems["ottla"]))  # with an empty cache
    for name, target in targets.items():
        cells[name]["replay of 400 MB, MB/s"].append(replay(target))
    table = format_table(cells).replace(HEADINGS["ottla"], "Cluster").replace(RATIOS["ottla", KAFKA], "Cluster ÷ Kafka")
    if store != "database":
        return table
    targets["ottla"].server.stop()  # its sealing would slow the baseline
    bare_rates = {count: [insert_bare(cluster, count) for _ in range(rounds)] for count in PARTITIONS}
    return f"{table}\n\n{compare_with_inserts(cells['ottla'], bare_rates)}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--store", choices=STORES, default="s3")
    parser.add_argument("--write", action="store_true", help="replace the published tables")
    arguments = parser.parse_args()
    mark = "cluster defaults" if arguments.store == "s3" else "database store defaults"
    with ExitStack() as stack:
        publish(measure(stack, arguments.rounds, arguments.store), arguments.write, mark, arguments.rounds)


if __name__ == "__main__":
    main()
