"""Real clients and probes, on a real file system whose device stops responding or is unmounted."""

import os
import shutil
import subprocess
import time
from contextlib import ExitStack, contextmanager
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition

from tests.support.polling import wait_until
from tests.support.process import OTTLA, command, serving

pytestmark = [
    pytest.mark.soak,
    pytest.mark.skipif(
        not os.access("/dev/loop-control", os.W_OK) or not shutil.which("fsfreeze"),
        reason="needs root, loop devices and fsfreeze",
    ),
]

NOTICED_SECONDS = 70
"""The limit of 30 s, and as much again for a busy machine."""


def run(*arguments):
    subprocess.run(list(map(str, arguments)), check=True, capture_output=True)


class Device:
    """A file system in an image, which is itself on a file system that can be frozen."""

    def __init__(self, home, cleanup):
        self._backing, self.path = home / "backing", home / "volume"
        for image, path, size in (
            (home / "image", self._backing, "400M"),
            (self._backing / "image", self.path, "300M"),
        ):
            path.mkdir()
            run("truncate", "--size", size, image)
            cleanup.callback(image.unlink)
            run("mkfs.ext4", "-qF", "-E", "lazy_itable_init=0,lazy_journal_init=0", image)
            run("mount", "-o", "loop", image, path)
            cleanup.callback(lambda path=path: path.is_mount() and run("umount", "--lazy", path))

    def hanging(self):
        """As with a network volume, writes reach the page cache, but nothing reaches the device."""
        return _frozen(self._backing)

    def frozen(self):
        """As for a snapshot, even a write to the page cache blocks."""
        return _frozen(self.path)


@contextmanager
def _frozen(path):
    assert path.is_mount()
    run("fsfreeze", "--freeze", path)
    try:
        yield
    finally:
        run("fsfreeze", "--unfreeze", path)


@pytest.fixture
def device(tmp_path):
    with ExitStack() as cleanup:
        yield Device(tmp_path, cleanup)


class Deployment:
    """A broker with a topic, its probes, and a producer that remembers what was acknowledged."""

    def __init__(self, broker):
        self.broker = broker
        self.acknowledged = set()
        self.producers = []
        self.connect()
        self._url = broker.wait_for_output(r"ottla metrics on (\S+)/metrics")[1]
        self._sent = 0

    def connect(self):
        """Continue with a new producer."""
        self.producer = Producer({"bootstrap.servers": self.broker.address, "enable.idempotence": True, "log_level": 0})
        self.producers.append(self.producer)

    def send(self, partition):
        self._sent += 1
        value = (partition, str(self._sent).encode())
        self.producer.produce(
            "t", value[1], partition=partition, on_delivery=lambda error, _: error or self.acknowledged.add(value)
        )
        return value

    def is_acknowledged(self, value, seconds):
        deadline = time.monotonic() + seconds
        while value not in self.acknowledged and time.monotonic() < deadline:
            self.producer.poll(0.05)
        return value in self.acknowledged

    def get(self, path):
        try:
            with urlopen(self._url + path, timeout=60) as response:
                return response.status, response.read().decode()
        except HTTPError as error:
            with error:
                return error.code, error.read().decode()

    def ready(self):
        return subprocess.run([*OTTLA, "ready", "-b", self.broker.address], capture_output=True, text=True, check=False)

    def check_recovered(self, partitions):
        assert not any(producer.flush(120) for producer in self.producers)
        assert len(self.acknowledged) == self._sent
        wait_until(lambda: self.get("/readyz")[0] == 200)
        assert self.ready().returncode == 0
        self.broker.wait_for_output(r"resolved: .* has not finished")
        consumer = Consumer({"bootstrap.servers": self.broker.address, "group.id": "g", "enable.auto.commit": False})
        consumer.assign([TopicPartition("t", one, OFFSET_BEGINNING) for one in range(partitions)])
        found = [(one.partition(), one.value()) for one in consumer.consume(self._sent, 60)]
        consumer.close()
        assert sorted(found) == sorted(self.acknowledged)
        assert self.broker.stop() == 0


@contextmanager
def deployed(directories, partitions):
    options = ["--topic", f"t:{partitions}", "--http", "127.0.0.1:0", "--console", "off"]
    with serving([*command(",".join(map(str, directories))), *options]) as broker:
        deployment = Deployment(broker)
        for partition in range(partitions):
            assert deployment.is_acknowledged(deployment.send(partition), 60)
        assert deployment.ready().returncode == 0
        yield deployment


def test_a_hung_fsync_is_an_outage_while_another_directory_takes_writes(device, tmp_path):
    data = device.path / "data"
    with deployed([tmp_path / "healthy", data], partitions=2) as deployment:
        (hung,) = (int(one.name[-1]) for one in data.glob("t-*"))
        run("sync", "--file-system", data)  # a commit of ext4's journal would block the append itself
        with device.hanging():
            waiting = deployment.send(hung)
            assert not deployment.is_acknowledged(waiting, 5)
            wait_until(lambda: deployment.get("/readyz")[0] == 503, seconds=NOTICED_SECONDS)
            message = f"an fsync in {data} has not finished in 30 s"
            assert message in deployment.get("/readyz")[1]
            assert 'ottla_problems{kind="hang",severity="outage"} 1' in deployment.get("/metrics")[1]
            ready = deployment.ready()
            assert (ready.returncode, message in ready.stdout + ready.stderr) == (1, True)
            assert message in deployment.broker.output
            deployment.connect()  # the responses on one connection are in order
            assert deployment.is_acknowledged(deployment.send(1 - hung), 20)
        deployment.check_recovered(partitions=2)


@pytest.mark.parametrize("fault", [Device.hanging, Device.frozen])
def test_a_disk_that_hangs_under_load_fails_the_probes_and_is_logged(device, fault):
    with deployed([device.path / "data"], partitions=16) as deployment:

        def work(seconds):
            for _ in range(seconds * 20):
                for partition in range(16):
                    deployment.send(partition)
                deployment.producer.poll(0)
                time.sleep(0.05)

        work(3)
        with fault(device):
            work(3)
            wait_until(lambda: "has not finished in 30 s" in deployment.broker.output, seconds=NOTICED_SECONDS)
            assert deployment.get("/readyz")[0] == 503
            assert deployment.ready().returncode != 0
        deployment.check_recovered(partitions=16)


def test_an_unmounted_volume_ends_the_broker_and_nothing_is_written_below_it(device):
    with deployed([device.path / "data"], partitions=1) as deployment:
        run("umount", "--lazy", device.path)
        assert deployment.broker.process.wait(20) == 1
        assert "is lost: it was removed, renamed, replaced or unmounted" in deployment.broker.output
        assert not list(device.path.iterdir())
