"""One cluster broker against one Kafka broker, with default settings and the default Java producer.

python -m benchmarks.cluster.defaults [--rounds 3] [--store s3|database] [--write]

The database responds after 1 ms and the store after 30 ms. The paced loads follow the unlimited ones at once, so their
latency includes the sealing and packing of that burst.

With the database as the store, the targets are 0.25, 0.2 and 0.35 of Kafka's throughput to 1, 12 and 200 partitions,
three times its median latency and four times its p99.
"""

from __future__ import annotations

import argparse
import os
import time
from collections import defaultdict
from contextlib import ExitStack, closing
from dataclasses import replace
from typing import Final

from confluent_kafka import Consumer, Producer, TopicPartition

from benchmarks.cluster.delay import delayed
from benchmarks.java import JavaProgram
from benchmarks.loads import plural, touch_memory
from benchmarks.report import HEADINGS, KAFKA, RATIOS, format_table, progress, publish
from benchmarks.systems import SYSTEMS, System
from benchmarks.target import LoadFailed, Target, started
from benchmarks.wire import TIMEOUT_S
from tests.cluster.services import Postgres, isolated_seaweedfs

DATABASE_SECONDS: Final = 0.001
STORE_SECONDS: Final = 0.03
SAMPLE_SECONDS: Final = 3
PARTITIONS: Final = (1, 12, 200)
REPLAY_RECORDS: Final = 40_000
REPLAY_RECORD_BYTES: Final = 10_000


def start_services(stack: ExitStack, store: str) -> System:
    postgres = stack.enter_context(Postgres(fsync=True))
    database = stack.enter_context(delayed(postgres.create_database(), postgres.port, DATABASE_SECONDS))
    if store == "s3":
        seaweedfs = stack.enter_context(isolated_seaweedfs())
        store = stack.enter_context(delayed(seaweedfs.create_store(), seaweedfs.port, STORE_SECONDS))
    flags, ottla = [f"-oottla.cluster.database={database}", f"-oottla.cluster.store={store}"], SYSTEMS["ottla"]
    return replace(ottla, command=lambda data, port: [*ottla.command(data, port), *flags])


def produce(java: JavaProgram, target: Target, partitions: int, megabytes_per_second: int) -> dict[str, float]:
    topic, name = target.create_topic(f"p{partitions}", partitions), plural(partitions, "partition")
    os.sync()
    if not megabytes_per_second:
        touch_memory()
    records, seconds, median_ms, p99_ms = java.call(target.address, topic, megabytes_per_second * 1000, SAMPLE_SECONDS)
    if megabytes_per_second:
        load = f"{megabytes_per_second} MB/s to {name}"
        return {f"{load}, p50 ms": median_ms, f"{load}, p99 ms": p99_ms}
    return {f"unlimited to {name}, MB/s": records / 1000 / seconds}


def write_replayed(target: Target) -> None:
    topic, value = target.create_topic("replay", 1), os.urandom(REPLAY_RECORD_BYTES)
    producer = Producer({"bootstrap.servers": target.address})
    for _ in range(REPLAY_RECORDS):
        producer.produce(topic, value)
    if producer.flush(TIMEOUT_S):
        raise LoadFailed("the records to replay were not acknowledged")


def replay(target: Target) -> float:
    """Return the MB/s from the first record to the last."""
    settings = {"bootstrap.servers": target.address, "group.id": "replay", "fetch.queue.backoff.ms": 1}
    with closing(Consumer(settings | {"enable.auto.commit": False})) as consumer:
        consumer.assign([TopicPartition("replay", 0, 0)])
        for offset in range(REPLAY_RECORDS):
            if (record := consumer.poll(TIMEOUT_S)) is None or record.offset() != offset:
                raise LoadFailed(f"the replay stopped at offset {offset}")
            if not offset:
                began = time.monotonic()
        return REPLAY_RECORDS * REPLAY_RECORD_BYTES / 1e6 / (time.monotonic() - began)


def measure(stack: ExitStack, rounds: int, store: str) -> str:
    SYSTEMS["kafka"].prepare()
    systems = {"kafka": SYSTEMS["kafka"], "ottla": start_services(stack, store)}
    targets = {name: stack.enter_context(started(system)) for name, system in systems.items()}
    java = stack.enter_context(JavaProgram("DefaultProducer.java"))
    for name, target in targets.items():  # the JVMs must compile first
        java.call(target.address, target.create_topic("p200", 200), 5000, 20 if name == "kafka" else 2)
        produce(java, target, 12, 0)
    cells: dict[str, dict[str, list[float]]] = {name: defaultdict(list) for name in systems}
    for rate, partitions in ((rate, count) for rate in (0, 5) for count in PARTITIONS for _ in range(rounds)):
        for name, target in targets.items():
            for row, value in produce(java, target, partitions, rate).items():
                progress(f"{name}: {row} {value:.1f}")
                cells[name][row].append(value)
    for target in targets.values():
        write_replayed(target)
    time.sleep(5)  # for sealing
    targets["ottla"].server.stop()
    targets["ottla"] = stack.enter_context(started(systems["ottla"]))  # with an empty cache
    for name, target in targets.items():
        cells[name]["replay of 400 MB, MB/s"].append(replay(target))
    return format_table(cells).replace(HEADINGS["ottla"], "Cluster").replace(RATIOS["ottla", KAFKA], "Cluster ÷ Kafka")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--store", choices=("s3", "database"), default="s3")
    parser.add_argument("--write", action="store_true", help="replace the published tables")
    arguments = parser.parse_args()
    mark = "cluster defaults" if arguments.store == "s3" else "database store defaults"
    with ExitStack() as stack:
        publish(measure(stack, arguments.rounds, arguments.store), arguments.write, mark, arguments.rounds)


if __name__ == "__main__":
    main()
