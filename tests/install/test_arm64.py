"""A short journey on ARM64 in QEMU. librdkafka runs natively, so checksums and codecs must agree with it."""

import subprocess

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from tests.install.shell import environment
from tests.support.pages import ROOT
from tests.support.process import READY, command, launched

pytestmark = pytest.mark.soak

CODECS = ("gzip", "snappy", "lz4", "zstd")
VALUE = " ".join(f"record {number}" for number in range(10_000))
"""Longer than one block of snappy or LZ4, and than what is compacted without a child process."""
SETTINGS = ("log.cleaner.backoff.ms=500", "offsets.topic.num.partitions=1", "transaction.state.log.num.partitions=1")
SECONDS = 300
VARIABLES = environment() | {"PYTHONPATH": str(ROOT / "src")}
PYTHON = ROOT / ".venv-arm64/bin/python"
"""`make test-arm64` creates it."""


def wait_for_address(broker):
    broker.wait_until(lambda: READY in broker.printed, seconds=SECONDS)
    return broker.wait_until_ready()


def read(address, topic):
    """Return the committed values, as librdkafka sees them."""
    settings = {"bootstrap.servers": address, "group.id": "g", "enable.partition.eof": True, "check.crcs": True}
    consumer = Consumer(settings | {"enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, 0, 0)])
    values = []
    while not (message := consumer.poll(SECONDS)).error():
        values.append(message.value().decode())
    consumer.close()
    assert message.error().name() == "_PARTITION_EOF"
    return values


def send(address, topic, value, key=None, codec="none"):
    producer = Producer({"bootstrap.servers": address, "compression.type": codec})
    producer.produce(topic, value, key)
    assert producer.flush(SECONDS) == 0


def test_codecs_a_transaction_and_compaction_survive_a_kill(tmp_path):
    def ottla(*words, text=None):
        line = [PYTHON, "-m", "ottla", *words, "-b", address, "-X", f"default.api.timeout.ms={SECONDS * 1000}"]
        return subprocess.run(line, input=text, env=VARIABLES, stdout=subprocess.PIPE, text=True, check=True).stdout

    assert subprocess.check_output([PYTHON, "-c", "import os; print(os.uname().machine)"], text=True) == "aarch64\n"
    topics = [f"--topic={codec}:1:1:compression.type={codec}" for codec in CODECS]
    topics += ["--topic=orders", "--topic=prices:1:1:compact:segment.ms=1:min.cleanable.dirty.ratio=0"]
    serve = [*command(tmp_path / "data", *SETTINGS, program=(PYTHON, "-m", "ottla")), *topics]
    with launched(serve, env=VARIABLES) as broker:
        address = wait_for_address(broker)
        for topic, sent in zip(CODECS, reversed(CODECS), strict=True):
            send(address, topic, VALUE, codec=sent)  # the broker decompresses it, and compresses it with another codec
        ottla("produce", "zstd", text="from ARM\n")

        producer = Producer({"bootstrap.servers": address, "transactional.id": "t"})
        producer.init_transactions(SECONDS)
        for value, end in (("aborted", producer.abort_transaction), ("committed", producer.commit_transaction)):
            producer.begin_transaction()
            producer.produce("orders", value)
            assert producer.flush(SECONDS) == 0
            end(SECONDS)
        del producer

        for key, value in (("a", VALUE), ("a", "new"), ("b", "last")):
            send(address, "prices", value, key)
        broker.wait_until(lambda: read(address, "prices") == ["new", "last"], "compaction", seconds=SECONDS)
        assert "child process" not in broker.printed
        broker.kill()

    with launched(serve, env=VARIABLES) as broker:
        address = wait_for_address(broker)
        assert [read(address, codec) for codec in CODECS] == [[VALUE], [VALUE], [VALUE], [VALUE, "from ARM"]]
        assert ottla("consume", "zstd", "--until", "end").splitlines() == [VALUE, "from ARM"]
        assert read(address, "orders") == ["committed"]
        assert read(address, "prices") == ["new", "last"]
        assert broker.stop(seconds=SECONDS) == 0
