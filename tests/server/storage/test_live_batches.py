"""A load skips obsolete batches, and still gives the state of the whole log."""

from random import Random

import pytest

from ottla.common.config.log_config import LogConfig
from ottla.common.records.compression import Codec
from ottla.errors import KafkaStorageError
from ottla.model import ProducerIdentity, TopicPartition, TxnMarker
from ottla.server.broker.groups.shard import NewestRecords
from ottla.server.storage import state_store
from ottla.server.storage.state_store import LocalStateStore
from ottla.server.storage_interface import Shard, StateRecord
from ottla.testing.clock import START_WALL_MS, ManualClock
from tests.server.storage.harness import TOPIC_ID, start_manager

SHARD = Shard("__consumer_offsets", 3)
PARTITION = TopicPartition(*SHARD)
CONFIG = LogConfig(cleanup_policy=("compact",), internal_segment_bytes=2000)
OFFSET_KEYS = [b"\0\1\0\1" + group + b"%d" % number for group in (b"g", b"h") for number in range(3)]
GROUP_KEYS = [b"\0\2\0\1g", b"\0\2\0\1h"]


@pytest.fixture(autouse=True)
def small_reads(monkeypatch):
    monkeypatch.setattr(state_store, "LOAD_BYTES", 100)


def open_store(directory, codec=Codec.NONE):
    logs = start_manager(directory)
    logs.create(PARTITION, TOPIC_ID, CONFIG)
    return logs, LocalStateStore(logs, ManualClock(START_WALL_MS), codec)


def replay(store):
    newest, batches = NewestRecords(), [one for one in store.load(SHARD) if one.records or one.is_commit is not None]
    for batch in batches:
        newest.take(batch)
    return (newest.committed, newest.pending, set(newest.committing_groups)), len(batches)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_skipping_obsolete_batches_does_not_change_the_state(tmp_path, monkeypatch, seed):
    random = Random(seed)
    _, store = open_store(tmp_path, Codec.GZIP if seed % 4 == 0 else Codec.NONE)
    for step in range(1, 201):
        producer, choice = ProducerIdentity(random.randrange(3), 0), random.random()
        records = [StateRecord(key, b"%d" % step) for key in random.sample(OFFSET_KEYS, random.randint(1, 2))]
        if choice < 0.3:
            store.append(SHARD, records, 0)
        elif choice < 0.45:
            store.append(SHARD, [StateRecord(random.choice(OFFSET_KEYS + GROUP_KEYS), None)], 0)
        elif choice < 0.75:
            store.append_transactional(SHARD, records, 0, producer)
        else:
            store.append_marker(SHARD, TxnMarker(producer, random.random() < 0.6, 0, 0), 0)
        if step % 20 == 0:
            state, decoded = replay(store)
            with monkeypatch.context() as patch:
                patch.setattr(state_store, "LOAD_BYTES", 1 << 20)  # a smaller log is decoded whole
                assert replay(store) == (state, step)
    assert decoded < 50


def test_corruption_in_an_obsolete_batch_fails_the_load(tmp_path):
    _, store = open_store(tmp_path)
    for value in (b"first", b"second", b"third"):
        store.append(SHARD, [StateRecord(b"key", value)], 0)
    assert replay(store)[1] == 1
    path = tmp_path / str(PARTITION) / f"{0:020d}.log"
    path.write_bytes(path.read_bytes().replace(b"second", b"secund"))
    with pytest.raises(KafkaStorageError, match="offset 1 fails its checksum"):
        replay(store)


def test_records_without_a_key_do_not_hide_each_other(tmp_path):
    _, store = open_store(tmp_path)
    records = [StateRecord(None, b"first"), StateRecord(None, b"second"), StateRecord(b"key", b"third")]
    for record in records:
        store.append(SHARD, [record], 0)
    assert [record for batch in store.load(SHARD) for record in batch.records] == records


def test_a_later_value_does_not_hide_a_tombstone_in_a_transaction(tmp_path):
    _, store = open_store(tmp_path)
    producer = ProducerIdentity(1, 0)
    tombstone, value = StateRecord(b"key", None), StateRecord(b"key", b"value")
    store.append_transactional(SHARD, [tombstone], 0, producer)
    store.append_marker(SHARD, TxnMarker(producer, True, 0, 0), 0)
    store.append(SHARD, [value], 0)
    assert [record for batch in store.load(SHARD) for record in batch.records] == [tombstone, value]
