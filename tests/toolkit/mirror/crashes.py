"""A copy from one Ottla to another under transactional load, with kill -9 of the source, the copier and the target."""

import json
import subprocess
import threading
from contextlib import ExitStack
from itertools import count

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer
from confluent_kafka import TopicPartition as Assigned

from ottla import errors
from ottla.client import ProducerSettings, sync
from ottla.model import LATEST_TIMESTAMP, TopicPartition
from tests.interop.brokers import OTTLA, OttlaBroker
from tests.support.polling import wait_until
from tests.support.process import ServerProcess

PARTITIONS = [TopicPartition("orders", number) for number in range(3)]
TRIMMED = 5


class Load(threading.Thread):
    """Writes transactions to all partitions, and aborts every third."""

    def __init__(self, address):
        super().__init__(daemon=True)
        self.committed = []
        self._address = address
        self._numbers = count()
        self._is_over = threading.Event()

    def run(self):
        settings = ProducerSettings(transactional_id="load", compression_type="lz4")
        while not self._is_over.wait(0.05):
            try:
                with sync.Producer(self._address, settings=settings) as producer:
                    while not self._is_over.wait(0.01):
                        self._transact(producer, next(self._numbers))
            except errors.KafkaError:  # the source was killed
                continue

    def _transact(self, producer, number):
        value = b"%d" % number
        try:
            with producer.transaction():
                for key in PARTITIONS:
                    producer.send(key.topic, value, partition=key.partition, headers=[("padding", bytes(500))])
                if number % 3 == 0:
                    raise InterruptedError
        except InterruptedError:
            return
        self.committed.append(value)

    def finish(self):
        self._is_over.set()
        self.join()


def ends(address):
    with sync.Admin(address) as admin:
        found = admin.list_offsets(dict.fromkeys(PARTITIONS, LATEST_TIMESTAMP))
    return [getattr(found[key], "offset", -1) for key in PARTITIONS]


def read(address, level, group=None):
    """Read to the end with librdkafka, from the start or from a group's offsets."""
    settings = {"isolation.level": level, "enable.partition.eof": True, "enable.auto.commit": False}
    consumer = Consumer(
        {"bootstrap.servers": address, "group.id": group or "none", "fetch.wait.max.ms": 10, **settings}
    )
    consumer.assign([Assigned(*key) if group else Assigned(*key, OFFSET_BEGINNING) for key in PARTITIONS])
    records, finished = [], set()
    while len(finished) < len(PARTITIONS):
        message = consumer.poll(60)
        if message.error() is None:
            records.append(
                (message.partition(), message.offset(), message.timestamp(), message.value(), message.headers())
            )
        elif message.error().code() == KafkaError._PARTITION_EOF:
            finished.add(message.partition())
    consumer.close()
    return sorted(records)


def check_copy_through_crashes(folder, target_address, crash_target):
    """`crash_target` kills the target or one of its brokers, and starts it again."""
    source = OttlaBroker(folder / "source")
    with ExitStack() as stack:
        source.start()
        stack.callback(source.kill)
        admin = stack.enter_context(sync.Admin(source.address))
        admin.create_topic("orders", partitions=len(PARTITIONS))
        load = Load(source.address)
        load.start()
        stack.callback(load.finish)
        wait_until(lambda: len(load.committed) > TRIMMED)
        admin.delete_records(dict.fromkeys(PARTITIONS[1:], TRIMMED))

        def start_copier():
            words = [OTTLA, "mirror", "run", "--source", source.address, "-b", target_address]
            return stack.enter_context(ServerProcess(words, folder / "copier.log"))

        def wait_for_progress():
            goals = ends(source.address)
            copier.wait_until(
                lambda: all(end > goal for end, goal in zip(ends(target_address), goals, strict=True)),
                "the copy",
                ignoring=errors.KafkaError,
            )

        copier = start_copier()
        wait_for_progress()
        source.kill()
        source.start()
        wait_for_progress()
        copier.kill()
        copier = start_copier()
        wait_for_progress()
        crash_target()
        wait_for_progress()
        load.finish()
        admin.transactions.fence("load")  # aborts what a crash has left open
        position = ends(source.address)[0] // 2
        admin.groups.commit("billing", dict.fromkeys(PARTITIONS, position))
        wait_until(lambda: {one.state for one in admin.transactions.list_transactions()} == {"Empty"})
        copier.wait_until(lambda: ends(target_address) == ends(source.address), "the end", ignoring=errors.KafkaError)

        words = [OTTLA, "mirror", "promote", "-b", target_address, "--quiet-seconds", "0", "--json"]
        promoted = subprocess.run(words, capture_output=True, text=True, check=False)
        assert promoted.returncode == 0, promoted.stderr
        assert json.loads(promoted.stdout)["aborted_transactions"] == []
        assert copier.process.wait(60) == 0, copier.printed
        assert read(target_address, "read_uncommitted") == read(source.address, "read_uncommitted")
        records = read(target_address, "read_committed")
        assert records == read(source.address, "read_committed")
        assert set(load.committed) <= {record[3] for record in records}
        assert read(target_address, "read_committed", "billing") == [one for one in records if one[1] >= position]
        _check_new_producers(target_address, records)


def _check_new_producers(address, records):
    for settings in ({"enable.idempotence": True}, {"transactional.id": "load"}):
        producer = Producer({"bootstrap.servers": address, **settings})
        is_transactional = "transactional.id" in settings
        if is_transactional:
            producer.init_transactions(60)
            producer.begin_transaction()
        for key in PARTITIONS:
            producer.produce(key.topic, b"new", partition=key.partition)
        assert producer.flush(60) == 0
        if is_transactional:
            producer.commit_transaction(60)
    expected = sorted([record[3] for record in records] + [b"new"] * 2 * len(PARTITIONS))
    wait_until(lambda: sorted(record[3] for record in read(address, "read_committed")) == expected)
