"""The simulation passes with the journal, and fails if its sync or its replay is removed."""

import gc
from unittest.mock import patch

import pytest

from ottla.server.storage.journal.replay import _Replay
from ottla.server.storage.log import resume_points
from tests.simulation.audit import Auditor
from tests.simulation.disk import DiskFile
from tests.simulation.model import Violation
from tests.simulation.power_cuts import power_cuts
from tests.simulation.world import World

# Killed processes leave coroutines and generators behind, which fail when they are collected.
pytestmark = pytest.mark.filterwarnings(
    "ignore:coroutine .* was never awaited", "ignore::pytest.PytestUnraisableExceptionWarning"
)

SETTINGS = {
    "log.dirs": "/data,/more",
    "log.cleaner.backoff.ms": 2_000,
    "log.retention.check.interval.ms": 3_000,
    "offsets.topic.num.partitions": 1,
    "transaction.state.log.num.partitions": 1,
}
COMPACTED = {"cleanup.policy": "compact", "segment.ms": 4_000, "min.cleanable.dirty.ratio": 0.01}


@pytest.fixture(autouse=True)
def collect_what_killed_processes_leave():
    """Otherwise a later test would collect it, without the filters above."""
    yield
    gc.collect()


def simulate(seed):
    async def scenario(world):
        await world.machine.start()
        auditor = Auditor(world, "auditor")
        await auditor.create("a", 1, COMPACTED)
        await auditor.create("b", 2, {"segment.ms": 6_000, "retention.ms": 10_000 if seed % 3 == 2 else -1})
        await power_cuts(world, auditor)

    with patch.multiple(resume_points, INTERVAL_BYTES=200, _INTERVAL_BYTES_PER_PRODUCER=0):  # unless it is compiled
        World(seed, settings=SETTINGS | {"ottla.journal.bytes": 262_144 if seed % 2 else 32_768}).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_acknowledged_records_survive_power_cuts(seed):
    simulate(seed)


@pytest.mark.soak
@pytest.mark.parametrize("seeds", [range(3, 500)], ids=str)
def test_many_seeds(seeds):
    for seed in seeds:
        simulate(seed)


def sync_all_but_the_journal(file, sync=DiskFile.sync):
    if not file._path.endswith("ottla-journal"):
        sync(file)


@pytest.mark.slow
@pytest.mark.parametrize(
    "removal",
    [
        pytest.param((DiskFile, "sync", sync_all_but_the_journal), id="sync"),
        pytest.param((_Replay, "_restore", lambda *_, **__: None), id="replay"),
    ],
)
def test_the_simulation_fails_without(removal, monkeypatch):
    monkeypatch.setattr(*removal)
    with pytest.raises(Violation):
        for seed in range(10):
            simulate(seed)
