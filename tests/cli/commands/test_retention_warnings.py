"""A command stops before records expire because of it, and is silent otherwise."""

import asyncio
import json
import re
import time

import pytest

from ottla.client import Admin, TopicPartition, sync
from ottla.server.registry.storage.kafka_topic import KafkaTopic
from ottla.server.registry.storage.store import RegistryStore, UnsuitableTopic
from tests.cli.harness import Ottla
from tests.toolkit.manage.support import produce_without_timestamps

DAY_MS = 86_400_000
LAG = "min.compaction.lag.ms"
LAGGING = f"cleanup.policy=compact {LAG}={DAY_MS}"


@pytest.fixture
def ottla(ottla_broker, capsys, monkeypatch):
    harness = Ottla(capsys, monkeypatch)
    return lambda line, **options: harness(*line.split(), "--strict", "-b", ottla_broker.address, **options)


def days_ago(days):
    return int(time.time() * 1000) - days * DAY_MS


def create(broker, name, settings, ages_in_days):
    with sync.Admin(broker.address) as admin:
        admin.create_topic(name, partitions=2, configs=dict(one.split("=") for one in settings.split()))
    with sync.Producer(broker.address) as producer:
        for days in ages_in_days:
            producer.send(name, b"v" * 600_000, key=b"k", partition=1, timestamp_ms=days_ago(days))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "ages_in_days", "command", "stops"),
    [
        ("", [3, 0], f"configs set topic t retention.ms={DAY_MS}", True),
        ("", [3], f"topics alter t --config retention.ms={DAY_MS}", True),
        ("", [3], f"configs set topic t retention.ms={DAY_MS} --force", False),
        ("", [3], f"configs set topic t retention.ms={5 * DAY_MS}", False),
        ("", [], f"configs set topic t retention.ms={DAY_MS}", False),
        ("", [3], "configs set topic t retention.ms=-1", False),
        ("retention.ms=-1", [9], "configs unset topic t retention.ms", True),
        ("retention.ms=-1", [9], "topics alter t --unset retention.ms", True),
        ("retention.ms=-1", [3], "configs unset topic t retention.ms", False),
        ("ottla.required.groups=a", [3], f"configs set topic t retention.ms={DAY_MS}", False),
        ("", [0, 0], "configs set topic t retention.bytes=1100000", True),
        ("", [0], "configs set topic t retention.bytes=1100000", False),
        ("ottla.required.groups=a", [0, 0], "configs set broker default log.retention.bytes=1100000", False),
        ("", [0], "configs set topic t cleanup.policy=compact", True),
        (LAGGING, [0], f"configs set topic t {LAG}=1000", True),
        (LAGGING, [0], f"topics alter t --unset {LAG}", True),
        (LAGGING, [0], f"configs set topic t {LAG}={2 * DAY_MS}", False),
        (LAGGING, [0], f"configs set broker default log.cleaner.{LAG}=0", False),
        (LAGGING, [], f"configs set topic t {LAG}=0", False),
        (f"{LAG}={DAY_MS}", [0], f"configs set topic t {LAG}=0", False),
        ("cleanup.policy=compact", [9], "configs unset topic t cleanup.policy", True),
        ("cleanup.policy=compact", [3], "configs unset topic t cleanup.policy", False),
        ("cleanup.policy=compact", [3], f"configs set topic t retention.ms={DAY_MS}", False),
        ("", [3], f"configs set broker default log.retention.ms={DAY_MS}", True),
        ("", [3], f"configs set broker 1 log.retention.ms={DAY_MS}", True),
        ("retention.ms=-1", [3], f"configs set broker default log.retention.ms={DAY_MS}", False),
    ],
)
def test_a_change_stops_if_it_deletes_records(ottla_broker, ottla, settings, ages_in_days, command, stops):
    create(ottla_broker, "t", settings, ages_in_days)
    before = ottla("configs get topic t --all").out
    result = ottla(command)
    if stops:
        assert (result.code, "permanently deletes up to " in result.err) == (1, True)
        assert ottla("configs get topic t --all").out == before
    else:
        assert (result.code, result.err) == (0, "")


def test_a_change_counts_the_records_and_what_each_group_has_not_read(ottla_broker, ottla):
    create(ottla_broker, "t", "", [3, 3, 3, 0])
    with sync.Admin(ottla_broker.address) as admin:
        for group, offset in (("behind", 1), ("ahead", 3)):
            admin.groups.commit(group, {TopicPartition("t", 1): offset})
    shorter = ottla(f"configs set topic t retention.ms={DAY_MS}").err
    assert "up to 3 records of t. Group 'behind' has yet to read up to 2 of them. Records that arrive" in shorter
    smaller = ottla("configs set topic t retention.bytes=1300000").err
    assert "up to 4 records of t. Group 'behind' has yet to read up to 3 of them. Group 'ahead' has yet" in smaller
    assert "only the oldest 1,100," in smaller


def test_a_change_names_every_group_and_counts_what_expires_in_ten_minutes(ottla_broker, ottla):
    create(ottla_broker, "t", "", [0])
    with sync.Admin(ottla_broker.address) as admin:
        for number in range(7):
            admin.groups.commit(f"g{number}", {TopicPartition("t", 0): 0})
    assert ottla("configs set topic t retention.ms=900000").err == ""
    assert ottla("configs set topic t retention.ms=120000").err.count("has yet to read up to 1 of them") == 7


def test_the_count_includes_older_records_without_a_timestamp(ottla_broker, ottla):
    ottla_broker.create_topic("t", partitions=1)
    produce_without_timestamps(ottla_broker.address, "t", 3)
    ottla_broker.produce("t", "v", timestamp_ms=days_ago(3))
    assert "deletes up to 4 records" in ottla(f"configs set topic t retention.ms={DAY_MS}").err


def test_offsets_that_compaction_has_emptied_do_not_stop_a_change(ottla_broker, ottla):
    settings = {"cleanup.policy": "compact,delete", "segment.ms": 30_000, "min.cleanable.dirty.ratio": 0}
    ottla_broker.create_topic("t", partitions=1, configs=settings)
    ottla_broker.produce("t", "old", key="a", timestamp_ms=days_ago(3))
    ottla_broker.produce("t", "new", key="a")
    ottla_broker.advance(31)  # after a minute, the command would take the next record for that of a fast clock
    ottla_broker.produce("t", "rolls", key="b")
    ottla_broker.advance(61)
    assert [record.offset for record in ottla_broker.records("t")] == [1, 2]
    result = ottla(f"configs set topic t retention.ms={DAY_MS}")
    assert (result.code, result.err) == (0, "")


def test_a_change_stops_if_it_deletes_only_records_without_a_timestamp(ottla_broker, ottla):
    ottla_broker.create_topic("t", partitions=1)
    produce_without_timestamps(ottla_broker.address, "t", 3)
    ottla_broker.produce("t", "v")
    assert "deletes up to 3 records" in ottla(f"configs set topic t retention.ms={DAY_MS}").err


@pytest.mark.parametrize("minutes_ahead", [9, 50])
def test_a_record_from_the_future_does_not_keep_a_log(ottla_broker, ottla, minutes_ahead):
    ottla_broker.produce("t", "v", timestamp_ms=days_ago(0) + minutes_ahead * 60_000)
    assert "deletes up to 1 record" in ottla("configs set topic t retention.ms=120000").err
    ottla("configs set topic t retention.ms=120000 --force")
    ottla_broker.advance(500)
    assert ottla_broker.records("t") == []


@pytest.mark.parametrize(("seconds_ahead", "count"), [(0, 4), (30, 4), (300, 10), (3000, 10)])
def test_a_record_of_a_fast_clock_makes_the_whole_log_count(ottla_broker, ottla, seconds_ahead, count):
    for seconds in [-3600] * 4 + [0] * 3 + [seconds_ahead] + [0] * 2:
        ottla_broker.produce("t", "v", partition=0, timestamp_ms=days_ago(0) + seconds * 1000)
    assert f"deletes up to {count} records" in ottla("configs set topic t retention.ms=1200000").err


def test_a_lower_compaction_lag_of_the_broker_stops_for_the_compacted_topics(ottla_broker, ottla):
    create(ottla_broker, "table", "cleanup.policy=compact", [0, 0])
    create(ottla_broker, "events", "", [0])
    assert ottla(f"configs set broker default log.cleaner.{LAG}={DAY_MS}").err == ""
    result = ottla(f"configs unset broker default log.cleaner.{LAG}")
    assert (result.code, "up to 2 records of table. Records" in result.err) == (1, True)


def test_the_command_that_the_registry_advises_for_its_topic_works_as_printed(ottla_broker, ottla):
    async def check_topic():
        async with Admin(ottla_broker.address) as admin:
            await RegistryStore(KafkaTopic(admin)).check_topic()

    ottla_broker.create_topic("_schemas", partitions=1, configs={"cleanup.policy": "delete"})
    ottla_broker.produce("_schemas", "{}", key="{}", partition=0)
    with pytest.raises(UnsuitableTopic) as refusal:
        asyncio.run(check_topic())
    result = ottla(re.search("run `ottla (.+)`", str(refusal.value))[1])
    assert (result.code, result.err) == (0, "")
    asyncio.run(check_topic())


@pytest.mark.parametrize(("value", "age_in_days", "expires"), [("", 9, True), ("", 3, False), ("b", 9, False)])
def test_dropping_a_required_group_counts_the_records_that_expire_now(ottla_broker, ottla, value, age_in_days, expires):
    create(ottla_broker, "t", "ottla.required.groups=a,b", [age_in_days])
    result = ottla(f"configs set topic t ottla.required.groups={value}")
    assert (result.code, "permanently deletes up to 1 record of t" in result.err) == (1, expires)


def test_unsetting_a_broker_default_stops_for_the_topics_that_followed_it(ottla_broker, ottla):
    assert ottla("configs set broker default log.retention.ms=-1").err == ""
    create(ottla_broker, "old", "", [9])
    create(ottla_broker, "recent", "", [3])
    assert "up to 1 record of old. Records" in ottla("configs unset broker default log.retention.ms").err


@pytest.mark.parametrize(
    ("value", "stops"),
    [(value, True) for value in (7, 168, 3600, 86_400, 604_800, 2_592_000, 31_536_000)]
    + [(value, False) for value in (0, 1, 100, 1500, 30_000, 90_000, 3_600_000, DAY_MS, 365 * DAY_MS)],
)
def test_a_retention_stops_a_command_only_if_it_is_round_in_a_larger_unit(ottla, value, stops):
    assert ottla(f"topics create t -c retention.ms={value}").code == int(stops)


def test_an_invalid_change_gets_only_its_error(ottla_broker, ottla):
    create(ottla_broker, "t", "", [3])
    for line in ("configs set topic t retention.ms=soon", f"configs set topic missing retention.ms={DAY_MS}"):
        result = ottla(line)
        assert (result.code, "warning" in result.err) == (1, False)


@pytest.mark.parametrize(
    ("settings", "age_in_days", "stops"),
    [
        ("", 9, True),
        ("ottla.required.groups=a", 9, False),
        ("", 3, False),
        ("retention.ms=-1", 9, False),
        ("cleanup.policy=compact", 9, False),
        ("message.timestamp.type=LogAppendTime", 9, False),
    ],
)
def test_produce_stops_at_records_past_the_retention(ottla_broker, ottla, tmp_path, settings, age_in_days, stops):
    create(ottla_broker, "t", settings, [])
    lines = [json.dumps({"key": "k", "value": "v", "timestamp_ms": days_ago(days)}) for days in (0, age_in_days) * 2]
    (tmp_path / "records").write_text("\n".join(lines))
    result = ottla(f"produce t {tmp_path / 'records'} --input json --json")
    assert (result.code, json.loads(result.out)["records"]) == ((1, 0) if stops else (0, 4))
    assert result.err.count("already past the retention of t") == stops
