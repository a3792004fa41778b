"""Public bugs of other transaction coordinators. `test_history.py` adds random crash points."""

import asyncio
from copy import copy

import pytest

from ottla import errors
from ottla.common.protocol.messages.delete_topics import DeleteTopicsRequest
from ottla.common.protocol.messages.describe_producers import DescribeProducersRequest, TopicRequest
from ottla.common.protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from ottla.common.protocol.messages.list_transactions import ListTransactionsRequest
from tests.server.broker.transactions.harness import PARTITIONS, deliver, on_simulated_broker
from tests.support.transactions import KIP_98, KIP_890, PROTOCOLS, WireProducer, committed, find_coordinators
from tests.support.wire import batches_of, on_broker

pytestmark = pytest.mark.slow

both_protocols = pytest.mark.parametrize("protocol", PROTOCOLS)


@both_protocols
@on_simulated_broker()
async def test_a_restart_inside_a_transaction_keeps_it_whole(broker, protocol):
    """redpanda "tx coordinator: fix transaction atomicity issue"."""
    producer = await broker.producer(protocol)
    await producer.write(b"before", 0)
    await producer.send_offset(7)
    await broker.fail()
    await producer.write(b"after", 1)
    await producer.end(True)
    assert [await committed(broker.wire, partition) for partition in (0, 1)] == [[b"before"], [b"after"]]
    assert await producer.stable_offset() == 7


@pytest.mark.parametrize("has_markers", [False, True])
@both_protocols
@on_simulated_broker()
async def test_a_prepared_transaction_completes_after_a_crash(broker, protocol, has_markers):
    """KAFKA-19999: writing a marker again failed forever."""
    producer = await broker.producer(protocol)
    await producer.write(b"value")
    broker.on_markers = lambda call, reply, _: has_markers and call(lambda _: None)
    await producer.end(True)
    assert (await producer.describe()).transaction_state == "PrepareCommit"
    broker.on_markers = deliver
    await broker.fail()
    await WireProducer(broker.wire, protocol).init()
    assert await committed(broker.wire) == [b"value"]


@pytest.mark.parametrize("restarts", [False, True])
@on_simulated_broker({"transaction.abort.timed.out.transaction.cleanup.interval.ms": "500"})
async def test_an_abandoned_transaction_is_aborted_on_time(broker, restarts):
    """redpanda "transactional_id_expiration / abort_interval_ms misuse", KAFKA-9144."""
    producer = await broker.producer(KIP_98, timeout_ms=3000)
    for partition in range(PARTITIONS):
        await producer.write(b"value", partition)
    if restarts:
        await broker.fail()
    await asyncio.sleep(2.8)
    assert (await broker.wire.fetch("t", 0)).last_stable_offset == 0
    await asyncio.sleep(0.8)
    assert [await committed(broker.wire, partition) for partition in range(PARTITIONS)] == [[]] * PARTITIONS
    with pytest.raises(errors.ProducerFenced):
        await producer.end(True)


@both_protocols
@on_simulated_broker()
async def test_an_abort_keeps_the_producer_usable(broker, protocol):
    """redpanda "fix rm_stm::abort_tx not to invalidate pid's epoch"."""
    producer = await broker.producer(protocol)
    for number in range(100):
        await producer.write(b"%d" % number)
        await producer.end(number % 2 == 1)
    assert await committed(broker.wire) == [b"%d" % number for number in range(1, 100, 2)]
    assert producer.epoch == (100 if protocol == KIP_890 else 0)


def altered(producer, **fields):
    other = copy(producer)
    vars(other).update(fields)
    return other


@on_simulated_broker()
async def test_init_producer_id_is_validated(broker):
    """KAFKA-5171, KAFKA-8710."""
    producer = await (await (await broker.producer(KIP_98)).init()).init()
    before = await producer.describe()
    for fields, timeout_ms, error in [
        ({"transactional_id": ""}, 1000, errors.InvalidRequest),
        ({"epoch": -1}, 1000, errors.InvalidRequest),
        ({"epoch": 0}, 1000, errors.ProducerFenced),
        *(({}, timeout_ms, errors.InvalidTransactionTimeout) for timeout_ms in (0, -1, 900_001)),
    ]:
        with pytest.raises(error):
            await altered(producer, **fields).init(timeout_ms)
    assert await producer.describe() == before
    assert (await altered(producer, epoch=1).init()).epoch == 2
    assert (await altered(producer, transactional_id=None).init()).identity == (producer.producer_id + 1, 0)


@both_protocols
@on_simulated_broker()
async def test_end_txn_needs_the_exact_epoch(broker, protocol):
    """KAFKA-9600."""
    producer = await (await broker.producer(protocol)).init()
    await producer.write(b"value")
    before = await producer.describe()
    for fields, error in [
        ({"epoch": 0}, errors.ProducerFenced),
        ({"epoch": 2}, errors.ProducerFenced),
        ({"producer_id": 99}, errors.InvalidProducerIdMapping),
    ]:
        with pytest.raises(error):
            await altered(producer, **fields).end(True)
    assert await producer.describe() == before


@both_protocols
@on_simulated_broker()
async def test_transactional_offsets_are_fenced_by_the_group_and_stable_afterwards(broker, protocol):
    """redpanda "Validate consumer group in txn_commit_offset", redpanda-data/redpanda#5543."""
    join = JoinGroupRequest(
        group_id="x",
        group_instance_id="instance",
        session_timeout_ms=30_000,
        rebalance_timeout_ms=30_000,
        protocol_type="test",
        protocols=[JoinGroupRequestProtocol(name="range", metadata=b"")],
    )
    joined = await broker.wire.request(join, 5)  # without SyncGroup, the group is still rebalancing
    member = {"member_id": joined.member_id, "generation_id_or_member_epoch": joined.generation_id}
    producer = await broker.producer(protocol)
    for fields, error in [
        ({"generation_id_or_member_epoch": 0}, errors.IllegalGeneration),
        ({"member_id": "other"}, errors.UnknownMemberId),
        ({"member_id": "other", "group_instance_id": "instance"}, errors.FencedInstanceId),
        ({"partition": 9}, errors.UnknownTopicOrPartition),
    ]:
        with pytest.raises(error):
            await producer.send_offset(1, **member | fields)
    assert await producer.stable_offset() == -1
    for offset, commit in [(5, True), (9, False)]:
        await producer.send_offset(offset, **member)
        with pytest.raises(errors.UnstableOffsetCommit):
            await producer.stable_offset()
        await producer.end(commit)
        assert await producer.stable_offset() == 5


@pytest.mark.parametrize("is_recreated", [False, True])
@both_protocols
@on_simulated_broker()
async def test_a_transaction_ends_after_its_topic_was_deleted(broker, protocol, is_recreated):
    """KAFKA-5202, franz-go "kfake: write transaction markers into current partition data by name"."""
    producer = await broker.producer(protocol)
    await producer.write(b"value")
    await producer.send_offset(5)
    await broker.wire.request(DeleteTopicsRequest(topic_names=["t"], timeout_ms=1000), 5)
    if is_recreated:
        await broker.wire.create("t")
    await asyncio.sleep(1)
    await broker.fail()
    await producer.end(True)
    for _ in range(2):
        assert (await producer.describe()).transaction_state == "CompleteCommit"
        assert await producer.stable_offset() == -1
        batches = batches_of(await broker.wire.fetch("t", 0))
        assert [(one.base_offset, one.is_control) for one in batches] == [(0, True)] * is_recreated
        await broker.fail()


@on_broker()
async def test_transactions_and_producers_are_listed_as_they_are(broker):
    """redpanda "fix list txns failure when it's used before find_coordinator" and two fixes of what is described."""
    fresh = await broker.request(ListTransactionsRequest(), 0)
    assert (fresh.error_code, fresh.transaction_states) == (0, [])
    await broker.create("t")
    await broker.append("t", b"plain")
    await find_coordinators(broker)
    await WireProducer(broker, KIP_98, "idle").init()
    await (await WireProducer(broker, KIP_98).init()).write(b"value")
    listed = await broker.request(ListTransactionsRequest(state_filters=["Ongoing", "Nonsense"]), 0)
    assert [one.transactional_id for one in listed.transaction_states] == ["x"]
    assert listed.unknown_state_filters == ["Nonsense"]
    described = await broker.request(
        DescribeProducersRequest(topics=[TopicRequest(name="t", partition_indexes=[0])]), 0
    )
    (active,) = described.topics[0].partitions[0].active_producers
    (written,) = batches_of(await broker.fetch("t", 1))
    assert (active.current_txn_start_offset, active.last_timestamp) == (1, written.max_timestamp)
