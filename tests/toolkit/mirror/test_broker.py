"""The broker's side of a mirror: what it accepts from a copier, and what it refuses from everybody else."""

import asyncio
from contextlib import aclosing, asynccontextmanager
from functools import wraps

import pytest

from ottla import errors
from ottla.acls import ANONYMOUS, Acl, Operation, Resource
from ottla.client import Producer, ProducerSettings
from ottla.client.admin.configs import ConfigResource
from ottla.client.lite import LiteClient
from ottla.common.config.mirror_mark import PROMOTING, MirrorMark
from ottla.common.config.values import ConfigError
from ottla.common.protocol.messages.alter_configs import AlterConfigsRequest, AlterConfigsResource
from ottla.common.protocol.messages.delete_topics import DeleteTopicsRequest
from ottla.common.protocol.messages.produce import ProduceRequest
from ottla.common.protocol.mirror import (
    ChangedTopic,
    CopiedPartition,
    MirrorRequest,
    MirrorResponse,
    as_tags,
    from_payload,
)
from ottla.common.protocol.mirror_tag import MIRROR_TAG, find_payload
from ottla.common.protocol.schema import UnknownTag
from ottla.common.records.batch import stamp
from ottla.common.records.control import ControlType, EndTransactionMarker, end_transaction_batch
from ottla.model import EARLIEST_TIMESTAMP, FIRST_RESERVED_PRODUCER_ID
from ottla.server.broker.metadata.change_mirrors import MirrorChange, decide_mirror_changes
from ottla.server.broker.mirror import BATCHES_PER_STEP, append_copies
from ottla.server.broker.runtime.time_slices import run_to_completion
from ottla.testing.backend.time_travel import OffsetClock
from ottla.testing.cluster import running_broker
from ottla.toolkit.mirror.side import Copy, Side
from tests.server.dialects.jafka import harness as jafka
from tests.server.metrics.harness import monitored, scrape
from tests.support.acls import AUTHORIZER, grant, revoke
from tests.support.batches import batch
from tests.support.wire import broker_at, frame, produce_request
from tests.toolkit.mirror.harness import ORDERS, end_transaction

MARK = MirrorMark("source", "topic")
SEALED = MARK._replace(state=PROMOTING)


def at(offset, data):
    data = bytearray(data)
    stamp(data, offset, 99)
    return bytes(data)


def marker(producer_epoch=0, coordinator_epoch=0):
    ended = EndTransactionMarker(ControlType.COMMIT, coordinator_epoch)
    return end_transaction_batch(ended, producer_id=7, producer_epoch=producer_epoch, timestamp_ms=1)


class Target:
    """A broker with the mirror `orders`."""

    def __init__(self, side, wire, topic_id):
        self.side = side
        self.admin = side.admin
        self.wire = wire
        self.topic_id = topic_id

    async def copy(self, records, expected_end=0, **report):
        copy = Copy(self.topic_id, CopiedPartition(expected_end=expected_end, **report), records)
        return (await self.side.send({ORDERS: copy}))[ORDERS]

    async def change(self, old, new, partitions=0):
        mark = new and new.format()
        change = ChangedTopic(topic_id=self.topic_id, expected_mark=old.format(), mark=mark, partitions=partitions)
        await self.side.change_mirrors([change])


@asynccontextmanager
async def target_at(address):
    async with aclosing(Side(address)) as side, broker_at(address) as wire:
        await side.raise_producer_ids(0)
        topic_id = await wire.create("orders", configs={"ottla.mirror": MARK.format()})
        yield Target(side, wire, topic_id)


def on_target(settings=None):
    def decorate(test):
        async def run(**arguments):
            async with running_broker(settings) as running, target_at(running.address.split(",")[0]) as target:
                target.running = running
                await test(target, **arguments)

        def wrapper(target, **arguments):
            asyncio.run(run(**arguments))

        return wraps(test)(wrapper)

    return decorate


@pytest.fixture
def target():
    """`on_target` supplies it."""


@on_target()
async def test_batches_keep_their_offsets_and_get_the_targets_epoch(target):
    state = await target.copy(at(2, batch(b"a")) + at(10, batch(b"b", b"c")), fill_to=20)
    assert state.high_watermark == 20
    assert await target.wire.read_all("orders") == [(2, b"a"), (10, b"b"), (11, b"c")]
    assert (await target.wire.list_offset("orders", 0)).leader_epoch == 0


@on_target()
async def test_a_log_can_start_at_five_billion(target):
    start = 5_000_000_000
    await target.copy(at(start, batch(b"a")), source_start=start)
    assert (await target.wire.list_offset("orders", EARLIEST_TIMESTAMP)).offset == start
    assert await target.wire.read_all("orders", start=start) == [(start, b"a")]


@on_target()
async def test_a_long_copy_stops_when_its_mirror_is_created_again_between_its_steps(target):
    broker = target.running.server.broker
    records = bytearray().join(at(offset, batch(b"old")) for offset in range(2 * BATCHES_PER_STEP))
    steps = append_copies(broker, broker.partition(*ORDERS), memoryview(records), 0, 0)
    next(steps)
    await target.wire.request(DeleteTopicsRequest(topic_names=["orders"], timeout_ms=5000), 5)
    target.topic_id = await target.wire.create("orders", configs={"ottla.mirror": MARK.format()})
    await target.copy(batch(*[b"new"] * BATCHES_PER_STEP))  # now the new log ends where the old copy would go on
    with pytest.raises(errors.PolicyViolation, match="created again"):
        run_to_completion(steps)
    assert await target.wire.bounds("orders") == (0, BATCHES_PER_STEP)


@on_target()
async def test_a_mirror_deletes_what_its_source_has_deleted_but_only_up_to_its_own_end(target):
    await target.copy(batch(b"a") + at(1, batch(b"b")) + at(2, batch(b"c")))
    for source_start, start in ((1, 1), (0, 1), (100, 3)):
        await target.copy(b"", 3, source_start=source_start)
        assert await target.wire.bounds("orders") == (start, 3)


@on_target()
async def test_a_repeated_copy_changes_nothing(target):
    await target.copy(batch(b"a"))
    assert isinstance(await target.copy(batch(b"a"), source_start=1), errors.OffsetOutOfRange)
    assert await target.wire.bounds("orders") == (0, 1)


@pytest.mark.parametrize("other", ["promotion", "copier"])
@on_target()
async def test_a_long_copy_stops_when_another_command_acts_between_its_steps(target, other):
    broker = target.running.server.broker
    records = bytearray().join(at(offset, batch(b"a")) for offset in range(3 * BATCHES_PER_STEP))
    steps = append_copies(broker, broker.partition(*ORDERS), memoryview(records), 0, 0)
    next(steps)
    end = BATCHES_PER_STEP
    if other == "promotion":
        await target.change(MARK, SEALED)
    else:
        end = (await target.copy(at(end, batch(b"a")), end)).log_end
    with pytest.raises((errors.PolicyViolation, errors.OffsetOutOfRange)):
        run_to_completion(steps)
    assert broker.partition(*ORDERS).offsets().log_end_offset == end


@pytest.mark.parametrize(
    ("records", "error"),
    [
        (batch(b"a")[:-1] + b"x", errors.CorruptMessage),
        (batch(b"a")[:-1], errors.CorruptMessage),
        (batch(b"a")[:16] + b"\1" + batch(b"a")[17:], errors.CorruptMessage),
        (at(-1, batch(b"a")), errors.InvalidRecord),
        (at(2**62, batch(b"a")), errors.InvalidRecord),
        (batch(b"a", producer=(2**40 + 5, 0, 0)), errors.InvalidProducerIdMapping),
    ],
    ids=["checksum", "incomplete", "old format", "overlap", "absurd offset", "own producer id"],
)
@on_target()
async def test_invalid_copies_are_refused(target, records, error):
    assert isinstance(await target.copy(records), error)
    assert await target.wire.bounds("orders") == (0, 0)


@on_target()
async def test_whatever_the_source_accepted_is_accepted(target):
    """The source may have forgotten a producer, or compacted the batches that explain these."""
    batches = [
        batch(b"a", producer=(7, 5, 9), is_transactional=True),
        batch(b"b", producer=(7, 5, 9)),
        marker(5, coordinator_epoch=8),
        batch(b"c", producer=(7, 1, 3), is_transactional=True),
        marker(0, coordinator_epoch=2),
    ]
    state = await target.copy(b"".join(at(offset, one) for offset, one in enumerate(batches)))
    assert state.high_watermark == 5
    assert (await target.wire.list_offset("orders", -1, isolation_level=1)).offset == 5


@pytest.mark.parametrize("payload", [b"", b"\0\0\5", b"\0\x09\1\1", b"\0\0\2" + bytes(60)])
@on_target()
async def test_a_malformed_tag_gets_an_error(target, payload):
    request = ProduceRequest(acks=-1)
    request.unknown_tags = [UnknownTag(MIRROR_TAG, payload)]
    response = await target.wire.request(request, 13)
    assert from_payload(MirrorResponse, find_payload(response.unknown_tags)).error_code


@pytest.mark.parametrize("acks", [0, 1, -1])
@on_target()
async def test_a_copy_is_stored_and_answered_unless_it_has_no_acks(target, acks):
    request = produce_request({"orders": {0: batch(b"a")}}, acks=acks)
    request.topic_data[0].topic_id = target.topic_id
    request.unknown_tags = as_tags(MirrorRequest(partitions=[CopiedPartition(expected_end=0)]))
    if acks == 0:
        target.wire.peer.send(request, 13)  # if it got a response, the fetch below would fail on that
    else:
        response = await target.wire.request(request, 13)
        (state,) = from_payload(MirrorResponse, find_payload(response.unknown_tags)).partitions
        assert state.high_watermark == 1
    assert await target.wire.read_all("orders") == ([] if acks == 0 else [(0, b"a")])


@on_target()
async def test_produce_is_refused_on_the_fast_and_the_general_path(target):
    peer = await target.wire.connect()
    request = produce_request({"orders": {0: batch(b"x")}})
    peer.write(b"".join(frame(request, 12, number) for number in range(3)))  # one run of the fast path
    await target.copy(batch(b"a"))
    peer.write(b"".join(frame(request, 12, number) for number in range(3)))
    for _ in range(6):
        assert b"read-only mirror" in await peer.receive()
    assert await target.wire.read_all("orders") == [(0, b"a")]


@on_target({"listeners": "PLAINTEXT://127.0.0.1:0,JAFKA://127.0.0.1:0,LITE://127.0.0.1:0"})
async def test_lite_and_jafka_cannot_write(target):
    running = target.running
    await jafka.exchange(running, jafka.produce("orders", 0, jafka.message(b"x")) + jafka.offsets("orders", 0, -1))
    lite = LiteClient("127.0.0.1", running.server.listeners[2].port)
    with pytest.raises(errors.KafkaError, match="read-only mirror"):
        await asyncio.to_thread(lite.produce, "orders", 0, [b"x"])
    assert await target.wire.bounds("orders") == (0, 0)


@on_target()
async def test_an_admin_can_neither_trim_grow_nor_unmark_a_mirror(target):
    await target.copy(batch(b"a"))
    resource = ConfigResource.topic("orders")
    assert isinstance(
        (await target.admin.delete_records({ORDERS: 1}, return_errors=True))[ORDERS], errors.PolicyViolation
    )
    with pytest.raises(errors.PolicyViolation):
        await target.admin.grow_topic("orders", 2)
    results = await target.admin.alter_configs({resource: {"ottla.mirror": None}}, return_errors=True)
    assert isinstance(results[resource], errors.InvalidConfig)
    await target.wire.request(
        AlterConfigsRequest(resources=[AlterConfigsResource(resource_type=2, resource_name="orders")]), 2
    )
    assert (await target.wire.produce("orders", batch(b"x"))).error_code == errors.PolicyViolation.code


@on_target()
async def test_markers_are_refused_except_the_aborts_of_a_promotion(target):
    await target.copy(batch(b"a", producer=(7, 0, 0), is_transactional=True))

    async def end(*, commit):
        return await asyncio.to_thread(end_transaction, target.wire, 7, commit=commit)

    assert await end(commit=False) == errors.PolicyViolation.code
    await target.change(MARK, SEALED)
    assert isinstance(await target.copy(at(1, marker()), 1), errors.PolicyViolation)
    assert await end(commit=True) == errors.PolicyViolation.code
    assert await end(commit=False) == 0
    assert await target.wire.bounds("orders") == (0, 2)


@on_target()
async def test_a_transaction_that_tried_to_write_to_a_mirror_can_end(target):
    await target.wire.create("other")
    async with Producer(target.wire.address, settings=ProducerSettings(transactional_id="loader")) as producer:
        with pytest.raises(errors.PolicyViolation):
            async with producer.transaction():
                await producer.enqueue("orders", b"x")
        async with producer.transaction():
            await producer.enqueue("other", b"y")
    assert await asyncio.to_thread(end_transaction, target.wire, 2**40, commit=False) == 0
    assert await target.wire.bounds("orders") == (0, 0)


@on_target()
async def test_no_mirror_is_changed_if_one_change_of_the_request_is_refused(target):
    sealing = ChangedTopic(topic_id=target.topic_id, expected_mark=MARK.format(), mark=SEALED.format())
    other_id = await target.wire.create("other", configs={"ottla.mirror": MARK.format()})
    for topic_id, mark, partitions, error in (
        (target.topic_id, MARK.format(), 0, errors.InvalidRequest),
        (b"a deleted topic.", MARK.format(), 0, errors.UnknownTopicId),
        (other_id, "no mark", 0, errors.InvalidConfig),
        (other_id, MARK.format(), 2**31 - 1, errors.PolicyViolation),
    ):
        refused = ChangedTopic(topic_id=topic_id, expected_mark=MARK.format(), mark=mark, partitions=partitions)
        with pytest.raises(error):
            await target.side.change_mirrors([sealing, refused])
    assert (await target.copy(batch(b"a"))).high_watermark == 1


@on_target()
async def test_a_mark_does_not_change_if_its_mirror_cannot_grow(target):
    change = MirrorChange(target.topic_id, MARK.format(), SEALED.format(), partitions=2)
    with pytest.raises(errors.InvalidReplicationFactor):
        decide_mirror_changes(target.running.broker.image, [change], directory_id=bytes(16), is_closed=True)


@on_target()
async def test_producer_ids_cannot_be_raised_into_the_reserved_range(target):
    image = target.running.server.broker.image
    before = image.next_producer_id
    with pytest.raises(errors.InvalidRequest, match="no range of producer ids"):
        await target.side.raise_producer_ids(FIRST_RESERVED_PRODUCER_ID - 1)
    assert image.next_producer_id == before


@on_target()
async def test_a_promotion_can_be_neither_skipped_nor_undone(target):
    for new in (None, MARK._replace(topic_id="other")):
        with pytest.raises(errors.InvalidRequest):
            await target.change(MARK, new)
    await target.change(MARK, SEALED)
    with pytest.raises(errors.InvalidUpdateVersion):
        await target.change(MARK, MARK, partitions=2)
    with pytest.raises(errors.InvalidRequest):
        await target.change(SEALED, MARK)
    await target.change(SEALED, None)
    assert isinstance(await target.copy(batch(b"a")), errors.PolicyViolation)


@on_target(AUTHORIZER | {"allow.everyone.if.no.acl.found": "true"})
async def test_only_cluster_action_may_copy_or_make_mirrors(target):
    broker = target.running.server.broker
    grant(broker, "ALL", "*")
    acl = Acl(ANONYMOUS, Operation.DESCRIBE, Resource.CLUSTER, "kafka-cluster")
    run_to_completion(broker.administration.create_acls([acl]))

    assert isinstance(await target.copy(batch(b"a")), errors.ClusterAuthorizationFailed)
    for report in ({"problem": "false"}, {"metadata_problem": ""}):
        assert isinstance(await target.copy(None, -1, **report), errors.ClusterAuthorizationFailed)
    for attempt in (
        target.change(MARK, SEALED),
        target.side.raise_producer_ids(2**50),
        target.admin.create_topic("more", configs={"ottla.mirror": MARK.format()}),
    ):
        with pytest.raises(errors.ClusterAuthorizationFailed):
            await attempt
    assert (await target.copy(None, -1)).is_copying
    revoke(broker, "ALL")
    grant(broker, "ALTER_CONFIGS", "orders")
    assert isinstance(await target.copy(None, -1), errors.TopicAuthorizationFailed)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "x",
        "[]",
        "{}",
        '{"version":1}',
        '{"version":1,"cluster_id":1,"topic_id":""}',
        "[" * 30_000,
        SEALED._replace(state="x").format(),
    ],
    ids=lambda text: text[:20],
)
def test_an_invalid_mark_is_refused(text):
    with pytest.raises(ConfigError, match="invalid value"):
        MirrorMark.parse(text)


@on_target()
async def test_a_mark_of_a_later_release_allows_no_write(target):
    later = MARK.format().replace('"version":1', '"version":2')
    with pytest.raises(errors.InvalidConfig, match="has version 2"):
        await target.admin.create_topic("more", configs={"ottla.mirror": later})
    partition = target.running.server.broker.partition(*ORDERS)
    partition.configure(partition.config._replace(ottla_mirror=later))
    assert isinstance(await target.copy(batch(b"a")), errors.PolicyViolation)
    assert (await target.wire.produce("orders", batch(b"x"))).error_code == errors.PolicyViolation.code


def test_metrics_show_lag_a_dead_copier_and_stops_but_no_hanging_transaction(tmp_path):
    async def run():
        clock = OffsetClock()
        async with monitored(tmp_path, clock=clock) as server, target_at(server.address) as target:
            await target.copy(batch(b"a", producer=(7, 0, 0), is_transactional=True), source_end=5)
            clock.offset_seconds += 3600
            samples = await scrape(server)
            assert samples("ottla_mirror_lag_offsets", topic="orders") == [4]
            assert samples("ottla_mirror_lag_seconds")[0] >= 3600
            assert samples("ottla_hanging_transactions") == samples("ottla_mirror_stopped_partitions") == [0]

            await target.copy(None, 1, fill_to=5, source_end=5)
            await target.copy(None, -1, problem="diverged")
            samples = await scrape(server)
            assert samples("ottla_mirror_lag_seconds")[0] < 3600
            assert samples("ottla_mirror_stopped_partitions") == [1]

            for text, expected in (("no offsets", [1]), ("", [0])):
                await target.copy(None, -1, metadata_problem=text)
                assert (await scrape(server))("ottla_mirror_metadata_failing") == expected

    asyncio.run(run())
