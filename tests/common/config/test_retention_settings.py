"""The record of the retention settings, which keeps a default from deleting what the last broker has kept."""

import sys

import pytest

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.retention_settings import (
    describe_vanished_retention,
    extend_retention,
    format_retention,
    required_settings,
)

KEEP_MORE = [
    "log.retention.ms=-1",
    "log.retention.ms=604800001",
    "log.retention.minutes=10081",
    "log.retention.hours=169",
    "log.cleanup.policy=compact",
    "log.cleaner.delete.retention.ms=86400001",
    "log.cleaner.min.compaction.lag.ms=1",
    "offsets.retention.minutes=10081",
]
KEEP_LESS = ["log.retention.ms=1", "log.retention.minutes=10079", "offsets.retention.minutes=10079"]
KEEP_THE_SAME = ["log.retention.ms=604800000", "log.retention.minutes=10080", "log.cleanup.policy=compact,delete"]


def as_dict(*lines):
    return dict(line.split("=") for line in lines)


def config(*lines):
    return BrokerConfig.from_properties(as_dict(*lines))


@pytest.mark.parametrize("line", KEEP_MORE)
def test_a_broker_needs_each_setting_that_kept_more(line):
    stored = format_retention(config(line))
    assert required_settings(stored) == [line]
    assert f"with -o {line} " in describe_vanished_retention(stored, config())
    assert describe_vanished_retention(stored, config(line)) is None


@pytest.mark.parametrize("line", KEEP_LESS + KEEP_THE_SAME)
def test_no_other_setting_is_needed(line):
    stored = format_retention(config(line))
    assert stored == ""


def test_all_settings_are_stored_but_of_synonyms_only_the_one_that_applies():
    applied = ["log.retention.ms=-1", "offsets.retention.minutes=20000"]
    assert format_retention(config("log.retention.hours=1", *applied)).splitlines() == applied


def test_any_value_of_any_synonym_confirms_a_change_even_a_dynamic_one():
    stored = "log.retention.hours=200\n"
    assert describe_vanished_retention(stored, config("log.retention.minutes=1")) is None
    assert describe_vanished_retention(stored, config().with_changes({"log.retention.ms": "1"})) is None


def test_the_comments_of_an_earlier_release_are_no_settings():
    assert required_settings("# shorter: log.retention.ms=1\n") == []


def test_a_record_is_extended_by_the_valid_settings_that_keep_more():
    layers = [as_dict("log.retention.hours=-1", "num.partitions=3"), as_dict("log.cleanup.policy=compact")]
    layers += [as_dict("log.retention.ms=1"), as_dict("log.retention.ms=never")]
    assert (
        extend_retention("log.retention.hours=-1\n", layers) == "log.retention.hours=-1\nlog.cleanup.policy=compact\n"
    )


@pytest.mark.skipif(sys.platform == "win32", reason="there is no cluster mode")
def test_the_delete_delay_is_needed_only_with_a_bucket():
    database, delay = "ottla.cluster.database=postgresql:///ottla", "ottla.cluster.delete.delay.ms=172800001"
    bucket = "ottla.cluster.store=s3://bucket"
    stored = format_retention(config(database, bucket, delay))
    assert delay in describe_vanished_retention(stored, config(database, bucket))
    assert describe_vanished_retention(stored, config(database, "ottla.cluster.store=database")) is None
    assert describe_vanished_retention(stored, config()) is None


def test_a_broker_may_resume_compaction_that_the_last_one_had_paused():
    """Release 0.14.0 recorded this setting. It is no retention: the topics have asked for compaction themselves."""
    assert describe_vanished_retention("log.cleaner.enable=false\n", config()) is None
