"""Workers that use `process` are replaced one by one on Apache Kafka, while a busy key holds each commit back."""

import signal
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack
from itertools import count
from pathlib import Path

import pytest

from ottla.client import GroupSettings, sync
from ottla.client.consumer.consumer import core_of
from tests.interop.brokers import KafkaBroker
from tests.support.polling import wait_until

pytestmark = pytest.mark.soak

PARTITIONS = 6
WORKER = Path(__file__).with_name("deployed_worker.py")
SESSION_MS = 50_000


@pytest.fixture(scope="module")
def kafka(tmp_path_factory):
    broker = KafkaBroker(
        tmp_path_factory.mktemp("kafka"),
        "group.consumer.min.heartbeat.interval.ms=500",
        "group.consumer.heartbeat.interval.ms=500",
        f"group.consumer.session.timeout.ms={SESSION_MS}",
        "offsets.topic.num.partitions=1",
    )
    broker.start()
    yield broker
    broker.kill()


class Deployment(ExitStack):
    def __init__(self, address, topic, protocol, folder):
        super().__init__()
        self.address, self.topic, self.protocol, self.folder = address, topic, protocol, folder
        self.written = 0
        self.running = []
        self._numbers = count()
        self.admin = self.enter_context(sync.Admin(address))
        self.admin.create_topic(topic, partitions=PARTITIONS)

    def write(self, records, busy=0):
        """Append to each partition, with the busy key first."""
        with sync.Producer(self.address) as producer:
            for partition in range(PARTITIONS):
                for number in range(records):
                    producer.enqueue(self.topic, "x", key="busy" if number < busy else str(number), partition=partition)
        self.written += records

    def start(self, kind):
        """Start a worker, and wait until it has finished a record."""
        log = self.folder / f"{next(self._numbers)}.log"

        command = [sys.executable, WORKER, self.address, self.topic, self.protocol, kind]
        with log.open("w") as output:
            worker = self.enter_context(subprocess.Popen(command, stdout=output))
        self.callback(worker.kill)
        self.running.append(worker)

        def has_worked():
            assert worker.poll() is None
            if self.lag() < 10 * PARTITIONS:
                self.write(500, busy=100)
            return log.stat().st_size

        wait_until(has_worked, f"a new {kind} worker has finished a record")

    def stop(self, index=0):
        worker = self.running.pop(index)
        worker.send_signal(signal.SIGTERM)
        assert worker.wait(60) == 0

    def lag(self):
        return PARTITIONS * self.written - sum(one.offset for one in self.admin.groups.committed(self.topic).values())

    def finish(self):
        """Wait until all is committed, check that nothing was skipped, and return the number of repeats."""
        wait_until(lambda: self.lag() == 0, "all records are committed", seconds=300)
        while self.running:
            self.stop()
        finished = Counter(line for log in self.folder.glob("*.log") for line in log.read_text().splitlines())
        assert set(finished) == {f"{one} {offset}" for one in range(PARTITIONS) for offset in range(self.written)}
        return finished.total() - len(finished)


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_replacing_three_workers_repeats_no_record(kafka, topic, protocol, tmp_path):
    with Deployment(kafka.address, topic, protocol, tmp_path) as deployment:
        deployment.write(3400, busy=160)
        for kind in ("asyncio", "blocking", "asyncio"):
            deployment.start(kind)
        for kind in ("blocking", "asyncio", "blocking"):
            deployment.start(kind)
            deployment.stop()
        assert deployment.finish() == 0


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_another_client_shares_the_group(kafka, topic, protocol, tmp_path):
    with Deployment(kafka.address, topic, protocol, tmp_path) as deployment:
        deployment.write(1000, busy=160)
        deployment.start("asyncio")
        wait_until(lambda: any(one.metadata for one in deployment.admin.groups.committed(topic).values()))
        deployment.start("confluent")
        for kind in ("blocking", "asyncio", "blocking"):
            deployment.start(kind)
            deployment.stop()
        deployment.finish()


def test_a_member_of_the_consumer_protocol_learns_its_session_timeout(kafka, topic):
    with sync.Admin(kafka.address) as admin:
        admin.create_topic(topic)
    with sync.Consumer(
        kafka.address, group=GroupSettings(group_id=topic, group_protocol="consumer", enable_auto_commit=True)
    ) as consumer:
        consumer.subscribe(topic)
        consumer.process(print, until_end=True)
        wait_until(lambda: core_of(consumer._target).group.membership._session_ms == SESSION_MS, seconds=10)
