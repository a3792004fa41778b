"""Commands say when records are about to expire because of them, and are silent otherwise."""

import json
import time

import pytest

from ottla.client import sync
from tests.cli.harness import Ottla

DAY_MS = 86_400_000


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
    ("settings", "ages_in_days", "command", "warns"),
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
        ("", [0], "configs set topic t cleanup.policy=compact", True),
        ("cleanup.policy=compact", [9], "configs unset topic t cleanup.policy", True),
        ("cleanup.policy=compact", [3], "configs unset topic t cleanup.policy", False),
        ("cleanup.policy=compact", [3], f"configs set topic t retention.ms={DAY_MS}", False),
        ("", [3], f"configs set broker default log.retention.ms={DAY_MS}", True),
        ("", [3], f"configs set broker 1 log.retention.ms={DAY_MS}", True),
        ("retention.ms=-1", [3], f"configs set broker default log.retention.ms={DAY_MS}", False),
    ],
)
def test_a_change_warns_if_it_deletes_records(ottla_broker, ottla, settings, ages_in_days, command, warns):
    create(ottla_broker, "t", settings, ages_in_days)
    result = ottla(command)
    assert result.code == 0
    assert "deleted permanently. There are such records in t " in result.err if warns else not result.err


@pytest.mark.parametrize(("value", "age_in_days", "warns"), [("", 9, True), ("", 3, False), ("b", 9, False)])
def test_dropping_a_required_group_warns_of_records_that_expire_now(
    ottla_broker, capsys, monkeypatch, value, age_in_days, warns
):
    create(ottla_broker, "t", "ottla.required.groups=a,b", [age_in_days])
    line = f"configs set topic t ottla.required.groups={value} -b {ottla_broker.address}"
    result = Ottla(capsys, monkeypatch)(*line.split())
    assert (result.code, "There are such records in t " in result.err) == (0, warns)


def test_unsetting_a_broker_default_warns_for_the_topics_that_followed_it(ottla_broker, ottla):
    assert ottla("configs set broker default log.retention.ms=-1").err == ""
    create(ottla_broker, "old", "", [9])
    create(ottla_broker, "recent", "", [3])
    assert "There are such records in old (" in ottla("configs unset broker default log.retention.ms").err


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
