"""The coordinator and verification under faults that a recorded conversation cannot show."""

import asyncio
from copy import copy

import pytest

from ottla import errors
from ottla.common.protocol.internal.framing import encode_coordinator_key, encode_versioned
from ottla.common.protocol.internal.transaction_records import TransactionLogKey, TransactionLogValue
from ottla.common.protocol.messages.produce import ProduceResponse
from ottla.common.protocol.messages.update_features import FeatureUpdateKey, UpdateFeaturesRequest
from ottla.common.protocol.messages.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
)
from ottla.model import OFFSETS_TOPIC, TRANSACTION_TOPIC
from ottla.server.broker.transactions.participant import Participant
from ottla.server.broker.transactions.state import LAST_EPOCH
from ottla.server.storage_interface import StateRecord
from tests.server.broker.transactions.harness import Connection, deliver, on_simulated_broker
from tests.support.batches import batch
from tests.support.transactions import KIP_98, KIP_890, PROTOCOLS, CommittedReader, committed, retrying
from tests.support.wire import produce_request

both_protocols = pytest.mark.parametrize("protocol", PROTOCOLS)


def drop(call, reply, may_be_late):
    pass


async def exhausted_producer(broker, protocol, **named):
    producer = await broker.producer(protocol, **named)
    transactions = broker.server.broker.transactions.shards.for_key("x").transactions
    transactions["x"] = transactions["x"]._replace(producer_epoch=LAST_EPOCH)
    producer.epoch = LAST_EPOCH
    return producer


@on_simulated_broker()
async def test_init_at_the_last_epoch_issues_a_new_producer_id_once(broker):
    producer = await exhausted_producer(broker, KIP_98)
    old_id, retry = producer.producer_id, copy(producer)
    assert (await producer.init()).identity == (await retry.init()).identity == (old_id + 1, 0)


@pytest.mark.parametrize("markers", [deliver, drop])
@on_simulated_broker()
async def test_a_commit_at_the_last_epoch_can_be_retried_after_a_crash(broker, markers):
    producer = await exhausted_producer(broker, KIP_890)
    await producer.write(b"old id")
    old_id, retry = producer.producer_id, copy(producer)
    broker.on_markers = markers
    await producer.end(True)
    broker.on_markers = deliver
    await broker.fail()
    await retry.end(True)
    assert producer.identity == retry.identity == (old_id + 1, 0)
    await producer.write(b"new id")
    await producer.end(True)
    assert await committed(broker.wire) == [b"old id", b"new id"]


@both_protocols
@on_simulated_broker()
async def test_a_repeated_commit_succeeds_only_once_the_markers_are_written(broker, protocol):
    producer = await broker.producer(protocol)
    await producer.write(b"value")
    retry = copy(producer)
    broker.on_markers = drop
    await producer.end(True)
    with pytest.raises(errors.ConcurrentTransactions):
        await retry.end(True)
    broker.on_markers = deliver
    await retrying(retry.end, True)
    assert await committed(broker.wire) == [b"value"]


@on_simulated_broker()
async def test_a_new_producer_id_waits_for_the_markers_of_the_old_one(broker):
    """INVALID_PRODUCER_ID_MAPPING would be fatal for the producer, whose commit has just given it this id."""
    producer = await exhausted_producer(broker, KIP_890)
    await producer.write(b"old id")
    broker.on_markers = drop
    await producer.end(True)
    with pytest.raises(errors.ConcurrentTransactions):
        await producer.end(False)
    broker.on_markers = deliver
    await retrying(producer.write, b"new id")
    await producer.end(True)
    assert await committed(broker.wire) == [b"old id", b"new id"]


@both_protocols
@on_simulated_broker()
async def test_a_timeout_at_the_last_epoch_fences_and_allows_recovery(broker, protocol):
    producer = await exhausted_producer(broker, protocol, timeout_ms=1000)
    await producer.write(b"abandoned")
    await asyncio.sleep(12)
    with pytest.raises(errors.InvalidProducerIdMapping):
        await producer.write(b"late")
    assert (await producer.init()).epoch == 0
    assert await committed(broker.wire) == []


@both_protocols
@on_simulated_broker()
async def test_a_zombie_cannot_abort_its_successor_or_claim_its_commit(broker, protocol):
    zombie, successor = await broker.producer(KIP_890), await broker.producer(protocol)
    await successor.write(b"kept")
    with pytest.raises(errors.ProducerFenced):
        await zombie.init()
    await successor.end(True)
    with pytest.raises(errors.ProducerFenced):
        await zombie.end(True)
    assert await committed(broker.wire) == [b"kept"]


@pytest.mark.parametrize("has_guard", [True, False])
@both_protocols
@on_simulated_broker()
async def test_only_the_guard_stops_a_batch_whose_abort_overtook_verification(broker, protocol, has_guard, monkeypatch):
    if not has_guard:
        monkeypatch.setattr(Participant, "_invalidate_guards", lambda *_: None)
    producer = await broker.producer(protocol)
    await overtake(broker, producer, producer.write(b"late"))
    reader = CommittedReader(broker.wire)
    assert await reader.read() == []
    assert reader.is_blocked == (protocol == KIP_98 and not has_guard)  # KIP-890's epoch bump also stops it


@on_simulated_broker()
async def test_offsets_whose_abort_overtook_verification_are_rejected(broker):
    producer = await broker.producer(KIP_98)
    assert isinstance(await overtake(broker, producer, producer.send_offset(5)), errors.TransactionAbortable)
    assert await producer.stable_offset() == -1


async def overtake(broker, producer, write):
    """Abort while the coordinator's approval of `write` is on its way; return the write's error."""
    later = asyncio.get_running_loop().call_later
    broker.on_verify = lambda call, reply, _: call(lambda result: later(2, reply, result))
    writing = asyncio.gather(write, return_exceptions=True)
    await asyncio.sleep(1)
    other = copy(producer)
    other.connection = Connection(broker)
    await other.end(False)
    return (await writing)[0]


@both_protocols
@on_simulated_broker()
async def test_pipelined_batches_stay_intact_and_in_order_while_one_is_verified(broker, protocol):
    producer = await broker.producer(protocol)
    await producer.add(0)
    broker.on_verify = lambda call, reply, _: asyncio.get_running_loop().call_later(1, call, reply)
    values, sent = [bytes([number]) * 3000 for number in range(5)], []
    for value in values:
        request, version = producer.produce_request(value)
        sent.append(producer.connection.socket.send(request, version))
        producer.sequences[0] += 1
        await broker.wire.append("t", b"overwrites the receive buffer" * 200, partition=1)
    for correlation_id in sent:
        await producer.connection.socket.receive_response(ProduceResponse, version, correlation_id)
    await producer.end(True)
    assert await committed(broker.wire) == values


@both_protocols
@on_simulated_broker()
async def test_no_batch_overtakes_one_whose_verification_was_lost(broker, protocol):
    producer = await broker.producer(protocol)
    broker.on_verify = drop
    with pytest.raises(errors.NotEnoughReplicas):
        await producer.write(b"first")
    broker.on_verify = deliver
    producer.sequences[0] = 1
    with pytest.raises(errors.OutOfOrderSequenceNumber):
        await producer.write(b"second")
    producer.sequences[0] = 0
    await producer.write(b"first")
    await producer.write(b"second")
    await producer.end(True)
    assert await committed(broker.wire) == [b"first", b"second"]


@on_simulated_broker({"transaction.partition.verification.enable": "false"})
async def test_disabling_verification_does_not_disable_implicit_adds(broker):
    await (await broker.producer(KIP_98, "unverified")).produce(b"never added", 1)
    producer = await broker.producer(KIP_890)
    await producer.write(b"added")
    await producer.end(True)
    assert await committed(broker.wire) == [b"added"]


@on_simulated_broker()
async def test_a_large_request_is_verified_in_steps(broker):
    await broker.wire.create("wide", partitions=300)
    producer = await broker.producer(KIP_890)
    records = batch(b"value", producer=(*producer.identity, 0), is_transactional=True)
    request = produce_request({"wide": dict.fromkeys(range(301), records)}, transactional_id="x")
    (topic,) = (await broker.wire.request(request, 12)).responses
    assert [one.error_code for one in topic.partition_responses] == [0] * 300 + [errors.UnknownTopicOrPartition.code]
    await producer.end(True)
    assert (await broker.wire.fetch("wide", 0, partition=299)).last_stable_offset == 2


@on_simulated_broker()
async def test_a_jafka_topic_rejects_transactional_batches(broker):
    await broker.wire.create("old", configs={"ottla.format": "jafka"})
    producer = await broker.producer(KIP_890)
    records = batch(b"value", producer=(*producer.identity, 0), is_transactional=True)
    (topic,) = (await broker.wire.request(produce_request({"old": {0: records}}, transactional_id="x"), 12)).responses
    assert topic.partition_responses[0].error_code == errors.UnsupportedForMessageFormat.code
    assert (await producer.describe()).transaction_state == "Empty"


@on_simulated_broker()
async def test_a_failed_flush_of_the_prepare_record_writes_no_marker(broker):
    producer = await broker.producer(KIP_890)
    await producer.write(b"value")
    broker.files.sync_fails = lambda path: TRANSACTION_TOPIC in path or "ottla-journal" in path
    with pytest.raises(errors.NotCoordinator):
        await producer.end(True)
    await asyncio.sleep(1)
    assert await broker.wire.bounds("t") == (0, 1)
    await broker.fail()
    await producer.end(True)
    assert await committed(broker.wire) == [b"value"]


@on_simulated_broker()
async def test_a_producer_gets_no_id_from_a_block_whose_flush_has_failed(broker):
    """After a restart, another producer could get the same id."""
    broker.files.sync_fails = lambda path: "__cluster_metadata" in path
    with pytest.raises(errors.CoordinatorNotAvailable):
        await broker.producer(KIP_890)
    await broker.fail()
    producer = await broker.producer(KIP_890)
    assert producer.epoch == 0


@on_simulated_broker({"ottla.journal.bytes": "0"})  # the journal would make the marker durable
async def test_a_commit_to_a_failed_partition_completes_after_a_restart(broker):
    producer = await broker.producer(KIP_98)
    await producer.write(b"value")
    broker.files.sync_fails = lambda path: "/t-0/" in path
    await producer.end(True)
    with pytest.raises(errors.ConcurrentTransactions):
        await producer.add(1)
    await broker.fail()
    await producer.add(1)
    assert await committed(broker.wire) == [b"value"]


@on_simulated_broker(
    {"transactional.id.expiration.ms": "5000", "transaction.remove.expired.transaction.cleanup.interval.ms": "2000"}
)
async def test_idle_ids_expire_and_open_transactions_do_not(broker):
    idle, busy = await broker.producer(KIP_98, "idle"), await broker.producer(KIP_98, "busy")
    await busy.write(b"value")
    await asyncio.sleep(4.5)
    assert (await idle.describe()).transaction_state == "Empty"
    await asyncio.sleep(3)
    await broker.fail()
    with pytest.raises(errors.TransactionalIdNotFound):
        await idle.describe()
    await busy.end(True)


@on_simulated_broker(
    {"transactional.id.expiration.ms": "5000", "transaction.remove.expired.transaction.cleanup.interval.ms": "2000"}
)
async def test_ids_still_expire_after_a_check_that_outlasted_its_interval(broker):
    idle = await broker.producer(KIP_98, "idle")
    shard = broker.server.broker.transactions.shards.for_key("idle")
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(shard.log._background, f"expire transactional ids in {shard.log}", None)
        await asyncio.sleep(8)
    assert (await idle.describe()).transaction_state == "Empty"
    await asyncio.sleep(3)
    with pytest.raises(errors.TransactionalIdNotFound):
        await idle.describe()


@pytest.mark.parametrize("level", [0, 1])
@on_simulated_broker()
async def test_transactions_work_at_earlier_feature_levels(broker, level):
    update = FeatureUpdateKey(feature="transaction.version", max_version_level=level, upgrade_type=2)
    assert (await broker.wire.request(UpdateFeaturesRequest(feature_updates=[update]), 1)).error_code == 0
    producer = await broker.producer(KIP_98, timeout_ms=1000)
    await producer.write(b"aborted by init")
    await retrying(producer.init)
    await producer.write(b"kept")
    await broker.fail()
    await producer.end(True)
    assert await committed(broker.wire) == [b"kept"]


@pytest.mark.slow
@both_protocols
@on_simulated_broker(
    {
        "log.cleanup.policy": "compact",
        "log.roll.ms": "1",
        "log.cleaner.backoff.ms": "500",
        "log.cleaner.min.cleanable.ratio": "0",
        "log.cleaner.delete.retention.ms": "0",
        "log.initial.task.delay.ms": "0",
    }
)
async def test_compaction_keeps_the_committed_and_open_state_of_all_three_logs(broker, protocol):
    producer = await broker.producer(protocol)
    for number in range(9):
        await producer.write(b"%d" % number)
        await producer.send_offset(number)
        if number < 8:
            await producer.end(number % 2 == 0)
        await asyncio.sleep(2)
    await broker.fail()
    for topic in ("t", OFFSETS_TOPIC, TRANSACTION_TOPIC):
        assert len(await broker.wire.read_all(topic)) <= (await broker.wire.bounds(topic))[1] / 2
    with pytest.raises(errors.UnstableOffsetCommit):
        await producer.stable_offset()
    await producer.end(False)
    assert (await committed(broker.wire), await producer.stable_offset()) == ([b"6"], 6)


@on_simulated_broker()
async def test_marker_results_are_grouped_by_producer(broker):
    markers = [
        WritableTxnMarker(producer_id=producer_id, topics=[WritableTxnMarkerTopic(name="t", partition_indexes=numbers)])
        for producer_id, numbers in [(5, [0]), (6, []), (5, [1]), (-1, [2])]
    ]
    response = await broker.wire.request(WriteTxnMarkersRequest(markers=markers), 1)
    codes = [(one.producer_id, [row.error_code for row in one.topics[0].partitions]) for one in response.markers]
    assert codes == [(5, [0, 0]), (-1, [errors.InvalidRequest.code])]
    assert await broker.wire.bounds("t", 2) == (0, 0)


@pytest.mark.parametrize("damage", ["no key", "unknown status"])
@on_simulated_broker({"transaction.state.log.num.partitions": "1"})
async def test_a_shard_with_an_invalid_record_serves_no_producer(broker, damage):
    """Skipping the record could bring back an older epoch, and so a producer that was fenced."""
    producer = await broker.producer(KIP_98)
    log = broker.server.broker.transactions.shards.for_key("x").log
    key = encode_coordinator_key(TransactionLogKey(transactional_id="x"))
    value = encode_versioned(TransactionLogValue(transaction_status=99), 0)
    log.append([StateRecord(None if damage == "no key" else key, value)])
    await asyncio.sleep(1)
    await broker.fail()
    with pytest.raises(errors.NotCoordinator):
        await producer.write(b"value")
