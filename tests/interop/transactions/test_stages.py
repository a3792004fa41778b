"""Two stages of `Consumer.transform` in a chain, through kills, pauses, scaling and broker crashes.

confluent-kafka writes the input all the while, and reads the committed results.
"""

import signal
import sys
import threading
import time
from collections import defaultdict
from contextlib import ExitStack

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from ottla.client import sync
from ottla.client.admin import UpgradeType
from tests.interop.brokers import KafkaBroker
from tests.interop.deployments import KINDS, running
from tests.interop.transactions import pipelines, stage_worker
from tests.interop.transactions.stage_worker import BAD_MULTIPLES, SESSION_SECONDS, TRANSACTION_SECONDS
from tests.support.polling import wait_until
from tests.support.process import ServerProcess

SETTINGS = (*pipelines.SETTINGS, f"group.min.session.timeout.ms={SESSION_SECONDS * 1000}")
PARTITIONS = 4
SOURCES = {"middle": "first", "last": "middle"}
"""The topic that each stage reads, by the one that it writes."""
RESULTS = (*SOURCES, "dead")
PATIENCE_SECONDS = 240


class Chain:
    """The workers of both stages, the writer of their input and the reader of their results."""

    def __init__(self, broker, protocol, folder, cleanup):
        self.broker, self.protocol, self.folder, self.cleanup = broker, protocol, folder, cleanup
        self.address = getattr(broker, "addresses", broker.address)
        self.workers = {}
        self.sent = 0
        self.results = defaultdict(list)
        with sync.Admin(self.address) as admin:
            for topic in ("first", *RESULTS):
                admin.create_topic(topic, partitions=PARTITIONS, replication_factor=1)
        settings = {"bootstrap.servers": self.address, "reconnect.backoff.max.ms": 500, "log_level": 0}
        self.reader = Consumer(settings | {"group.id": "reader", "isolation.level": "read_committed"})
        cleanup.callback(self.reader.close)
        self.reader.assign([TopicPartition(topic, index, 0) for topic in RESULTS for index in range(PARTITIONS)])
        self.writer = Producer(settings | {"enable.idempotence": True})
        self.is_fed = threading.Event()
        self.feeding = threading.Lock()
        self.feeder = threading.Thread(target=self.feed)
        self.feeder.start()
        cleanup.callback(self.stop_feeding)

    def feed(self):
        while not self.is_fed.wait(0.02):
            with self.feeding:
                for number in range(self.sent, self.sent + PARTITIONS):
                    self.writer.produce("first", str(number), str(number % 32), partition=number % PARTITIONS)
                self.sent += PARTITIONS

    def stop_feeding(self):
        self.is_fed.set()
        self.feeder.join()

    def start(self, number):
        """Start a worker in each stage. One of the two uses the blocking client."""
        for target, client in zip(SOURCES, ("asyncio", "blocking")[:: 1 if number % 2 else -1], strict=True):
            name = f"{target}-{number}"
            arguments = [self.address, SOURCES[target], target, name, self.protocol, client]
            worker = ServerProcess([sys.executable, stage_worker.__file__, *arguments], self.folder / f"{name}.log")
            self.workers[target, number] = self.cleanup.enter_context(worker)
        for target in SOURCES:
            self.workers[target, number].wait_for_output("subscribed")

    def stop(self, number, stop_signal):
        for target in SOURCES:
            worker = self.workers.pop((target, number))
            status = worker.stop(stop_signal)
            assert status == 0 or stop_signal == signal.SIGKILL, worker.output

    def pause(self, number):
        """The workers sleep beyond their sessions and transactions, until the others have done their work."""
        paused = [self.workers[target, number].process for target in SOURCES]
        for process in paused:
            process.send_signal(signal.SIGSTOP)
        time.sleep(TRANSACTION_SECONDS)  # real processes and brokers have no clock to move
        self.catch_up()
        # With KIP-98, a worker that woke while Kafka aborts its transaction would stop as if it had a successor.
        self.wait_for_transactions([f"{target}-{number}" for target in SOURCES])
        for process in paused:
            process.send_signal(signal.SIGCONT)

    def crash(self):
        """Kafka is only restarted, and between transactions.

        A single node of 4.4 may complete a transaction without its markers, after a kill and also during a shutdown.
        """
        if isinstance(self.broker, KafkaBroker):
            with self.feeding:
                self.catch_up()
                self.wait_for_transactions([f"{target}-{number}" for target, number in self.workers])
                self.broker.stop()
        else:
            self.broker.kill()
        self.broker.start()

    def wait_for_transactions(self, names):
        """Wait until none of these workers has an unfinished transaction."""

        def have_ended():
            unfinished = admin.transactions.list_transactions(states=["Ongoing", "PrepareCommit", "PrepareAbort"])
            return not any(one.transactional_id in names for one in unfinished)

        with sync.Admin(self.address) as admin:
            wait_until(have_ended, f"the end of the transactions of {names}", seconds=PATIENCE_SECONDS)

    def expected(self, count):
        middle = [number for number in range(count) if number % BAD_MULTIPLES["middle"]]
        last = [number for number in middle if number % BAD_MULTIPLES["last"]]
        return {"middle": middle, "last": last, "dead": sorted(set(range(count)).difference(last))}

    def read(self, seconds=0.1):
        for worker in self.workers.values():
            worker.check_running()
        for record in self.reader.consume(10_000, seconds):
            if record.error() is None:
                self.results[record.topic()].append(int(record.value()))

    def catch_up(self):
        """Wait for the results of all input so far."""

        def is_done():
            self.read()
            return all(set(numbers).issubset(self.results[topic]) for topic, numbers in expected.items())

        def logs():
            return "".join(f"\n--- {name}\n{worker.output[-3000:]}" for name, worker in self.workers.items())

        expected = self.expected(self.sent)
        wait_until(is_done, logs, seconds=PATIENCE_SECONDS)

    def check(self):
        """Stop gracefully, and compare. Each partition keeps the order of its inputs."""
        self.stop_feeding()
        self.catch_up()
        for number in {number for _, number in self.workers}:
            self.stop(number, signal.SIGTERM)
        self.read(1)
        assert {topic: sorted(self.results[topic]) for topic in RESULTS} == self.expected(self.sent)
        for topic in SOURCES:
            for index in range(PARTITIONS):
                numbers = [number for number in self.results[topic] if number % PARTITIONS == index]
                assert numbers == sorted(numbers)


def test_a_chain_outlasts_a_kill_of_its_workers_and_of_the_broker(tmp_path):
    with running("ottla", tmp_path / "broker", *SETTINGS) as broker, ExitStack() as cleanup:
        chain = Chain(broker, "consumer", tmp_path, cleanup)
        chain.start(1)
        chain.catch_up()
        chain.stop(1, signal.SIGKILL)
        chain.start(1)
        chain.catch_up()
        broker.kill()
        broker.start()
        chain.check()


@pytest.mark.soak
@pytest.mark.parametrize("transaction_version", [2, 1], ids=["kip_890", "kip_98"])
@pytest.mark.parametrize("protocol", ["classic", "consumer"])
@pytest.mark.parametrize("kind", KINDS)
def test_a_chain_writes_each_result_once(tmp_path, kind, protocol, transaction_version):
    with running(kind, tmp_path / "broker", *SETTINGS) as broker, ExitStack() as cleanup:
        if transaction_version == 1:
            with sync.Admin(broker.address) as admin:
                errors = admin.quorum.update_features({"transaction.version": 1}, UpgradeType.SAFE_DOWNGRADE)
            assert not any(errors.values())
        chain = Chain(broker, protocol, tmp_path, cleanup)
        steps = [
            lambda: chain.start(1),
            lambda: chain.start(2),
            lambda: (chain.stop(1, signal.SIGKILL), chain.start(1)),
            lambda: chain.pause(2),
            chain.crash,
            lambda: chain.start(3),
            lambda: chain.stop(2, signal.SIGTERM),
            lambda: chain.pause(1),
            chain.crash,
            lambda: chain.stop(3, signal.SIGKILL),
        ]
        for step in steps:
            step()
            chain.catch_up()
        chain.check()
