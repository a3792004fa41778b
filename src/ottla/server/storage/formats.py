"""On-disk formats other than Kafka's, selected per topic by `ottla.format`. Jafka's is the only one."""

from collections.abc import Iterator, Sequence
from typing import Protocol

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.log_config import LogConfig
from ottla.errors import KafkaStorageError
from ottla.model import (
    TopicPartition,
)
from ottla.server.storage.background_tasks import BackgroundTasks
from ottla.server.storage.flush.flusher import Flushable
from ottla.server.storage.fs.file_names import JAFKA_SUFFIX, LOG_SUFFIX, POSITIONS_NAME, file_offsets
from ottla.server.storage.fs.files import may_exist
from ottla.server.storage.loader import LogLoader
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.partitions.moves import LogMoves
from ottla.server.storage_interface import (
    RecordLog,
)
lazy from ottla.server.storage.jafka.log import JafkaLogSettings
lazy from ottla.server.storage.jafka.manager import JafkaLogs


class LogFormat(RecordLog, Protocol):
    """The logs of one format. `LogManager` owns their directories and drives their life cycle."""

    def recover(self) -> None:
        """Recover the logs that were not closed cleanly. Failures are logged, and raised when the log is used."""

    def apply_retention(self, background: BackgroundTasks) -> None:
        """Start a retention pass."""

    def note_config(self, partition: TopicPartition, config: LogConfig) -> None:
        """Apply changed topic settings to a partition's open files."""

    def discard(self, partition: TopicPartition) -> None:
        """Close a partition's files without flushing, because its directory is deleted or has moved."""

    def opened(self) -> Iterator[Flushable]:
        """Yield the open logs."""

    def prepare_close(self) -> None:
        """Stop retention and schedule final flushes."""

    def close(self) -> None:
        """Close all logs, which must be flushed. Raises `OSError`."""


class LogFormats:
    """Loads each format on first use, since most brokers need none."""

    __slots__ = ("_config", "_context", "_is_searched", "_jafka", "_loader", "_manager", "_moves")

    def __init__(
        self, manager: RecordLog, loader: LogLoader, moves: LogMoves, context: LogContext, config: BrokerConfig
    ) -> None:
        self._manager = manager
        self._loader = loader
        self._moves = moves
        self._context = context
        self._config = config
        self._jafka: JafkaLogs | None = None
        self._is_searched = False

    @property
    def jafka(self) -> JafkaLogs:
        if self._jafka is None:
            settings = JafkaLogSettings.from_config(self._config)
            self._jafka = JafkaLogs(self._manager, self._loader, self._moves, self._context, settings)
        return self._jafka

    def find(self, config: LogConfig) -> LogFormat | None:
        """Return a topic's format, or None for Kafka's."""
        return self.jafka if config.is_jafka else None

    def loaded(self) -> Sequence[LogFormat]:
        """Return the formats that may have open files."""
        return () if self._jafka is None else (self._jafka,)

    def in_use(self) -> Sequence[LogFormat]:
        """Return the formats that are loaded or that a partition uses."""
        locations = self._loader.registry.by_partition.values()
        return (self.jafka,) if any(location.config.is_jafka for location in locations) else self.loaded()

    def with_files(self) -> Sequence[LogFormat]:
        """Like `in_use`, but the first call also looks for mirrors that an earlier run has left."""
        formats = self.in_use()
        if not formats and not self._is_searched and self._has_jafka_files():
            formats = (self.jafka,)
        self._is_searched = True
        return formats

    def _has_jafka_files(self) -> bool:
        return any(
            may_exist(self._context.filesystem, f"{location.directory.partition_path(partition)}/{POSITIONS_NAME}")
            for partition, location in self._loader.registry.by_partition.items()
        )


def segment_suffix(config: LogConfig) -> str:
    """Return the suffix of a topic's segment files."""
    return JAFKA_SUFFIX if config.is_jafka else LOG_SUFFIX


def check_movable(partition: TopicPartition, config: LogConfig, file_names: Sequence[str]) -> None:
    """Raise `KafkaStorageError` if a partition has, or will get, files that a move would not copy."""
    if config.is_jafka or file_offsets(file_names, JAFKA_SUFFIX):
        raise KafkaStorageError(f"{partition} has Jafka's files, which cannot be moved to another log directory.")
