"""Opens a stopped broker's directories as the source of a cluster import."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing

from ottla.common.clock import SystemClock
from ottla.common.config.broker_config import BrokerConfig
from ottla.server.broker.runtime.loop import LoopOffload, LoopTimers
from ottla.server.cluster.tools.import_source import ImportSource
from ottla.server.engines.local import LocalEngine
from ottla.server.storage.backup.manifest import find_manifest
from ottla.server.storage.backup.state import read_backup_time, read_retention, read_state


class _SourceEngine(LocalEngine):
    def source(self) -> ImportSource:
        metadata = self._metadata
        retention = read_retention(self._filesystem, self._metadata_log.directory.path)
        return ImportSource(
            metadata=metadata.state,
            metadata_end=self._metadata_log.next_offset,
            settings=metadata.settings,
            logs=self._log,
            filesystem=self._filesystem,
            retention=retention,
            backup_ms=self._find_backup_time(),
        )

    def _find_backup_time(self) -> int | None:
        home = self._metadata_log.directory.path
        if self._is_restored:
            return read_backup_time(self._filesystem, home)
        if read_state(self._filesystem, home) is None:
            return None
        manifest = find_manifest(self._filesystem, home)
        return 0 if manifest is None else manifest.time_ms  # if the age is unknown, all get their whole retention again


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
