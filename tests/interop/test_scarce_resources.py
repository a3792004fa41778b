"""A broker process outlives a full tmpfs and its limit of open files under librdkafka's transactions and groups."""

import errno
import re
import resource
import shutil
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

from ottla.client.admin import ConfigResource
from ottla.client.sync import Admin
from tests.server.metrics.harness import Samples
from tests.support.polling import wait_until
from tests.support.ports import find_free_port
from tests.support.process import KILL, OTTLA, TERM, command, launched, serving, started

PARTITIONS = range(3)
OPEN_FILES = 128
SETTINGS = (
    "group.initial.rebalance.delay.ms=0",
    "log.retention.check.interval.ms=300",
    "log.segment.delete.delay.ms=0",
    "log.cleaner.backoff.ms=300",
)
CLIENT = {"log_level": 0, "metadata.recovery.strategy": "none", "reconnect.backoff.max.ms": 500}


class Workload:
    """Commits and aborts transactions in turn, while a group reads them and commits its offsets."""

    def __init__(self, address):
        self._properties = CLIENT | {"bootstrap.servers": address}
        self.committed, self.received = [], []
        self.is_producing = self.is_consuming = True

    def producer(self, transactional_id):
        producer = Producer(self._properties | {"transactional.id": transactional_id})
        producer.init_transactions(60)
        return producer

    def produce(self):
        producer, number = self.producer("steady"), 0
        while self.is_producing:
            number += 1
            producer.begin_transaction()
            for partition in PARTITIONS:
                producer.produce("orders", bytes(3000), key=str(number), partition=partition)
            assert producer.flush(60) == 0
            if number % 3:
                producer.commit_transaction(60)
                self.committed += [(partition, number) for partition in PARTITIONS]
            else:
                producer.abort_transaction(60)
            time.sleep(0.05)

    def consume(self):
        settings = {"group.id": "readers", "auto.offset.reset": "earliest", "enable.auto.commit": False}
        with closing(Consumer(self._properties | settings)) as consumer:
            consumer.subscribe(["orders"])
            while self.is_consuming:
                message = consumer.poll(0.1)
                if message is not None and not message.error():
                    self.received.append((message.partition(), int(message.key())))
                    consumer.commit(message)
            with suppress(KafkaException):  # nothing is left to commit
                consumer.commit(asynchronous=False)
            return consumer.committed([TopicPartition("orders", number) for number in PARTITIONS], 60)

    def wait_for_progress(self):
        count = len(self.committed) + 4 * len(PARTITIONS)
        wait_until(lambda: len(self.received) >= count, "new transactions to be consumed")


def get(port, path):
    with closing(HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()


def ready(broker, seconds):
    arguments = [*OTTLA, "ready", "--timeout", str(seconds), "-b", broker.address]
    return subprocess.run(arguments, capture_output=True, text=True, check=False)


@contextmanager
def under_load(data, prefix=(), **options):
    """Yield a busy broker, its HTTP port and a function that aborts an open transaction. Then check the recovery."""
    port = find_free_port()
    arguments = [*prefix, *command(data, *SETTINGS), "--http", f"127.0.0.1:{port}"]
    with ThreadPoolExecutor() as threads, serving(arguments, **options) as broker, Admin(broker.address) as admin:
        admin.create_topic("orders", partitions=len(PARTITIONS), configs={"segment.ms": "500"})
        workload, aborts = Workload(broker.address), []
        producing, consuming = threads.submit(workload.produce), threads.submit(workload.consume)
        try:
            workload.wait_for_progress()
            doomed = workload.producer("doomed")
            doomed.begin_transaction()
            doomed.produce("orders", key="0", partition=0)
            assert doomed.flush(60) == 0
            assert get(port, "/readyz")[0] == 200
            yield broker, port, lambda: aborts.append(threads.submit(doomed.abort_transaction, 60))
            aborts[0].result()
            workload.wait_for_progress()
            workload.is_producing = False
            producing.result()
            wait_until(lambda: len(workload.received) >= len(workload.committed), "the remaining records")
        finally:
            workload.is_producing = workload.is_consuming = False
        assert all(one.offset > len(workload.committed) / len(PARTITIONS) for one in consuming.result())
        assert sorted(workload.received, key=lambda record: record[0]) == sorted(workload.committed)
        assert ready(broker, 30).returncode == 0
        broker.wait_until(lambda: "ottla_problems{" not in get(port, "/metrics")[1], "all problems to end")
        samples = Samples(get(port, "/metrics")[1])
        assert samples("ottla_offline_partitions") == samples("ottla_hanging_transactions") == [0]
        assert "Traceback" not in broker.printed


def fill(path):
    with path.open("ab", buffering=0) as file, pytest.raises(OSError, check=lambda error: error.errno == errno.ENOSPC):
        file.writelines(iter(lambda: bytes(1 << 16), None))


@pytest.fixture
def on_tmpfs(tmp_path):
    """The prefix of a command that sees a small tmpfs at `tmp_path`."""
    prefix = ["unshare", "-Urm", "sh", "-c", 'mount -t tmpfs -o size=64m ottla "$0" && exec "$@"', str(tmp_path)]
    if not shutil.which("unshare") or subprocess.run([*prefix, "true"], check=False).returncode:
        pytest.skip("mounting a tmpfs needs user namespaces")
    return prefix


def test_a_broker_restarts_on_a_full_disk_and_retention_frees_it(tmp_path, on_tmpfs):
    with launched([*on_tmpfs, "sh", "-c", "echo mounted; exec sleep 300"]) as mount:
        mount.wait_for_output("mounted")
        volume = Path(f"/proc/{mount.process.pid}/root{tmp_path}")
        # Without a journal, whose removal at startup would free space.
        with started(volume / "data", "ottla.journal.bytes=0") as broker, Admin(broker.address) as admin:
            admin.create_topic("ballast", partitions=40)
            producer = Producer(CLIENT | {"bootstrap.servers": broker.address, "batch.size": 1})
            for number in range(120):
                producer.produce("ballast", bytes(50_000), partition=number % 40)
            assert producer.flush(60) == 0
        for signal in (KILL, TERM):
            fill(volume / "filler")
            with started(volume / "data") as broker:
                assert "40 logs" in broker.printed
                broker.stop(signal)
        fill(volume / "filler")
        with started(volume / "data", *SETTINGS) as broker, Admin(broker.address) as admin:
            assert not any(admin.alter_configs({ConfigResource.topic("ballast"): {"retention.ms": "1"}}).values())
            broker.wait_until(lambda: shutil.disk_usage(volume).free > 5_000_000, "retention")
            assert ready(broker, 30).returncode == 0


REMEDIES = {
    "delete": "topics delete ballast",
    "retention": "topics alter ballast -c retention.ms=1 --force",
    "trim": "topics trim ballast --before end",
    "cap": "configs set broker default ottla.log.max.total.bytes=4000000 ottla.size.cap.policy=delete",
}


@pytest.mark.soak
@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
@pytest.mark.parametrize("remedy", ["remove_other_files", *REMEDIES])
def test_each_documented_remedy_frees_a_full_disk(tmp_path, on_tmpfs, remedy, restarts):
    def write(broker, topic, count):
        producer = Producer(CLIENT | {"bootstrap.servers": broker.address})
        outcomes = []
        for _ in range(count):
            producer.produce(topic, bytes(500_000), on_delivery=lambda error, _: outcomes.append(error))
        assert (producer.flush(60), outcomes) == (0, [None] * count)

    settings = (*SETTINGS, "log.initial.task.delay.ms=0", "ottla.journal.bytes=0")
    with launched([*on_tmpfs, "sh", "-c", "echo mounted; exec sleep 300"]) as mount, ExitStack() as brokers:
        mount.wait_for_output("mounted")
        volume = Path(f"/proc/{mount.process.pid}/root{tmp_path}")
        broker = brokers.enter_context(started(volume / "data", *settings))
        with Admin(broker.address) as admin:
            admin.create_topic("ballast", configs={"segment.bytes": "2000000"} if remedy == "trim" else {})
        write(broker, "orders", 1)
        write(broker, "ballast", 20)
        fill(volume / "filler")
        if restarts:
            broker.kill()
            broker = brokers.enter_context(started(volume / "data", *settings))
            fill(volume / "more")
        if remedy in REMEDIES:
            subprocess.run([*OTTLA, *REMEDIES[remedy].split(), "-b", broker.address], check=True)
        else:
            (volume / "filler").unlink()
        broker.wait_until(lambda: shutil.disk_usage(volume).free > 5_000_000, "free space")
        write(broker, "orders", 1)
        assert ready(broker, 30).returncode == 0


def test_a_full_disk_is_reported_and_retention_ends_it(tmp_path, on_tmpfs):
    with under_load(tmp_path / "data", on_tmpfs) as (broker, port, abort), Admin(broker.address) as admin:
        producer = Producer(CLIENT | {"bootstrap.servers": broker.address})
        for _ in range(40):
            producer.produce("ballast", bytes(500_000))
        assert producer.flush(60) == 0
        fill(Path(f"/proc/{broker.process.pid}/root{tmp_path}/filler"))
        producer.produce("ballast", bytes(500_000))
        abort()
        # Whichever write of a transaction fails first keeps it from the next.
        broker.wait_until(lambda: re.search("orders-|__transaction_state-", get(port, "/readyz")[1]), "the outage")
        assert Samples(get(port, "/metrics")[1])("ottla_offline_partitions") > [0]
        probe = ready(broker, 3)
        assert (probe.returncode, "No space left on device" in probe.stderr) == (1, True)
        assert not any(admin.alter_configs({ConfigResource.topic("ballast"): {"retention.ms": "1"}}).values())
        assert producer.flush(60) == 0


def test_running_out_of_descriptors_is_reported_and_ends_with_its_cause(tmp_path):
    def limit():
        resource.setrlimit(resource.RLIMIT_NOFILE, (OPEN_FILES, OPEN_FILES))

    with under_load(tmp_path, preexec_fn=limit) as (broker, port, abort), ExitStack() as connections:
        host, _, kafka_port = broker.address.partition(":")

        def exhaust_until(text):
            for _ in range(8):  # the broker gives up idle files when it runs out
                connections.enter_context(socket.create_connection((host, int(kafka_port))))
            return text in get(port, "/readyz")[1]

        broker.wait_until(lambda: exhaust_until("file descriptors are in use"), "the limit")
        # Connections leave some descriptors for files, so only a lower limit takes those away.
        resource.prlimit(broker.process.pid, resource.RLIMIT_NOFILE, (3, OPEN_FILES))
        abort()
        broker.wait_until(lambda: "Too many open files" in get(port, "/readyz")[1], "a storage outage")
        assert Samples(get(port, "/metrics")[1])("ottla_ready") == [0]
        resource.prlimit(broker.process.pid, resource.RLIMIT_NOFILE, (OPEN_FILES, OPEN_FILES))
