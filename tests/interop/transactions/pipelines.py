"""Exactly-once applications that can be killed, and the check of their output."""

import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.interop.brokers import ROOT
from tests.interop.clients.jvm import OUR_CLASS_PATH, java

PARTITIONS = 2
WAIT_SECONDS = 120
SETTINGS = (
    "group.initial.rebalance.delay.ms=0",
    "group.consumer.min.session.timeout.ms=4000",
    "group.consumer.session.timeout.ms=4000",
    "group.consumer.min.heartbeat.interval.ms=500",
    "group.consumer.heartbeat.interval.ms=500",
    "offsets.topic.num.partitions=4",
    "transaction.state.log.num.partitions=4",
    "transaction.abort.timed.out.transaction.cleanup.interval.ms=500",
)
QUICK_RECONNECT = {"reconnect.backoff.max.ms": 500}
NAMES = ("java", "streams", "franz", "confluent", "aiokafka", "ottla", "quix")


def command(name, address, folder):
    if name in ("java", "streams"):
        return java(OUR_CLASS_PATH, "ExactlyOnce", address, name, str(folder))
    if name == "franz":
        return [ROOT / ".cache/interop/franz-transactions", address, name]
    python = ROOT / ".cache/interop/quix/bin/python" if name == "quix" else sys.executable
    return [python, Path(__file__).with_name("applications.py"), address, name, folder]


class Application:
    """A supervised process with its input and its committed output."""

    def __init__(self, name, address, folder):
        self.name = name
        self.input, self.output = [], []
        self.log = folder / f"{name}.log"
        self._command = command(name, address, folder / name)
        self._process = None

    def supervise(self):
        if self._process is None or self._process.poll() is not None:
            with self.log.open("ab") as log:
                self._process = subprocess.Popen(self._command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self):
        if self._process is not None:
            self._process.kill()
            self._process.wait()


class Pipelines:
    def __init__(self, address, folder, cleanup, client_settings=QUICK_RECONNECT):
        common = {"bootstrap.servers": address, "log_level": 0, **client_settings}
        admin = AdminClient(common)
        topics = [NewTopic(f"{name}-{end}", PARTITIONS, 1) for name in NAMES for end in ("in", "out")]
        for created in admin.create_topics(topics).values():
            created.result()
        self.applications = {name: Application(name, address, folder) for name in NAMES}
        cleanup.callback(self.kill)
        self._producer = Producer({**common, "enable.idempotence": True})
        settings = {**common, "group.id": "reader", "isolation.level": "read_committed", "enable.auto.commit": False}
        self._reader = cleanup.enter_context(closing(Consumer(settings)))
        self._reader.assign([TopicPartition(f"{name}-out", n, 0) for name in NAMES for n in range(PARTITIONS)])

    def kill(self):
        for application in self.applications.values():
            application.kill()

    def feed(self, count):
        for application in self.applications.values():
            for number in range(len(application.input), len(application.input) + count):
                application.input.append(b"%d" % number)
                self._producer.produce(f"{application.name}-in", b"%d" % number, partition=number % PARTITIONS)
        assert self._producer.flush(WAIT_SECONDS) == 0

    def catch_up(self):
        """Run the applications until every input has an output."""
        deadline = time.monotonic() + WAIT_SECONDS
        waiting = list(self.applications.values())
        while waiting:
            assert time.monotonic() < deadline, "\n".join(
                f"{one.name}: {one.log.read_text()[-1500:]}" for one in waiting
            )
            for record in self._reader.consume(1000, 0.01):
                if not record.error():
                    self.applications[record.topic().removesuffix("-out")].output.append(record.value())
            for application in list(waiting):
                application.supervise()
                if set(application.output) >= set(application.input):
                    waiting.remove(application)
