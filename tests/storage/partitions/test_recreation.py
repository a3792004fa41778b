"""A topic that is deleted and created again in another log directory."""

import pytest

from ottla.config.log_config import LogConfig
from ottla.errors import KafkaStorageError
from ottla.model import TopicId
from tests.storage.journal.harness import A, Storage


@pytest.mark.parametrize("is_killed", [False, True])
def test_the_removal_is_durable_before_the_successor_exists(is_killed):
    """Otherwise a power cut could leave the partition in both directories, and startup would fail."""
    storage = Storage()
    manager = storage.manager
    manager.loader.registry.prefer(A, manager.directories[1])
    manager.create(A, TopicId(b"deleted topic id"), LogConfig())
    storage.append(A, value=b"old")
    manager.delete(A)
    if is_killed:
        storage = Storage(storage.killed())
    storage.files.history.clear()
    storage.failing.add(("make_directory", "/data/t-0"))
    with pytest.raises(KafkaStorageError):
        storage.create(A)
    assert storage.files.paths("sync_directory") == ["/more"]
