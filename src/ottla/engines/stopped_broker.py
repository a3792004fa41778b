"""Opens a stopped broker's directories as the source of a cluster import."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing

from ottla.broker.runtime.loop import LoopOffload, LoopTimers
from ottla.clock import SystemClock
from ottla.cluster.tools.import_source import ImportSource
from ottla.config.broker_config import BrokerConfig
from ottla.engines.local import LocalEngine
from ottla.storage.backup.state import read_retention


class _SourceEngine(LocalEngine):
    def source(self) -> ImportSource:
        metadata = self._metadata
        retention = read_retention(self._filesystem, self._metadata_log.directory.path)
        return ImportSource(
            metadata.state, self._metadata_log.next_offset, metadata.settings, self._log, self._filesystem, retention
        )


@asynccontextmanager
async def open_stopped_broker(config: BrokerConfig) -> AsyncIterator[ImportSource]:
    """Lock the directories and recover them in memory, as a read-only broker does.

    Raises `StartError`, `MetadataRefused`, `KafkaStorageError` or `OSError`.
    """
    loop, clock = asyncio.get_running_loop(), SystemClock()
    with closing(LoopOffload(loop)) as offload, closing(LoopTimers(loop, clock)) as timers:
        engine = _SourceEngine(config, clock, timers, offload, filesystem=None, is_read_only=True)
        try:
            await engine.open()
            await engine.activate(())
            yield engine.source()
        finally:
            await engine.close()
