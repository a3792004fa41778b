"""Equivalent forms of an argument work, and mistakes are reported at the call."""

import asyncio
import math
from array import array
from collections import namedtuple
from decimal import Decimal
from functools import partial

import pytest

from ottla import decode
from ottla.acls import Acl, AclFilter, Operation
from ottla.client import (
    ClientProperties,
    ConnectionSettings,
    Consumer,
    FetchSettings,
    IsolationLevel,
    ProducerSettings,
    TopicPartition,
    sync,
)
from ottla.client.admin import NewTopic
from ottla.client.partitioner import partition_for_key
from ottla.commitlog import CommitLog, read_log
from ottla.errors import UnknownTopicOrPartition


def test_a_consumer_accepts_lists(ottla_broker):
    ottla_broker.produce("orders", b"coffee")
    partition = TopicPartition("orders", 0)
    with sync.Consumer(
        ottla_broker.address, group="g", enable_auto_commit=True, auto_offset_reset="earliest"
    ) as consumer:
        consumer.subscribe(["orders"])
        assert consumer.next_record(30_000).value == b"coffee"
        consumer.commit()
        assert consumer.committed([partition])[partition].offset == 1
        assert consumer.committed([]) == {}
        consumer.seek_to_beginning([])
        assert consumer.position(partition) == 1
        consumer.pause(("orders", 0))
        consumer.seek_to_beginning({partition})
        consumer.resume((partition,))
        assert consumer.next_record(30_000).value == b"coffee"


def test_a_name_is_not_split_into_characters(ottla_broker):
    ottla_broker.produce("a", b"kept")
    with sync.Admin(ottla_broker.address) as admin, pytest.raises(TypeError, match="expected a list of names"):
        admin.call(lambda it: it.delete_topics("ab"))
    assert len(ottla_broker.records("a")) == 1


def test_deserialize_is_any_truth_value(ottla_broker):
    async def read(deserialize):
        async with Consumer(ottla_broker.address, auto_offset_reset="earliest", value_deserializer=len) as consumer:
            await consumer.assign_topics("orders")
            return (await consumer.next_record(30_000, deserialize=deserialize)).value

    ottla_broker.produce("orders", b"coffee")
    assert [asyncio.run(read(deserialize)) for deserialize in (0, 1)] == [b"coffee", 6]


@pytest.mark.parametrize("level", [1, "read_committed", "READ_COMMITTED"])
def test_an_enum_may_be_given_by_number_or_name(level):
    assert FetchSettings(isolation_level=level).isolation_level is IsolationLevel.READ_COMMITTED


def test_loosely_typed_settings_keep_working():
    settings = ProducerSettings(buffer_memory=1e8 / 3, max_block_ms=math.inf, enable_idempotence=0, linger_ms=0.5)
    assert (settings.buffer_memory, settings.max_block_ms, settings.linger_ms) == (33_333_334, 2**63 - 1, 0.5)
    assert settings.enable_idempotence is False
    assert ConnectionSettings(ssl=True, client_id=None).ssl.check_hostname


def test_tuples_and_types_of_other_libraries_are_converted(ottla_broker):
    ottla_broker.produce("orders", b"coffee")
    foreign = namedtuple("OffsetAndMetadata", "offset metadata leader_epoch")
    with sync.Consumer(
        ottla_broker.address, group="g", enable_auto_commit=True, auto_offset_reset="earliest"
    ) as consumer:
        consumer.assign([("orders", 0)])
        assert consumer.next_record(math.inf).value == b"coffee"
        assert consumer.next_record(-0.5) is None
        consumer.commit({("orders", 0): foreign(1, None, -1)})
        assert consumer.committed() == {("orders", 0): (1, -1, "")}
        with pytest.raises(TypeError, match="partition of an item of partitions has type str; expected an integer"):
            consumer.assign([("orders", "0")])


def test_headers_are_stored_as_given_or_refused(ottla_broker):
    with sync.Producer(ottla_broker.address) as producer:
        for headers in (("id", "42"), ["id"], {"id": 42}, [(b"id", b"42")]):
            with pytest.raises(TypeError, match="headers"):
                producer.send("orders", b"", headers=headers)
        for headers in ({"id": b"42"}, [map(str.strip, ["id", " 42"])], zip(["id"], [b"42"], strict=True)):
            producer.send("orders", b"", headers=headers)
    assert [record.headers for record in ottla_broker.records("orders")] == [(("id", b"42"),)] * 3


def test_mistakes_that_would_only_show_in_the_background_are_refused(ottla_broker):
    with pytest.raises(ValueError, match="compression_level"):
        sync.Producer(ottla_broker.address, settings=ProducerSettings(compression_type="gzip", compression_level=12))
    for callback in (asyncio.sleep, partial(asyncio.sleep, 0)):
        with pytest.raises(TypeError, match="never awaited"):
            Consumer(ottla_broker.address, on_retry=callback)


def test_only_a_producer_creates_topics_by_default(ottla_broker):
    address, cluster = ottla_broker.address, ClientProperties({"retry.backoff.ms": 1}).cluster_settings()
    with sync.Consumer(address, cluster=cluster) as consumer, pytest.raises(UnknownTopicOrPartition):
        consumer.assign_topics("misspelt")
    with sync.Producer(address, cluster=cluster) as producer, sync.Admin(address, cluster=cluster) as admin:
        admin.list_offsets({("misspelt", 0): 0})
        producer.send("orders", b"")
        assert [topic.name for topic in admin.list_topics()] == ["orders"]


def test_a_commit_log_takes_paths_generators_and_buffers(tmp_path):
    with CommitLog(tmp_path / "log") as log:
        log.append_many(iter([array("H", [0, 0]), b"next"]))
    assert [record.value for record in read_log(tmp_path / "log")] == [bytes(4), b"next"]


def test_decode_refuses_an_isolation_level_that_it_would_ignore():
    with pytest.raises((TypeError, ValueError), match="IsolationLevel"):
        decode(b"", 0, 0, isolation_level="read_committed")


def test_a_property_in_bytes_is_decoded():
    assert ClientProperties({"client.id": b"shop"}).get("client.id") == "shop"


@pytest.mark.parametrize("kind", [sync.Consumer, sync.ShareConsumer])
def test_a_subscription_that_can_never_match_is_refused(ottla_broker, kind):
    with kind(ottla_broker.address, group="g") as consumer:
        for name in ("orders,payments", "^orders.*", ""):
            with pytest.raises(ValueError, match="not a topic name"):
                consumer.subscribe(name)


def test_an_oversized_topic_name_does_not_break_metadata_refreshes(ottla_broker):
    with sync.Admin(ottla_broker.address) as admin:
        with pytest.raises(ValueError, match="exceeds the limit"):
            admin.list_offsets({("x" * 40_000, 0): 0})
        assert admin.groups.list_groups() == []


def test_counts_that_contradict_the_assignments_are_refused():
    assert NewTopic("orders", 1, 1, assignments={0: [1]}).partitions == 1
    with pytest.raises(ValueError, match="contradicts"):
        NewTopic("orders", 5, assignments={0: [1]})


def test_a_fetch_limit_of_zero_still_returns_a_batch(ottla_broker):
    ottla_broker.produce("orders", b"coffee")
    settings = FetchSettings(max_partition_fetch_bytes=0, auto_offset_reset="earliest")
    with sync.Consumer(ottla_broker.address, settings=settings) as consumer:
        consumer.assign_topics("orders")
        assert consumer.next_record(30_000).value == b"coffee"


def test_a_duration_beyond_64_bits_stands_for_the_upper_limit():
    assert ProducerSettings(max_block_ms=1e30) == ProducerSettings(max_block_ms=2**63 - 1)


@pytest.mark.parametrize("given", [{"enable_idempotence": "false"}, {"linger_ms": None}, {"linger_ms": Decimal(1)}])
def test_a_setting_of_the_wrong_type_is_refused(given):
    with pytest.raises(TypeError, match=f"{next(iter(given))} has type"):
        ProducerSettings(**given)


def test_admin_refuses_what_a_broker_would_misread(ottla_broker):
    with sync.Admin(ottla_broker.address) as admin:
        with pytest.raises(TypeError, match="AclFilter"):
            admin.acls.delete([()])
        with pytest.raises(ValueError, match="empty"):
            admin.users.set_password("ann", "")
        with pytest.raises(ValueError, match="Stable"):
            admin.groups.list_groups(states=["stabel"])


def test_acls_match_with_plain_codes():
    acl = Acl("User:ann", 3, 2, "pay", 4, 3)
    assert acl.applies_to("User:ann", "::1", int(Operation.DESCRIBE))
    assert AclFilter(name="payroll", pattern=2).matches(acl)


def test_a_key_needs_a_positive_partition_count():
    with pytest.raises(ValueError, match="partition_count"):
        partition_for_key(b"key", -3)


def test_a_misspelled_property_is_logged_once(caplog):
    properties = ClientProperties({"isolation_level": "read_committed"})
    properties.fetch_settings()
    properties.cluster_settings()
    assert caplog.text.count("did you mean isolation.level?") == 1
