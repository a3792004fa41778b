"""What a `TableView` holds. `tests/client/view/` has the faults that need a broker of our own."""

import asyncio
import json
from collections.abc import Mapping, MutableMapping

import pytest

from ottla.client import ClusterSettings, FetchSettings, TopicPartition
from ottla.client.errors import BlockedByTransaction, ClientClosed, UnreadableRecord
from ottla.errors import InvalidConfig, UnknownTopicOrPartition
from tests.support.polling import until

pytestmark = pytest.mark.slow

IMPATIENT = ClusterSettings(api_timeout_ms=500)
QUICK_FETCHES = FetchSettings(fetch_max_wait_ms=20)


async def view_of(scene, topic=None, **options):
    text = {"key_deserializer": bytes.decode, "value_deserializer": json.loads}
    return await scene.view(topic or scene.name, **text | {"settings": QUICK_FETCHES} | options)


async def write(scene, *pairs, producer=None, partition=0, **options):
    for key, value in pairs:
        await (producer or scene.producer).enqueue(scene.name, value, key=key, partition=partition, **options)
    await (producer or scene.producer).flush()


async def refresh(view):
    await (view.refresh() if hasattr(view, "__aenter__") else asyncio.to_thread(view.refresh))


async def is_pending(task):
    return not (await asyncio.wait([task], timeout=0.3))[0]


async def test_a_view_opens_with_the_latest_value_of_each_key_and_is_read_only(scene):
    await write(scene, *((f"k{number % 3000}", str(number)) for number in range(6000)))
    await write(scene, ("other", "1"), partition=1)
    view = await view_of(scene)
    assert view == {f"k{number}": 3000 + number for number in range(3000)} | {"other": 1}
    assert isinstance(view, Mapping)
    assert not isinstance(view, MutableMapping)
    assert (len(view), "k1" in view, "x" in view, view.get("x", 7)) == (3001, True, False, 7)
    with pytest.raises(KeyError):
        view["x"]
    with pytest.raises(TypeError):
        view["x"] = 1


async def test_without_deserializers_keys_and_values_are_bytes(scene):
    await write(scene, ("a", "1"), ("", ""))
    assert await scene.view(scene.name) == {b"a": b"1", b"": b""}


async def test_a_missing_topic_is_an_error_and_is_not_created(scene):
    missing = scene.name + "-missing"
    with pytest.raises(UnknownTopicOrPartition, match=missing):
        await view_of(scene, missing, cluster=ClusterSettings(allow_auto_create_topics=True))
    assert missing not in [topic.name for topic in await scene.admin.list_topics()]


async def test_a_view_follows_its_topic_and_new_partitions_by_itself(scene, monkeypatch):
    monkeypatch.setattr("ottla.client.view.follower.METADATA_MAX_AGE_MS", 50)
    view = await view_of(scene)
    await write(scene, ("a", "1"))
    await until(lambda: view == {"a": 1})
    await grow(scene)
    await write(scene, ("b", "2"), producer=await scene.new_producer(), partition=2)
    await until(lambda: view == {"a": 1, "b": 2})


async def grow(scene):
    await scene.admin.grow_topic(scene.name, 3)

    async def has_grown():
        return len((await scene.admin.describe_topic(scene.name)).partitions) == 3

    await until(has_grown)


async def test_a_refresh_sees_every_earlier_record_also_in_a_new_partition(scene):
    view = await view_of(scene)
    for number in range(20):
        await write(scene, (f"k{number % 2}", str(number)), partition=number % 2)
        await asyncio.gather(refresh(view), refresh(view))
        assert view[f"k{number % 2}"] == number
    await grow(scene)
    await write(scene, ("new", "1"), producer=await scene.new_producer(), partition=2)
    await refresh(view)
    assert view["new"] == 1


async def test_a_tombstone_removes_its_key_but_a_null_does_not(scene):
    await write(scene, ("gone", "1"), ("gone", None), ("null", "1"), ("null", "null"), ("never", None), ("later", "1"))
    view = await view_of(scene)
    assert view == {"null": None, "later": 1}
    await write(scene, ("later", None), ("gone", "2"))
    await refresh(view)
    assert view == {"null": None, "gone": 2}


async def test_aborted_records_and_records_without_a_key_never_count(scene):
    async def write_what_does_not_count():
        await write(scene, (None, "not JSON"))
        await producer.begin_transaction()
        await write(scene, ("a", None), ("b", "2"), producer=producer)
        await producer.abort_transaction()

    producer = await scene.transactional_producer()
    await write(scene, ("a", "1"))
    await write_what_does_not_count()
    view = await view_of(scene, settings=FetchSettings(isolation_level="read_uncommitted", auto_offset_reset="latest"))
    assert view == {"a": 1}
    await write_what_does_not_count()
    await refresh(view)
    assert view == {"a": 1}


async def test_opening_and_refreshing_wait_for_an_open_transaction(scene):
    early = await view_of(scene)
    producer = await scene.transactional_producer()
    await producer.begin_transaction()
    await write(scene, ("inside", "1"), producer=producer)
    await write(scene, ("behind", "2"))
    opening, refreshing = asyncio.create_task(view_of(scene)), asyncio.create_task(refresh(early))
    assert await is_pending(opening)
    assert await is_pending(refreshing)
    await write(scene, ("beside", "3"), partition=1)
    await until(lambda: early == {"beside": 3})  # a waiting refresh holds up no other partition
    await producer.commit_transaction()
    await refreshing
    assert early == {"inside": 1, "behind": 2, "beside": 3}
    assert (await opening).items() >= {("inside", 1), ("behind", 2)}


async def test_a_lasting_transaction_fails_opening_and_refreshing_but_not_the_view(scene):
    await write(scene, ("before", "1"))
    view = await view_of(scene, cluster=IMPATIENT)
    producer = await scene.transactional_producer()
    await producer.begin_transaction()
    await write(scene, ("inside", "1"), producer=producer)
    errors = await asyncio.gather(view_of(scene, cluster=IMPATIENT), refresh(view), return_exceptions=True)
    assert [type(error) for error in errors] == [BlockedByTransaction] * 2
    assert view == {"before": 1}
    await producer.commit_transaction()
    await until(lambda: "inside" in view)


async def test_between_partitions_the_later_timestamp_counts_and_then_the_higher_partition(scene):
    now = (await scene.producer.send(scene.name, "0", key="start", partition=0)).timestamp_ms
    await write(scene, ("later", "0"), ("tie", "0"), ("deleted", None), timestamp_ms=now)
    await write(scene, ("later", "1"), ("deleted", "1"), partition=1, timestamp_ms=now - 1)
    await write(scene, ("tie", "1"), partition=1, timestamp_ms=now)
    view = await view_of(scene)
    assert view == {"start": 0, "later": 0, "tie": 1}
    await write(scene, ("later", "2"), timestamp_ms=now - 2)  # it replaces the winner, and loses
    await refresh(view)
    assert view["later"] == 1


async def test_keys_values_and_items_are_snapshots(scene):
    await write(scene, ("a", "1"), ("b", "2"))
    view = await view_of(scene)
    keys, values, items, iterator = view.keys(), view.values(), view.items(), iter(view)
    await write(scene, ("a", None), ("b", "3"), ("c", "4"), ("d", "5"))
    await refresh(view)
    assert (list(keys), list(iterator), list(values), dict(items)) == (["a", "b"], ["a", "b"], [1, 2], {"a": 1, "b": 2})


async def test_other_threads_can_iterate_while_records_arrive(scene):
    def iterate_until_the_last_record():
        while "last" not in view:
            assert all(key == f"k{value % 500}" for key, value in view.items() if key != "last")

    view = await view_of(scene)
    readers = asyncio.gather(*(asyncio.to_thread(iterate_until_the_last_record) for _ in range(2)))
    try:
        await write(scene, *((f"k{number % 500}", str(number) if number % 3 else None) for number in range(3000)))
    finally:
        await write(scene, ("last", "0"))
    await readers


@pytest.mark.parametrize("bad", ["not JSON", '{"town": "Ulm"}'], ids=["ValueError", "KeyError"])
async def test_an_unreadable_value_fails_only_its_own_lookup_until_it_is_replaced(scene, bad):
    await write(scene, ("bad", '{"city": "Old"}'), ("bad", bad), ("good", '{"city": "Bonn"}'))
    view = await view_of(scene, value_deserializer=lambda data: json.loads(data)["city"])
    assert (view["good"], sorted(view), "bad" in view) == ("Bonn", ["bad", "good"], True)
    for read in (lambda: view["bad"], lambda: view.get("bad"), view.items, view.values):
        with pytest.raises(UnreadableRecord, match=f"value at offset 1 of {scene.name}-0: .*Error") as caught:
            read()
        assert not isinstance(caught.value, LookupError)
    await write(scene, ("bad", '{"city": "Kiel"}'))
    await refresh(view)
    assert view == {"bad": "Kiel", "good": "Bonn"}


@pytest.mark.parametrize(("key", "problem"), [("not JSON", "JSONDecodeError"), ("[1]", "unhashable")])
async def test_an_unreadable_or_unhashable_key_fails_the_whole_view(scene, key, problem):
    await write(scene, ("1", "1"))
    view = await view_of(scene, key_deserializer=json.loads)
    await write(scene, (key, "2"))
    for wait in (refresh(view), view_of(scene, key_deserializer=json.loads)):
        with pytest.raises(UnreadableRecord, match=f"key at offset 1 of {scene.name}-0: .*{problem}"):
            await wait
    for read in (lambda: view[1], lambda: view.get(1), lambda: 1 in view, view.__len__, view.__iter__, view.items):
        with pytest.raises(UnreadableRecord):
            read()


async def test_a_topic_that_was_created_again_replaces_the_values(scene):
    async def create():
        return await scene.admin.create_topic(scene.name, partitions=1)

    await write(scene, ("old", "1"))
    view = await view_of(scene)
    await scene.admin.delete_topic(scene.name)
    await until(create, ignoring=Exception)
    await write(scene, ("new", "1"), ("newer", "2"), producer=await scene.new_producer())
    await refresh(view)
    assert view == {"new": 1, "newer": 2}


async def test_a_view_starts_at_the_first_record_that_is_left(scene):
    await write(scene, ("deleted", "1"), ("kept", "2"))
    await scene.admin.delete_records({TopicPartition(scene.name, 0): 1})
    assert await view_of(scene) == {"kept": 2}


async def test_a_trim_removes_its_keys_without_a_new_load(scene, caplog):
    await write(scene, ("first", "1"), ("again", "1"), ("second", "2"), ("again", "2"))
    await write(scene, ("other", "3"), partition=1)
    view = await view_of(scene)
    await scene.admin.delete_records({scene.first: 2})
    await refresh(view)
    assert view == {"second": 2, "again": 2, "other": 3}
    await scene.admin.delete_records({scene.first: 3, scene.second: 1})
    await until(lambda: view == {"again": 2})
    assert "loads its topic again" not in caplog.text


@pytest.mark.parametrize(
    ("configs", "expiry"),
    [({}, "retention.ms=604800000"), ({"retention.ms": "-1", "retention.bytes": "100"}, "retention.bytes=100")],
)
async def test_a_topic_whose_records_expire_must_be_compacted(scene, configs, expiry):
    topic, _ = await scene.topic("-expiring", **configs)
    await until(lambda: view_is_empty(scene, topic, require_compaction=False), ignoring=UnknownTopicOrPartition)
    with pytest.raises(InvalidConfig, match=rf"\({expiry}\).*topics alter {topic} .*require_compaction=False"):
        await view_of(scene, topic)


@pytest.mark.parametrize(
    "configs",
    [{"cleanup.policy": "compact"}, {"cleanup.policy": "delete,compact"}, {"retention.ms": str(2**63 - 1)}],
)
async def test_a_compacted_topic_and_one_without_a_limit_open(scene, configs):
    topic, _ = await scene.topic("-lasting", **configs)
    await until(lambda: view_is_empty(scene, topic), ignoring=UnknownTopicOrPartition)


async def view_is_empty(scene, topic, **options):
    return await view_of(scene, topic, **options) == {}


async def test_a_closed_view_gives_no_old_values(scene):
    await write(scene, ("a", "1"))
    view = await view_of(scene)
    await view.close() if hasattr(view, "__aenter__") else view.close()
    with pytest.raises(ClientClosed):
        view.get("a")
    with pytest.raises(ClientClosed):
        await refresh(view)
