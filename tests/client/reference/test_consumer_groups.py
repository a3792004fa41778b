"""Subscriptions, listeners and membership, as Kafka's Java consumer has them. See docs/client/java-differences.md."""

import pytest

from ottla.client import TopicPartition
from ottla.client.errors import NotAssigned
from ottla.errors import (
    FencedInstanceId,
    InconsistentGroupProtocol,
    InvalidRegularExpression,
    InvalidSessionTimeout,
    KafkaError,
    OffsetOutOfRange,
    UnsupportedAssignor,
)
from tests.client.reference.scene import Listener, balance, offsets, poll_until, read

pytestmark = pytest.mark.slow

FRESH = {"metadata_max_age_ms": 50}

# ---- subscriptions


async def test_polls_that_do_not_wait_join_and_get_records(scene, protocol):
    await scene.fill(1)
    consumer = await scene.member()
    await poll_until(lambda: consumer.next_record(0))
    assert await consumer.position(scene.first) == 1


@pytest.mark.parametrize("instance_id", [None, "static"])
async def test_a_subscription_grows_and_shrinks(scene, protocol, instance_id):
    other = await scene.topic("-other")
    await scene.fill(2)
    consumer = await scene.member(group_instance_id=instance_id)
    await read(consumer, 2)
    await consumer.subscribe(scene.name, other.topic)
    assert await balance([*scene.both, other], consumer) == []
    assert await consumer.position(scene.first) == 2
    await consumer.subscribe(other.topic)
    await balance([other], consumer)


async def test_subscribing_to_the_same_topics_changes_only_the_listener(scene, protocol):
    await scene.fill(3)
    consumer = await scene.member(enable_auto_commit=False)
    await read(consumer, 1)
    listener = Listener(consumer)
    await consumer.subscribe(scene.name, listener=listener)
    assert await offsets(consumer, 1) == [1]
    await consumer.close()
    assert listener.kinds == ["revoked"]


async def test_unsubscribe_revokes_and_allows_assign(scene, protocol):
    await scene.fill(1)
    consumer = await scene.consumer(enable_auto_commit=False)
    listener = Listener(consumer)
    await consumer.subscribe(scene.name, listener=listener)
    await read(consumer, 1)
    with pytest.raises(ValueError, match="has subscribed"):
        await consumer.assign([scene.first])
    await consumer.unsubscribe()
    assert listener.events == [("assigned", scene.both), ("revoked", scene.both)]
    with pytest.raises(NotAssigned):
        await consumer.next_record(0)
    await consumer.assign([scene.first])
    await read(consumer, 1)
    await consumer.commit()
    assert await scene.committed() == 1


async def test_a_pattern_matches_whole_names(scene, protocol):
    await scene.topic("-in1-not")
    matching = await scene.topic("-in1")
    consumer = await scene.consumer()
    await consumer.subscribe(pattern=scene.name + r"-in\d")
    await balance([matching], consumer)


async def test_a_classic_member_follows_the_topics_of_its_pattern(scene):
    consumer = await scene.consumer("latest", cluster=FRESH)
    await consumer.subscribe(pattern=scene.name + ".*|__consumer_offsets")
    await balance(scene.both, consumer)
    late = await scene.topic("-late")
    await scene.fill(1, late)
    assert await offsets(consumer, 1) == [0]
    await scene.admin.delete_topic(scene.name)
    await balance([late], consumer)


async def test_an_invalid_pattern_is_reported(scene, protocol):
    consumer = await scene.consumer()
    with pytest.raises(ValueError if protocol == "classic" else InvalidRegularExpression):
        await consumer.subscribe(pattern="(")
        await read(consumer, 1)


async def test_a_topic_that_appears_later_is_read_from_its_first_record(scene, protocol):
    consumer = await scene.consumer("latest")
    await consumer.subscribe(scene.name, scene.name + "-late")
    await balance(scene.both, consumer)
    await scene.fill(2, await scene.topic("-late"))
    assert await offsets(consumer, 2) == [0, 1]


@pytest.mark.parametrize("instance_id", [None, "static"])
async def test_added_partitions_are_assigned_also_after_a_restart(scene, protocol, instance_id):
    earlier = await scene.member(group_instance_id=instance_id)
    await balance(scene.both, earlier)
    await earlier.close()
    consumer = await scene.member(cluster=FRESH, group_instance_id=instance_id)
    await balance(scene.both, consumer)
    await scene.admin.grow_topic(scene.name, 3)
    await balance([*scene.both, TopicPartition(scene.name, 2)], consumer)


async def test_a_deleted_topic_is_revoked_and_the_others_go_on(scene, protocol):
    doomed = await scene.topic("-doomed")
    consumer = await scene.consumer()
    await consumer.subscribe(scene.name, doomed.topic)
    await balance([*scene.both, doomed], consumer)
    await scene.admin.delete_topic(doomed.topic)
    await balance(scene.both, consumer)
    await scene.fill(1)
    assert await offsets(consumer, 1) == [0]


async def test_a_member_without_a_reset_policy_fails_until_it_seeks(scene, protocol):
    await scene.fill(2)
    consumer = await scene.member("none")
    with pytest.raises(OffsetOutOfRange, match="no offset"):
        await poll_until(lambda: consumer.next_record(0))
    await consumer.seek_to_beginning()
    assert await offsets(consumer, 2) == [0, 1]


# ---- listeners


async def test_a_listener_may_query_the_consumer_but_not_assign(scene, protocol):
    consumer, seen = await scene.consumer(), []

    async def query(partitions):
        positions = [await consumer.position(partition) for partition in partitions]
        seen.append((sorted(await consumer.assignment()), positions, await consumer.beginning_offsets([scene.first])))
        with pytest.raises(ValueError, match="has subscribed"):
            await consumer.assign(partitions)

    await consumer.subscribe(scene.name, listener=Listener(consumer, assigned=query, revoked=query))
    await poll_until(lambda: seen, consumer)
    await consumer.close()
    assert seen == [(scene.both, [0, 0], {scene.first: 0})] * 2


async def test_a_listener_may_seek_and_pause_before_the_first_record(scene, protocol):
    await scene.fill(5)
    consumer = await scene.consumer("none")

    async def prepare(_):
        await consumer.seek(scene.first, 3)
        await consumer.seek(scene.second, 0)
        await consumer.pause(scene.first)

    await consumer.subscribe(scene.name, listener=Listener(consumer, assigned=prepare))
    assert await poll_until(consumer.paused, consumer) == []
    await consumer.resume()
    assert await offsets(consumer, 2) == [3, 4]


async def test_a_failing_listener_fails_one_poll_and_keeps_the_assignment(scene, protocol):
    async def fail(_):
        raise ZeroDivisionError

    await scene.fill(1)
    consumer = await scene.consumer()
    await consumer.subscribe(scene.name, listener=Listener(consumer, assigned=fail))
    with pytest.raises(ZeroDivisionError):
        await read(consumer, 1)
    assert await offsets(consumer, 1) == [0]


@pytest.mark.parametrize(
    ("protocol", "assignor", "revoked"),
    [
        ("classic", "range", 2),
        ("classic", "roundrobin", 2),
        ("classic", "cooperative-sticky", 1),
        ("consumer", "range", 1),
    ],
)
async def test_only_an_eager_rebalance_revokes_and_resumes_every_partition(scene, protocol, assignor, revoked):
    first = await scene.consumer(assignors=[assignor])
    listener = Listener(first)
    await first.subscribe(scene.name, listener=listener)
    await balance(scene.both, first)
    await first.pause()
    second = await scene.member(assignors=[assignor])
    await balance(scene.both, first, second)
    assert (listener.kinds[1], len(listener.events[1][1])) == ("revoked", revoked)
    assert len(await first.paused()) == 2 - revoked
    await second.close()
    await balance(scene.both, first)
    assert "lost" not in listener.kinds


# ---- membership


async def test_a_member_that_stops_polling_loses_its_partitions_and_rejoins(scene, protocol):
    await scene.fill(3)
    stalled = await scene.consumer(max_poll_interval_ms=500)
    listener = Listener(stalled)
    await stalled.subscribe(scene.name, listener=listener)
    await read(stalled, 1)
    successor = await scene.member()
    await balance(scene.both, successor)
    await successor.seek(scene.first, 2)
    await successor.close()
    with pytest.raises(KafkaError):
        await stalled.commit()
    assert await offsets(stalled, 1) == [2]
    assert listener.kinds[-2:] == ["lost", "assigned"]


async def test_a_static_member_restarts_without_disturbing_the_others(scene, protocol):
    other = await scene.consumer(group_instance_id="a")
    listener = Listener(other)
    await other.subscribe(scene.name, listener=listener)
    static = await scene.member(group_instance_id="b")
    await balance(scene.both, other, static)
    events, share = list(listener.events), await static.assignment()
    await static.close()
    restarted = await scene.member(group_instance_id="b")
    await balance(scene.both, other, restarted)
    assert (listener.events, await restarted.assignment()) == (events, share)


async def test_a_static_member_that_restarts_with_another_topic_gets_only_that(scene, protocol):
    other = await scene.topic("-other")
    old = await scene.member(group_instance_id="a")
    await balance(scene.both, old)
    await old.close()
    new = await scene.consumer(group_instance_id="a")
    listener = Listener(new)
    await new.subscribe(other.topic, listener=listener)
    await balance([other], new)
    assert listener.events == [("assigned", [other])]


async def test_a_classic_static_member_is_fenced_by_its_duplicate(scene):
    old = await scene.member(group_instance_id="a")
    await balance(scene.both, old)
    await balance(scene.both, await scene.member(group_instance_id="a"))
    with pytest.raises(FencedInstanceId):
        await read(old, 1)


@pytest.mark.parametrize(
    ("settings", "error"),
    [
        ({"assignors": ["roundrobin"]}, InconsistentGroupProtocol),
        ({"session_timeout_ms": 100}, InvalidSessionTimeout),
        ({"group_protocol": "consumer", "group_remote_assignor": "unknown"}, UnsupportedAssignor),
    ],
)
async def test_a_refused_join_fails_the_poll(scene, settings, error):
    await balance(scene.both, await scene.member(assignors=["range"]))
    with pytest.raises(error):
        await read(await scene.member(**settings), 1)


@pytest.mark.parametrize("protocol", ["consumer"])
async def test_a_group_changes_its_protocol_one_member_at_a_time(scene, protocol):
    old = await scene.member(group_protocol="classic")
    await balance(scene.both, old)
    new = await scene.member()
    await balance(scene.both, old, new)
    await old.close()
    await balance(scene.both, new)
