"""How lookups and validations move a position, and what the partition's state then keeps."""

import asyncio

import pytest

from ottla.client import OffsetAndMetadata
from ottla.client.consumer.consumer import core_of
from ottla.client.consumer.subscription import PartitionState, Subscription
from ottla.client.errors import LogTruncated
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.list_offsets import ListOffsetsRequest
from ottla.common.protocol.messages.metadata import MetadataRequest
from ottla.common.protocol.messages.offset_for_leader_epoch import OffsetForLeaderEpochRequest
from ottla.errors import TopicAuthorizationFailed, UnsupportedVersion
from ottla.model import LATEST_TIMESTAMP
from tests.client.scripted import T0
from tests.client.scripted_consumer import a_consumer, filled, values


@pytest.fixture
def state():
    """Offsets 0 to 4 were fetched in epoch 1 and 5 to 9 in epoch 3, whose leader has validated them."""
    state = PartitionState(T0)
    state.seek(0)
    state.epochs.add(0, 1)
    state.epochs.add(5, 3)
    state.fetch_offset, state.leader_epoch = 10, 3
    return state


@pytest.mark.parametrize(
    ("target", "latest", "validated_by"),
    [((0,), 1, 3), ((5,), 1, 3), ((10,), 3, 3), ((11,), -1, -1), ((7, 0), 0, -1), ((7, 4), 4, -1)],
)
def test_only_a_seek_among_the_fetched_records_keeps_their_epochs(state, target, latest, validated_by):
    state.seek(*target)
    assert (state.epochs.latest, state.epochs.before(target[0]), state.leader_epoch) == (latest, latest, validated_by)
    assert (state.bare_offset == target[0]) == (len(target) == 1)


def test_a_seek_with_an_epoch_forgets_the_earlier_ones(state):
    state.seek(20, 4)
    assert state.epochs.before(3) == 4


def test_only_the_first_seek_after_log_truncated_forgets_the_epochs(state):
    state.is_truncation_raised = True
    state.seek(7)
    assert state.epochs.latest == -1
    state.epochs.add(7, 4)
    state.seek(7)
    assert state.epochs.latest == 4


def test_the_initial_offset_is_the_first_position():
    state = PartitionState(T0)
    state.seek_to_time(LATEST_TIMESTAMP)
    state.seek(4)
    state.seek(9)
    assert state.initial_offset == 4


def test_a_rewind_frees_the_partitions_share_of_the_buffer(state):
    state.buffered_bytes = 100
    state.rewind(3)
    assert state.buffered_bytes == 0


@pytest.mark.parametrize(
    ("high_watermark", "last_stable_offset", "lags"), [(0, -1, (0, 0)), (9, -1, (9, 9)), (9, 0, (9, 0)), (9, 4, (9, 4))]
)
def test_the_stable_lag_ends_at_the_last_stable_offset_if_there_is_one(state, high_watermark, last_stable_offset, lags):
    state.high_watermark, state.last_stable_offset = high_watermark, last_stable_offset
    assert (state.lag, state.stable_lag) == lags


def test_a_pause_after_assign_is_not_warned_of(caplog):
    subscription = Subscription()
    subscription.assign([T0])
    subscription.chosen_to_pause([])
    assert not caplog.messages


def responding(**fields):
    """Change the first partition of a ListOffsets or OffsetForLeaderEpoch response."""

    def respond(broker, request):
        response = broker.usual(request)
        for name, value in fields.items():
            setattr(response.topics[0].partitions[0], name, value)
        return response

    return respond


def assigned(cluster, work, reset="earliest"):
    async def run():
        async with a_consumer(reset) as consumer:
            await consumer.assign([T0])
            await work(consumer)

    cluster.run(run)


def state_of(consumer):
    return consumer._subscription.states[T0]


def test_a_time_after_the_last_record_is_the_end_at_the_known_leader():
    async def work(consumer):
        consumer.seek_to_time(1_700_000_000_000)
        assert await consumer.position(T0) == 2

    cluster = filled()
    cluster.reply(ApiKey.LIST_OFFSETS, responding(offset=-1))
    assigned(cluster, work)
    assert {row.topics[0].partitions[0].current_leader_epoch for _, row in cluster.sent(ListOffsetsRequest)} == {0}


@pytest.mark.parametrize("key", [ApiKey.LIST_OFFSETS, ApiKey.OFFSET_FOR_LEADER_EPOCH])
def test_a_refused_lookup_or_validation_is_raised(key):
    async def work(consumer):
        if key == ApiKey.OFFSET_FOR_LEADER_EPOCH:
            consumer.seek(T0, OffsetAndMetadata(1, leader_epoch=0))
        with pytest.raises(TopicAuthorizationFailed):
            await consumer.next_record(1000)

    cluster = filled()
    cluster.reply(key, responding(error_code=TopicAuthorizationFailed.code))
    assigned(cluster, work)


@pytest.mark.parametrize(
    "response", [{"error_code": UnsupportedVersion.code}, {"leader_epoch": -1, "end_offset": -1}], ids=["broker", "log"]
)
def test_a_position_that_an_old_broker_or_log_cannot_validate_is_accepted(response):
    async def work(consumer):
        assert await consumer.next_record(1000) is None
        cluster.logs[0].move(2)
        cluster.fill(0, b"c")
        assert await values(consumer, 1) == [b"c"]

    cluster = filled()
    cluster.reply(ApiKey.OFFSET_FOR_LEADER_EPOCH, responding(**response))
    assigned(cluster, work, "latest")
    assert len(cluster.sent(OffsetForLeaderEpochRequest)) == 1


@pytest.mark.parametrize(("brokers", "leader_epoch"), [(2, 0), (1, 7)])
def test_a_position_waits_for_no_newer_leader_if_there_can_be_none(brokers, leader_epoch):
    async def work(consumer):
        consumer.seek(T0, OffsetAndMetadata(1, leader_epoch))
        assert (await consumer.next_record(1000)).value == b"b"

    assigned(filled(brokers), work)


@pytest.mark.parametrize("reset", ["earliest", "none"])
def test_a_new_leader_with_every_record_is_no_truncation_but_chooses_the_replica_again(reset, caplog):
    async def work(consumer):
        consumer.seek(T0, 0)
        await values(consumer, 2)
        state = state_of(consumer)
        assert await consumer.next_record(0) is None
        consumer.pause(T0)
        await asyncio.sleep(1)
        state.preferred_replica = 1
        cluster.logs[0].move(2)
        await consumer._cluster.refresh()
        await core_of(consumer).fetcher.offsets.find_positions(2)
        assert (state.position, state.leader_epoch, state.preferred_replica) == (2, 1, None)

    cluster = filled()
    assigned(cluster, work, reset)
    assert not caplog.messages


def test_a_truncation_of_the_whole_log_names_offset_zero():
    async def work(consumer):
        consumer.seek(T0, OffsetAndMetadata(2, leader_epoch=0))
        with pytest.raises(LogTruncated, match="from offset 0 on"):
            await consumer.next_record(1000)

    cluster = filled()
    cluster.reply(ApiKey.OFFSET_FOR_LEADER_EPOCH, responding(end_offset=0))
    assigned(cluster, work, "none")


@pytest.mark.parametrize(("end_offset", "position", "is_doubtful"), [(1, 1, False), (3, 2, True)])
def test_a_leader_without_the_positions_epoch_lowers_that_epoch_and_the_first_position(
    caplog, end_offset, position, is_doubtful
):
    async def work(consumer):
        consumer.pause(T0)
        consumer.seek(T0, OffsetAndMetadata(2, leader_epoch=1))
        await core_of(consumer).fetcher.offsets.find_positions(1)
        state = state_of(consumer)
        assert (state.position, state.initial_offset, state.epochs.latest) == (position, position, 0)

    cluster = filled()
    cluster.logs[0].leader_epoch = 2
    cluster.reply(ApiKey.OFFSET_FOR_LEADER_EPOCH, *[responding(leader_epoch=0, end_offset=end_offset)] * 2)
    assigned(cluster, work)
    assert ("has no records of leader epoch 1" in caplog.text) == is_doubtful


def test_a_position_from_an_epoch_that_never_comes_is_validated_in_the_end():
    async def work(consumer):
        consumer.seek(T0, OffsetAndMetadata(1, leader_epoch=7))
        assert await values(consumer, 1) == [b"b"]

    assigned(filled(), work)


def test_a_truncation_after_the_first_position_does_not_move_that():
    async def work(consumer):
        await values(consumer, 2)
        cluster.reply(ApiKey.OFFSET_FOR_LEADER_EPOCH, responding(end_offset=1))
        cluster.logs[0].move(2)
        assert await values(consumer, 1) == [b"b"]
        assert state_of(consumer).initial_offset == 0

    cluster = filled()
    assigned(cluster, work)


@pytest.mark.parametrize("change", ["seek", "fetch", "unread records"])
def test_a_validation_applies_only_to_the_drained_position_for_which_it_was_requested(change):
    def respond(broker, request):
        (state,) = states
        if change == "seek":
            state.seek(2, leader_epoch=1)
        elif change == "fetch":
            state.fetch_offset = 3
        return broker.usual(request)

    async def work(consumer):
        await core_of(consumer).fetcher.close()  # so that only the call below validates
        states.append(state_of(consumer))
        states[0].seek(2, leader_epoch=0)
        states[0].fetch_offset += change == "unread records"
        await core_of(consumer).fetcher.offsets.find_positions(1)
        assert states[0].must_validate(2)

    cluster, states = filled(), []
    cluster.logs[0].leader_epoch = 2
    cluster.reply(ApiKey.OFFSET_FOR_LEADER_EPOCH, respond)
    assigned(cluster, work)


def test_a_position_from_a_leader_that_was_replaced_during_the_lookup_is_validated():
    def respond(broker, request):
        response = broker.usual(request)
        cluster.logs[0].move(2)
        consumers[0]._cluster.update(broker.usual(MetadataRequest(topics=None)))
        return response

    async def work(consumer):
        consumers.append(consumer)
        await consumer.next_record(1000)

    cluster, consumers = filled(), []
    cluster.reply(ApiKey.LIST_OFFSETS, respond)
    assigned(cluster, work, "latest")
    assert cluster.sent(OffsetForLeaderEpochRequest)


def test_validation_needs_both_the_epoch_of_the_position_and_that_of_the_leader(state):
    assert (state.must_validate(4), state.must_validate(-1)) == (True, False)
    assert not PartitionState(T0).must_validate(4)


def test_a_partition_without_a_position_has_no_lag(state):
    state.high_watermark = state.last_stable_offset = 9
    state.seek_to_time(LATEST_TIMESTAMP)
    assert (state.lag, state.stable_lag) == (None, None)
