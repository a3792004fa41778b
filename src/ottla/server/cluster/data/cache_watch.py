"""Notices that a partition's cached files were deleted or cut short, and has the partition loaded again.

The broker knows from memory how many bytes each cached segment has. If a file has fewer, for example because a cleanup
job has emptied the directory, a read would find no records there, and a consumer would wait for ever. Nothing is lost,
because the database and the store have all committed records. So each read first compares its file's size.

The partition then takes the steps of a handover to this broker, which ends with a fresh copy. Its waiting records are
committed first. If they are missing from the cache too, that commit fails, and ends the lease like any failed write.
"""

import asyncio
import logging
import os
from collections.abc import Callable, Collection, Iterable

from ottla.errors import NotLeaderOrFollower
from ottla.model import TopicPartition
from ottla.server.cluster.data.partition import LedPartition
from ottla.server.storage.remote import Segment
from ottla.server.storage_interface import Offload

_log = logging.getLogger(__name__)


class CacheWatch:
    """Checks the partitions of one lease. `reload` must resign its partitions, and lead them again in a new term."""

    def __init__(self, offload: Offload, reload: Callable[[Collection[TopicPartition]], None]) -> None:
        self._offload = offload
        self._reload = reload
        self._incomplete: set[LedPartition] = set()
        """Their reload begins in the next turn of the event loop, because a request may be using them now."""

    def require(self, partition: LedPartition, segments: Iterable[Segment]) -> None:
        """Raise `NotLeaderOrFollower` unless these segments are complete. Clients retry after that error."""
        if not self._check(partition, segments):
            raise NotLeaderOrFollower(f"{partition.log.partition} is being loaded again")

    async def check_all(self, partitions: Iterable[LedPartition]) -> None:
        """Find the losses that no read reveals. Packing and sealing need those files too."""
        for partition in list(partitions):
            if partition.is_serving:
                self._check(partition, partition.log.segments)
            await asyncio.sleep(0)

    def _check(self, partition: LedPartition, segments: Iterable[Segment]) -> bool:
        if partition in self._incomplete:
            return False
        loss = next(filter(None, map(_describe_loss, segments)), None)
        if loss is None:
            return True
        _log.warning("the cached copy of %s is incomplete, and will be loaded again: %s", partition.log.partition, loss)
        if not self._incomplete:
            self._offload.call_soon(self._reload_incomplete)
        self._incomplete.add(partition)
        return False

    def _reload_incomplete(self) -> None:
        incomplete, self._incomplete = self._incomplete, set()
        self._reload({partition.log.partition for partition in incomplete if partition.is_serving})


def _describe_loss(segment: Segment) -> str | None:
    """Look at the path. An open descriptor would go on working after its file was deleted, until it is closed."""
    if not segment.size_bytes:  # its file is created at the first append
        return None
    path = segment.file.path
    try:
        size_bytes = os.stat(path).st_size
    except OSError as error:
        return f"{path}: {error.strerror}"
    return f"{path} has {size_bytes} bytes (expected {segment.size_bytes})" if size_bytes < segment.size_bytes else None
