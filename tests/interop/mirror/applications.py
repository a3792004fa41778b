"""What applications write to a cluster and read from it, with librdkafka."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count

from confluent_kafka import KafkaException, Producer

from ottla.client.admin import NewTopic
from ottla.client.sync import Admin
from ottla.errors import KafkaError
from ottla.model import EARLIEST_TIMESTAMP
from tests.interop.crossing.seen import read_records
from tests.support.offsets import offsets
from tests.support.polling import TIMEOUT_SECONDS, wait_until

LEVELS = ("read_uncommitted", "read_committed")


def new_producer(address, **settings):
    named = {name.replace("_", "."): value for name, value in settings.items()}
    return Producer({"bootstrap.servers": address, "log_level": 0, "enable.idempotence": True, **named})


def send(producer, topic, records, **fields):
    """Write pairs of key and value to partition 0, and return their offsets."""
    reports = []
    for key, value in records:
        producer.produce(topic, value, key, 0, on_delivery=lambda *report: reports.append(report), **fields)
    assert producer.flush(TIMEOUT_SECONDS) == 0
    assert [error for error, _ in reports if error] == []
    return [message.offset() for _, message in reports]


def numbered(prefix, amount):
    return [(f"{prefix}{number}", f"{prefix}{number}") for number in range(amount)]


def create_topic(address, name, *replicas, **settings):
    """Create a topic with one partition for each list of replicas, and wait for its leaders."""
    configs = {name.replace("_", "."): str(value) for name, value in settings.items()}
    new = NewTopic(name, assignments=dict(enumerate(replicas)), configs=configs)
    with Admin(address) as admin:
        assert not isinstance(admin.create_topics([new])[name], KafkaError)
    wait_until(lambda: len(offsets(address, name)) == len(replicas), f"the leaders of {name}")


def contents(address, *topics):
    """Return the start and end offsets of the topics, and their records at each isolation level."""
    ends = offsets(address, *topics)
    assert {key.topic for key in ends} == set(topics)
    records = {level: read_records(address, list(ends), level) for level in LEVELS}
    return {"starts": offsets(address, *topics, at=EARLIEST_TIMESTAMP), "ends": ends, **records}


def values(address, topic, level="read_committed"):
    """Return the values in partition 0."""
    return [record.value.decode() for record in read_records(address, [(topic, 0)], level)[topic, 0]]


class TransactionalLoad:
    """Writes each transaction to all partitions of a topic, and aborts every third."""

    def __init__(self, address, topic, partitions):
        self._producer = new_producer(
            address, transactional_id="load", transaction_timeout_ms=300_000, compression_type="lz4"
        )
        self._producer.init_transactions(TIMEOUT_SECONDS)
        self._topic = topic
        self._partitions = partitions
        self._numbers = count()
        self._writing = None
        self.committed = []
        """The values of the committed transactions."""

    def write(self, transactions):
        for _ in range(transactions):
            number = next(self._numbers)
            written = [f"{number}-{index}" for index in range(4 * self._partitions)]
            self._producer.begin_transaction()
            for index, value in enumerate(written):
                headers = [("transaction", str(number)), ("empty", None)]
                self._producer.produce(self._topic, value, f"key{index}", index % self._partitions, headers=headers)
            self._producer.flush(TIMEOUT_SECONDS)  # an abort would drop the unsent records
            if number % 3 == 1 or not self._commit():
                self._producer.abort_transaction(TIMEOUT_SECONDS)
            else:
                self.committed += written

    def _commit(self):
        try:
            self._producer.commit_transaction(TIMEOUT_SECONDS)
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            return False
        return True

    @contextmanager
    def running(self):
        """Keep writing until the end of the block."""
        stopping = threading.Event()

        def keep_writing():
            while not stopping.wait(0.05):
                self.write(1)

        with ThreadPoolExecutor(1) as pool:
            self._writing = pool.submit(keep_writing)
            try:
                yield
            finally:
                stopping.set()
                self._writing.result()

    def wait_for_commits(self):
        """Wait until the running load has committed a transaction that began after this call."""
        goal = len(self.committed) + 2 * 4 * self._partitions
        wait_until(lambda: self._writing.done() or len(self.committed) >= goal, "the load's next commits")
        assert not self._writing.done(), self._writing.exception()
