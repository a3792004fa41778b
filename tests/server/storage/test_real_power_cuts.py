"""Power cuts on a real file system. The backing file of a loop device has only what has reached that device."""

import os
import random
import shutil
import signal
import subprocess
from collections import defaultdict
from contextlib import contextmanager
from pathlib import Path

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.support.polling import wait_until
from tests.support.process import started

pytestmark = [
    pytest.mark.soak,
    pytest.mark.skipif(
        not os.access("/dev/loop-control", os.W_OK) or not shutil.which("mkfs.ext4"),
        reason="needs root, loop devices and mkfs.ext4",
    ),
]

IMAGE_BYTES = 256 << 20
PARTITIONS = 8
CUTS = 4
SETTINGS = ("ottla.journal.bytes=1048576", "log.flush.offset.checkpoint.interval.ms=3600000")


def run(*arguments):
    return subprocess.run(list(map(str, arguments)), stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


class Volume:
    """An ext4 file system in an image, which each power cut replaces with a copy."""

    def __init__(self, directory):
        self.data = directory / "mount" / "data"
        self._image = directory / "image"
        self._copy = directory / "copy"
        self._device = None
        self.data.parent.mkdir()
        run("truncate", "--size", IMAGE_BYTES, self._image)
        run("mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", self._image)

    @contextmanager
    def mounted(self):
        self._device = Path(run("losetup", "--find", "--show", self._image))
        try:
            run("mount", self._device, self.data.parent)
            try:
                yield
            finally:
                run("umount", self.data.parent)
        finally:
            run("losetup", "--detach", self._device)
        if self._copy.exists():
            self._copy.replace(self._image)

    def cut_power(self, broker):
        """Keep what the device has now for the next mount, and kill the broker."""
        broker.process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, broker.process.pid, os.WSTOPPED)
        wait_until(self._copy_while_idle, "an idle device")
        broker.kill()

    def _copy_while_idle(self):
        statistics = Path("/sys/block", self._device.name, "stat")
        before = statistics.read_text().split()[4:9]  # the writes, and the requests in flight
        run("cp", "--sparse=always", self._image, self._copy)
        return before[-1] == "0" and before == statistics.read_text().split()[4:9]


def change_topics(broker, *, create, delete=None):
    admin = AdminClient({"bootstrap.servers": broker.address, "log_level": 0})
    admin.create_topics([NewTopic(create, PARTITIONS, 1, config={"segment.bytes": str(1 << 20)})])[create].result(30)
    if delete is not None:
        admin.delete_topics([delete])[delete].result(30)


def topics_of(broker):
    return set(AdminClient({"bootstrap.servers": broker.address, "log_level": 0}).list_topics(timeout=30).topics)


def produce_until_the_cut(volume, broker, acknowledged, rng):
    """Mostly small records, which the journal commits. The last ones are still in flight at the cut."""
    producer = Producer({"bootstrap.servers": broker.address, "linger.ms": 0, "log_level": 0})

    def note(error, message):
        if error is None:
            acknowledged[message.partition()][message.offset()] = message.value()

    for rounds_left in reversed(range(rng.randint(50, 300))):
        for number in range(PARTITIONS):
            value = rng.randbytes(rng.choices((30, 3_000, 100_000), (50, 10, 1))[0])
            producer.produce("records", value, partition=number, on_delivery=note)
        if rounds_left:
            assert producer.flush(30) == 0
    producer.poll(30)
    volume.cut_power(broker)
    producer.purge()
    producer.flush(30)


def count_lost(broker, acknowledged):
    consumer = Consumer({"bootstrap.servers": broker.address, "group.id": "unused", "enable.auto.commit": False})
    try:
        partitions = [TopicPartition("records", number, OFFSET_BEGINNING) for number in range(PARTITIONS)]
        count = sum(consumer.get_watermark_offsets(partition, 30)[1] for partition in partitions)
        consumer.assign(partitions)
        found = {(one.partition(), one.offset()): one.value() for one in (consumer.consume(count, 30) if count else ())}
    finally:
        consumer.close()
    records = ((number, *record) for number, values in acknowledged.items() for record in values.items())
    return sum(found.get((number, offset)) != value for number, offset, value in records)


def test_no_acknowledged_record_is_lost(tmp_path):
    volume, acknowledged, replays = Volume(tmp_path), defaultdict(dict), 0
    with volume.mounted(), started(volume.data, *SETTINGS) as broker:
        change_topics(broker, create="records")
        produce_until_the_cut(volume, broker, acknowledged, random.Random(0))
    for cut in range(1, CUTS + 1):
        with volume.mounted(), started(volume.data, *SETTINGS) as broker:
            replays += "bytes that segments lack" in broker.printed
            assert count_lost(broker, acknowledged) == 0
            if cut < CUTS:
                produce_until_the_cut(volume, broker, acknowledged, random.Random(cut))
    assert replays, "no cut has left records only in the journal"


def test_the_os_policy_loses_records_but_no_change_of_topics(tmp_path):
    """The loss also shows that the cuts take what was not synced."""
    volume, acknowledged = Volume(tmp_path), defaultdict(dict)
    with volume.mounted(), started(volume.data, "ottla.flush.policy=os") as broker:
        change_topics(broker, create="deleted")
        change_topics(broker, create="records", delete="deleted")
        produce_until_the_cut(volume, broker, acknowledged, random.Random(0))
    with volume.mounted(), started(volume.data, "ottla.flush.policy=os") as broker:
        assert topics_of(broker) == {"records"}
        assert count_lost(broker, acknowledged) > 0
