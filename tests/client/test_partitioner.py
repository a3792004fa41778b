"""Keys go where Kafka puts them; keyless records stick and move on as since Kafka 3.3."""

import gzip
from collections import Counter
from pathlib import Path
from random import Random

import pytest

from ottla.client import ProducerSettings
from ottla.client.partitioner import Partitioner, StickyChoice, choose_partition, partition_for_key
from ottla.common.records.batch import RecordBatch
from tests.client.scripted import TOPIC, ScriptedCluster
from tests.client.scripted_producer import a_producer

GOLDEN = Path(__file__).parent.parent / "golden" / "records" / "murmur2.tsv.gz"


def test_a_key_decides_the_partition_that_kafka_chooses() -> None:
    lines = gzip.decompress(GOLDEN.read_bytes()).decode().splitlines()
    counts = [int(name.removeprefix("p")) for name in lines[0].split("\t")[3:]]
    for line in lines[1:]:
        key, *numbers = line.split("\t")
        chosen = [partition_for_key(bytes.fromhex(key), count) for count in counts]
        assert chosen == [int(number) for number in numbers[2:]], key


def test_the_draw_favours_partitions_with_short_queues() -> None:
    """Weights are the longest queue plus one minus the own queue: 4, 3 and 1 here."""
    random = Random(7)
    drawn = Counter(choose_partition([10, 11, 12], [0, 1, 3], random.random) for _ in range(8000))

    assert [round(drawn[partition] / 1000) for partition in (10, 11, 12)] == [4, 3, 1]


def test_every_partition_can_be_drawn_when_none_waits() -> None:
    assert choose_partition([0, 1], [0, 0], lambda: 0.0) == 0
    assert choose_partition([0, 1], [0, 0], lambda: 0.999999) == 1


def test_a_partition_is_kept_until_it_had_its_share() -> None:
    sticky = StickyChoice(100, lambda: 0.0)
    assert sticky.draw([3, 4], [0, 0]) == 3

    assert not sticky.count(99, batch_is_full=True)
    assert sticky.count(1, batch_is_full=True)


def test_a_batch_that_is_not_full_is_kept_to_twice_the_share() -> None:
    sticky = StickyChoice(100, lambda: 0.0)
    sticky.draw([0], [0])

    assert not sticky.count(199, batch_is_full=False)
    assert sticky.count(1, batch_is_full=False)


@pytest.mark.parametrize(
    ("name", "spread"),
    [
        ("murmur2_random", [None]),
        ("murmur2", []),
        ("consistent_random", [None, b""]),
        ("consistent", []),
        ("fnv1a_random", [None]),
        ("fnv1a", []),
        ("random", [None, b"", b"key"]),
    ],
)
def test_each_partitioner_spreads_only_the_keys_that_librdkafka_spreads(name, spread):
    cluster, keys = ScriptedCluster(partitions=7), [None, b"", b"key"]

    async def work():
        async with a_producer(partitioner=name, batch_size=1) as producer:
            for key in keys * 20:
                await producer.enqueue(TOPIC, b"value", key=key)

    cluster.run(work)
    stored = [{record.key for batch in log.batches for record in RecordBatch(batch).decode()} for log in cluster.logs]
    assert set().union(*stored) == set(keys)
    assert [key for key in keys if sum(key in partition for partition in stored) > 1] == spread


def test_an_unknown_partitioner_is_refused():
    with pytest.raises(ValueError, match="expected one of murmur2_random"):
        ProducerSettings(partitioner="crc32")


def test_a_custom_partitioner_may_inherit_from_the_protocol() -> None:
    """The compiled build refuses this for a native class."""

    class Last(Partitioner):
        def __call__(self, topic, key, value, partition_count):
            return partition_count - 1

    assert Last()("t", None, None, 3) == 2
