"""Transactions on data directories written by Kafka and by earlier releases."""

import asyncio
import tarfile
from pathlib import Path

import pytest

from ottla.common.protocol.primitives import DecodeError
from ottla.model import TRANSACTION_TOPIC
from ottla.server.broker.transactions.state import decode_transaction, encode_transaction
from ottla.testing.clock import ManualClock
from tests.server.broker.kafka_directories import DIRECTORIES, expectation
from tests.support.transactions import KIP_890, PROTOCOLS, WireProducer, committed, find_coordinators
from tests.support.wire import open_broker

RELEASED = Path(__file__).parents[3] / "released/0.1.0/data.tar.gz"


def unpack(archive, folder):
    with tarfile.open(archive) as opened:
        opened.extractall(folder, filter="data")
    return sorted(str(path.parent) for path in folder.rglob("meta.properties"))


@pytest.fixture(scope="module")
def kafka_records():
    partitions = expectation("transactions")["topics"][TRANSACTION_TOPIC]["partitions"].values()
    return [(bytes.fromhex(one["k"]), bytes.fromhex(one["v"])) for log in partitions for one in log["records"]]


def test_kafkas_records_are_written_back_unchanged(kafka_records):
    assert len(kafka_records) > 100
    for key, value in kafka_records:
        transactional_id, transaction = decode_transaction(key, value)
        written = encode_transaction(transactional_id, transaction, feature_level=2)
        if len(transaction.partitions) <= 1:
            assert written == (key, value)
        else:  # Kafka lists partitions in hash order
            assert sorted(written.value) == sorted(value)


def test_an_unknown_value_version_fails_the_load_and_an_unknown_record_type_does_not(kafka_records):
    key, value = kafka_records[0]
    assert decode_transaction(b"\0\x09" + key[2:], value) is None
    with pytest.raises(DecodeError, match="version 9"):
        decode_transaction(key, b"\0\x09" + value[2:])


@pytest.mark.slow
def test_kafkas_transactions_are_described_alike_and_can_be_ended(tmp_path):
    recorded = expectation("transactions")
    (directory,) = unpack(DIRECTORIES / "transactions.tar.gz", tmp_path)

    async def run():
        async with open_broker({"log.dirs": directory}, clock=ManualClock(wall_ms=recorded["as_of_ms"])) as broker:
            for expected in recorded["transactions"]:
                producer = WireProducer(broker, KIP_890, expected["transactional_id"])
                found = await producer.describe()
                producer.producer_id, producer.epoch = found.producer_id, found.producer_epoch
                assert producer.identity == (expected["producer_id"], expected["producer_epoch"])
                assert found.transaction_state == expected["state"]
                assert [f"{one.topic}-{n}" for one in found.topics for n in one.partitions] == expected["partitions"]
                if expected["state"] == "Ongoing":
                    await producer.end(True)
            fetched = await broker.fetch("pay", 0)
            assert fetched.last_stable_offset == fetched.high_watermark
            assert broker.running.broker.groups.committed_offsets("app-open")["in"][1].offset == 9

    asyncio.run(run())


def test_directories_of_the_first_release_gain_transactions(tmp_path):
    async def run(directory):
        async with open_broker({"log.dirs": directory}) as broker:
            await broker.create("t")
            await find_coordinators(broker)
            for protocol in PROTOCOLS:
                producer = await WireProducer(broker, protocol).init()
                await producer.write(protocol.encode())
                await producer.end(True)
            return await committed(broker), broker.running.broker.metadata.features["transaction.version"]

    assert asyncio.run(run(unpack(RELEASED, tmp_path)[0])) == ([b"kip-98", b"kip-890"], 2)
