"""After a crash with many logs, the volume is synced once and small logs are recovered after startup."""

from pathlib import Path

import pytest

from ottla.common.clock import Timers
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.log_config import LogConfig
from ottla.common.system import system
from ottla.model import TopicPartition
from ottla.server.storage.loader import DEFERRED_BYTES, MANY_LOGS
from ottla.testing.clock import START_WALL_MS, ManualClock
from ottla.testing.memory import MemoryFileSystem
from tests.server.storage.disks import FaultyDisk
from tests.server.storage.harness import TOPIC_ID, ManualOffload, make_batch, start_manager
from tests.support.batches import batch

DATA = Path("/data")
PARTITIONS = [TopicPartition("t", number) for number in range(MANY_LOGS + 1)]
LARGE, TORN, INTACT = PARTITIONS[:3]


class Restarted(FaultyDisk):
    """A killed broker's files, and the manager that was started on them."""

    def __init__(self, *, can_sync_volume=True):
        memory = MemoryFileSystem(ManualClock(START_WALL_MS))
        killed = start_manager(DATA, filesystem=memory)
        for partition in PARTITIONS:
            killed.create(partition, TOPIC_ID, LogConfig())
            value = bytes(DEFERRED_BYTES if partition == LARGE else 1)
            killed.begin_append(partition, bytearray(batch(value)), leader_epoch=0)
        memory.open(f"{DATA}/{TORN}/{0:020}.log").append(make_batch()[:-1])
        self.can_sync_volume = can_sync_volume
        super().__init__(memory.kill())
        self.offload = ManualOffload()
        self.manager = start_manager(DATA, filesystem=self, offload=self.offload)

    @property
    def synced(self):
        return {Path(path).parent.name for path in self.paths("sync")}

    def sync_volume(self, path):
        return self.can_sync_volume

    def start_maintenance(self):
        self.manager.start_maintenance(Timers(), BrokerConfig.from_properties({"log.dirs": str(DATA)}))

    def stop_is_clean(self):
        self.manager.prepare_close()
        self.offload.run_all()
        self.manager.close()
        return self.exists(f"{DATA}/.kafka_cleanshutdown")


def test_a_small_log_is_recovered_before_its_first_use_and_synced_only_if_it_changed():
    broker = Restarted()
    assert list(broker.manager.loader.opened) == [LARGE]

    for partition in (TORN, INTACT):
        assert broker.manager.begin_append(partition, make_batch(), leader_epoch=0).base_offset == 1

    assert broker.size(f"{DATA}/{TORN}/{0:020}.log") == broker.size(f"{DATA}/{INTACT}/{0:020}.log")
    assert broker.synced == {str(TORN)}


def test_background_recovery_skips_deleted_logs_and_allows_a_clean_shutdown():
    broker = Restarted()
    broker.start_maintenance()
    broker.manager.delete(TORN)

    broker.offload.run_all()

    assert broker.stop_is_clean()
    assert broker.size(f"{DATA}/{INTACT}/{0:020}.timeindex") > 0


def test_a_shutdown_during_background_recovery_leaves_the_rest_to_the_next_startup():
    broker = Restarted()
    broker.start_maintenance()

    assert not broker.stop_is_clean()
    assert start_manager(DATA, filesystem=broker).log(TORN).truncated_bytes > 0


@pytest.mark.slow
def test_without_a_volume_sync_every_log_is_recovered_and_synced_at_startup():
    broker = Restarted(can_sync_volume=False)

    assert not broker.manager.needs_recovery
    assert broker.synced == {str(partition) for partition in PARTITIONS}


def test_a_log_on_another_volume_is_synced_separately(monkeypatch):
    monkeypatch.setattr("ottla.server.storage.loader.MANY_LOGS", 1)
    monkeypatch.setattr(Restarted, "volume_id", lambda _, path: int(path.endswith(f"/{INTACT}")))

    assert Restarted().synced == {str(INTACT)}


def test_a_missing_volume_is_not_reported_as_synced(tmp_path):
    assert not system.sync_volume(str(tmp_path / "missing"))
