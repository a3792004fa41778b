"""A single broker's retention and size cap delete and refuse what a plain model does, on random logs."""

from pathlib import Path
from random import Random

import pytest

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.size_cap import SINGLE_CAP
from ottla.model import TopicId
from ottla.testing.clock import START_WALL_MS, ManualClock
from ottla.testing.memory import MemoryFileSystem
from tests.server.storage.cleanup.model import Model
from tests.server.storage.harness import LogHarness, trim

pytestmark = pytest.mark.usefixtures("tiny_caps")

PROPERTIES = {"log.cleaner.enable": "false", "log.retention.check.interval.ms": "10000"}


def start(model, clock, disk):
    harness = LogHarness(Path("/data"), clock=clock, filesystem=disk, properties=PROPERTIES)
    harness.manager.consult(lambda: model)
    for log in model.logs:
        harness.manager.create(log.partition, TopicId(log.partition.topic.encode() * 16), log.config)
    return harness


def compare(seed, *, applies_retention_first):
    clock = ManualClock(START_WALL_MS)
    model, disk = Model(Random(seed), START_WALL_MS), MemoryFileSystem(clock)
    harness = start(model, clock, disk)
    manager = harness.manager
    for log in model.logs:
        for segment in log.segments:
            manager.begin_append(log.partition, segment.batch, 0)
            manager.log(log.partition).roll()
        trim(manager, log.start, log.partition)
    harness.offload.run_all()

    def starts_after_checks():
        for _ in range(4):
            harness.advance(10)
        return {log.partition: manager.offsets(log.partition).log_start_offset for log in model.logs}

    model.apply_retention()
    if applies_retention_first:
        assert starts_after_checks() == model.starts(), seed
    manager.configure_maintenance(BrokerConfig.from_properties(PROPERTIES | model.settings(SINGLE_CAP)))
    model.apply_cap()
    assert starts_after_checks() == model.starts(), seed
    assert model.refused_by(manager.directory_admin.space) == model.blocked_topics(), seed


@pytest.mark.parametrize("applies_retention_first", [True, False], ids=["in turn", "at once"])
def test_retention_and_the_cap_agree_with_the_model(applies_retention_first):
    for seed in range(150):
        compare(seed, applies_retention_first=applies_retention_first)
