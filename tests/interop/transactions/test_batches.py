"""A `Batched` stage and a `Batched` sink into PostgreSQL, through kills, rebalances and an outage of the database.

confluent-kafka writes the input all the while, and reads the stage's committed outputs. `-s` shows the counts.
"""

import re
import signal
import sys
import threading
from collections import Counter, defaultdict
from contextlib import ExitStack

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from ottla.client import sync
from tests.interop.deployments import running
from tests.interop.transactions import batch_worker, pipelines
from tests.interop.transactions.batch_worker import BAD_MULTIPLES, SESSION_SECONDS, SOURCES
from tests.server.cluster.services import Postgres
from tests.support.polling import wait_until
from tests.support.process import ServerProcess

pytestmark = pytest.mark.soak

SETTINGS = (*pipelines.SETTINGS, f"group.min.session.timeout.ms={SESSION_SECONDS * 1000}")
PARTITIONS = 4
KEYS = 16
PATIENCE_SECONDS = 240


class Pipeline(ExitStack):
    def __init__(self, address, postgres, protocol, folder):
        super().__init__()
        self.address, self.postgres, self.protocol, self.folder = address, postgres, protocol, folder
        self.database = postgres.create_database()
        postgres.sql(batch_worker.TABLE, self.database)
        with sync.Admin(address) as admin:
            for topic in ("first", "middle", "dead"):
                admin.create_topic(topic, partitions=PARTITIONS)
        self.workers, self.results, self.sent = {}, defaultdict(list), 0
        settings = {"bootstrap.servers": address, "log_level": 0}
        self.reader = Consumer(settings | {"group.id": "reader", "isolation.level": "read_committed"})
        self.callback(self.reader.close)
        self.reader.assign(
            [TopicPartition(name, index, 0) for name in ("middle", "dead") for index in range(PARTITIONS)]
        )
        self.writer = Producer(settings | {"enable.idempotence": True})
        self.is_fed, self.feeder = threading.Event(), threading.Thread(target=self.feed)
        self.feeder.start()
        self.callback(self.stop_feeding)

    def feed(self):
        while not self.is_fed.wait(0.1):
            for number in range(self.sent, self.sent + 10):
                self.writer.produce("first", str(number), str(number % KEYS), partition=number % PARTITIONS)
            self.sent += 10

    def stop_feeding(self):
        self.is_fed.set()
        self.feeder.join()

    def start(self, number):
        """Start a worker in each role, one of them with the blocking client, and wait until both have had a batch."""
        for role, client in zip(SOURCES, ("asyncio", "blocking")[:: 1 if number % 2 else -1], strict=True):
            arguments = [self.address, self.database, role, f"{role}-{number}", self.protocol, client]
            log = self.folder / f"{role}-{number}.log"
            worker = self.enter_context(ServerProcess([sys.executable, batch_worker.__file__, *arguments], log))
            self.workers[role, number] = worker
        for role in SOURCES:
            self.workers[role, number].wait_for_output("^done ")

    def stop(self, number, stop_signal):
        for role in SOURCES:
            worker = self.workers.pop((role, number))
            assert worker.stop(stop_signal) == 0 or stop_signal == signal.SIGKILL, worker.output

    def interrupt_database(self):
        """Return how often each batch has failed in each worker.

        A lock on the table first holds the sinks up, so that they have work left when the stages stop writing.
        """

        def failures():
            return Counter((key, batch) for key, worker in self.workers.items() for batch in calls(worker, "failed"))

        def roles_with_retries():
            return {role for ((role, _), batch), count in failures().items() if count >= 5 and len(batch) > 1}

        locking = ["psql", self.database, "-c", "BEGIN; LOCK numbers; SELECT pg_sleep(600)"]
        with ServerProcess(locking, self.folder / "lock.log"):
            held_up = "SELECT count(*) >= 2 FROM pg_locks WHERE NOT granted"
            wait_until(lambda: self.postgres.sql(held_up) == "t", "the sinks wait for the lock")
            with self.postgres.stopped():
                wait_until(lambda: roles_with_retries() == set(SOURCES), "batches have failed five times")
        return failures()

    def expected(self, count):
        middle = [number for number in range(count) if number % BAD_MULTIPLES["stage"]]
        rows = [number for number in middle if number % BAD_MULTIPLES["sink"]]
        return {"middle": middle, "rows": rows, "dead": sorted(set(range(count)).difference(rows))}

    def read(self):
        for worker in self.workers.values():
            worker.check_running()
        for record in self.reader.consume(10_000, 0.5):
            if record.error() is None:
                self.results[record.topic()].append(int(record.value()))
        rows = self.postgres.sql("SELECT number FROM numbers ORDER BY position", self.database)
        self.results["rows"] = [int(number) for number in rows.split()]

    def catch_up(self):
        def is_done():
            self.read()
            return all(set(numbers).issubset(self.results[name]) for name, numbers in expected.items())

        def logs():
            return "".join(f"\n--- {name}\n{worker.output[-2000:]}" for name, worker in self.workers.items())

        expected = self.expected(self.sent)
        wait_until(is_done, logs, seconds=PATIENCE_SECONDS)


def calls(worker, outcome):
    return [tuple(map(int, text.split(","))) for text in re.findall(rf"(?m)^{outcome} ([\d,]+)\n", worker.output)]


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
@pytest.mark.parametrize("kind", ["ottla", "kafka"])
def test_batches_lose_no_record_keep_each_key_in_order_and_are_not_split_by_an_outage(tmp_path, kind, protocol):
    with (
        running(kind, tmp_path / "broker", *SETTINGS) as broker,
        Postgres() as postgres,
        Pipeline(broker.address, postgres, protocol, tmp_path) as pipeline,
    ):
        pipeline.start(1)
        pipeline.start(2)
        pipeline.stop(1, signal.SIGKILL)
        pipeline.start(1)
        pipeline.catch_up()
        failures = pipeline.interrupt_database()
        pipeline.catch_up()
        pipeline.start(3)
        pipeline.stop(2, signal.SIGTERM)
        pipeline.stop(3, signal.SIGKILL)
        pipeline.stop_feeding()
        pipeline.catch_up()
        pipeline.stop(1, signal.SIGTERM)
        pipeline.read()
    results, expected = pipeline.results, pipeline.expected(pipeline.sent)
    counts = {name: (len(results[name]), len(numbers)) for name, numbers in expected.items()}
    print(
        f"\n{pipeline.sent} sent; found and expected: {counts}; {failures.total()} failures of {len(failures)} batches"
    )
    assert sorted(results["middle"]) == expected["middle"]
    assert (sorted(set(results["rows"])), sorted(set(results["dead"]))) == (expected["rows"], expected["dead"])
    stage_letters = [number for number in results["dead"] if number % BAD_MULTIPLES["stage"] == 0]
    assert len(stage_letters) == len(set(stage_letters))
    for name in ("middle", "rows"):
        for key in range(KEYS):
            first_copies = [number for number in dict.fromkeys(results[name]) if number % KEYS == key]
            assert first_copies == sorted(first_copies)
    batches_of_record = Counter((worker, number) for worker, batch in failures for number in batch)
    assert max(batches_of_record.values()) == 1
