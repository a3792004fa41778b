"""A topic that is deleted and created again in another log directory."""

import errno

import pytest

from ottla.common.config.log_config import LogConfig
from ottla.errors import KafkaStorageError
from ottla.model import TopicId
from tests.server.storage.disks import SimulatedPartition
from tests.server.storage.harness import TOPIC_ID, TP
from tests.server.storage.journal.harness import A, Storage


@pytest.mark.parametrize("is_killed", [False, True])
def test_the_removal_is_durable_before_the_successor_exists(is_killed):
    """Otherwise a power cut could leave the partition in both directories, and startup would fail."""
    storage = Storage()
    manager = storage.manager
    manager.loader.registry.prefer(A, manager.directories[1])
    manager.create(A, TopicId(b"deleted topic id"), LogConfig())
    storage.append(A, value=b"old")
    manager.delete(A)
    storage.files.history.clear()
    if is_killed:
        storage = Storage(storage.killed())
    storage.failing.add(("make_directory", "/data/t-0"))
    with pytest.raises(KafkaStorageError):
        storage.create(A)
    synced = storage.files.paths("sync_directory")
    assert synced == (["/data", "/more"] if is_killed else ["/more"])  # startup syncs each log directory


def test_the_successor_is_set_aside_durably_before_a_deletion_is_undone():
    storage = Storage()
    storage.create(A)
    storage.append(A, value=b"old")
    storage.manager.delete(A)
    storage.manager.loader.registry.prefer(A, storage.manager.directories[1])
    storage.manager.create(A, TopicId(b"successor's  id."), LogConfig())
    storage.append(A, value=b"new")
    history = [(call, path) for call, path, _ in Storage(storage.killed()).files.history]
    set_aside = history.index(("rename", "/more/t-0"))
    restored = history.index(("rename", f"/data/t-0.{TOPIC_ID.hex()}-delete"))
    assert ("sync_directory", "/more") in history[set_aside:restored]


def test_a_mount_point_with_the_log_of_another_topic_is_neither_emptied_nor_adopted():
    log = SimulatedPartition()
    log.append(b"only copy")
    before = log.files(".log", "partition.metadata")
    log.fail("rename", path=log.directory, error=errno.EBUSY)
    with pytest.raises(KafkaStorageError) as refusal:
        log.manager.create(TP, TopicId(bytes(15) + b"\x09"), log.config)
    assert log.files(".log", "partition.metadata") == before
    assert "mount point with another topic's log" in str(refusal.value)
