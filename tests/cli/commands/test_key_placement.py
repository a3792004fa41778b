"""`produce` stops before a record for a compacted topic that would miss the partition of its key."""

import zlib

import pytest

from ottla.client import sync
from ottla.common.records.hashing import partition_for_key
from ottla.toolkit.loading import key_placement
from tests.cli.harness import Ottla

KEYS = [f"user{number}".encode() for number in range(30)]
MOVED = next(key for key in KEYS if zlib.crc32(key) % 6 != partition_for_key(key, 6) != partition_for_key(key, 2))


@pytest.fixture
def produce(ottla_broker, capsys, monkeypatch, tmp_path):
    """Return a function that sends one value, or by default a tombstone, for each key."""
    ottla = Ottla(capsys, monkeypatch)

    def produce(keys, *words, value=b""):
        (file := tmp_path / "in").write_bytes(b"".join(key + b":" + value + b"\n" for key in keys))
        options = ("--key-separator", ":", "--null", "", "-q", "-b", ottla_broker.address)
        return ottla("produce", "t", str(file), *options, *words)

    return produce


def fill(broker, place, policy="compact"):
    broker.create_topic("t", partitions=6, configs={"cleanup.policy": policy})
    with sync.Producer(broker.address) as producer:
        for key in KEYS:
            producer.enqueue("t", b"active", key=key, partition=place(key))


def by_crc(key):
    return zlib.crc32(key) % 6


def before_growing(key):
    return partition_for_key(key, 2)


@pytest.mark.parametrize("value", [b"", b"new"])
def test_keys_of_another_partitioner_stop_the_command_and_its_advice_reaches_them(produce, ottla_broker, value):
    fill(ottla_broker, by_crc)
    stopped = produce(KEYS, value=value)
    assert (stopped.code, "-X partitioner=consistent_random" in stopped.err) == (1, True)
    assert len(ottla_broker.records("t")) == len(KEYS)
    assert produce(KEYS, "-X", "partitioner=consistent_random", value=value) == (0, "", "")
    latest = {(one.partition, one.key): one.value for one in ottla_broker.records("t")}
    assert list(latest.values()) == [value or None] * len(KEYS)


@pytest.mark.parametrize("words", ["-p 0", "-X partitioner=murmur2_random"])
def test_an_explicit_choice_is_obeyed_without_reading_the_topic(produce, ottla_broker, words):
    fill(ottla_broker, by_crc)
    assert (produce(KEYS, *words.split()), ottla_broker.requests("Fetch")) == ((0, "", ""), [])


def test_a_key_that_is_new_or_already_deleted_passes(produce, ottla_broker):
    fill(ottla_broker, by_crc)
    assert produce([MOVED], "-p", str(by_crc(MOVED))).code == 0
    assert produce([MOVED, b"new"], value=b"v") == (0, "", "")


def test_in_a_grown_topic_only_a_tombstone_stops(produce, ottla_broker):
    fill(ottla_broker, before_growing)
    assert produce(KEYS, value=b"new") == (0, "", "")
    stopped = produce([MOVED])
    assert (stopped.code, f"is in partition {before_growing(MOVED)}" in stopped.err) == (1, True)


def test_a_topic_that_is_not_compacted_is_not_read(produce, ottla_broker):
    fill(ottla_broker, by_crc, "delete")
    assert (produce(KEYS), ottla_broker.requests("Fetch")) == ((0, "", ""), [])


def test_any_key_may_be_misplaced_in_a_topic_that_is_too_large_to_search(produce, ottla_broker, monkeypatch):
    monkeypatch.setattr(key_placement, "MAX_KEYS", 1)
    fill(ottla_broker, by_crc)
    assert "may be in another partition" in produce([b"new"]).err
