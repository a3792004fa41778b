"""The journals of all log directories, from their replay at startup to their removal at shutdown."""

import logging
from collections.abc import Callable
from functools import partial

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.health.health import Problem, ProblemKind
from ottla.model import ZERO_TOPIC_ID, TopicId, TopicPartition
from ottla.server.storage.background_tasks import BackgroundTasks
from ottla.server.storage.fs.file_names import PARTITION_METADATA
from ottla.server.storage.journal.file import read_quorum_epoch, unapplied_names
from ottla.server.storage.journal.layout import FILE_NAME
from ottla.server.storage.journal.writer import Journal, JournaledLog
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.logdir.directory import LocalLogDirectory
from ottla.server.storage.partitions.registry import PartitionRegistry
lazy from ottla.server.storage.journal.replay import is_waiting, replay_journal

_log = logging.getLogger(__name__)


class Journals:
    """One `Journal` for each log directory. Call `replay` before anything else modifies the directories."""

    def __init__(
        self, registry: PartitionRegistry, context: LogContext, background: BackgroundTasks, config: BrokerConfig
    ) -> None:
        self._registry = registry
        self._context = context
        self._background = background
        self._max_bytes = config.integer("ottla.journal.bytes") if context.syncs_appends else 0
        self._by_directory: dict[LocalLogDirectory, Journal] = {}
        self._end_offsets: dict[TopicPartition, int] = {}

    def open(self) -> None:
        """Prepare a journal for each of the registry's directories, without creating files."""
        quorum_epoch = partial(read_quorum_epoch, self._context.filesystem, self._registry.all_directories)
        for directory in self._registry.directories if self._max_bytes else ():
            journal = Journal(directory, self._max_bytes, self._context, self._background, quorum_epoch)
            self._by_directory[directory] = journal

    def replay(self, has_topic: Callable[[TopicId], bool] | None = None) -> None:
        """Apply and remove the journals that a crash left, whatever the settings are now. Raises `DirectoryError`."""
        filesystem = self._context.filesystem
        for directory in self._registry.directories:
            filesystem.remove(f"{directory.path}/{FILE_NAME}.tmp")
            for name in unapplied_names(filesystem, directory.path):
                self._replay(directory, name, has_topic)
            if filesystem.exists(f"{directory.path}/{FILE_NAME}"):
                self._replay(directory, FILE_NAME, has_topic)

    def _replay(self, directory: LocalLogDirectory, name: str, has_topic: Callable[[TopicId], bool] | None) -> None:
        filesystem, path = self._context.filesystem, f"{directory.path}/{name}"
        if name != FILE_NAME and not is_waiting(filesystem, path):
            message = f"{path} may hold acknowledged records; apply it with `ottla storage repair`, or delete it"
            self._context.health.report(Problem(ProblemKind.DATA_LOSS, path, message), _log)
            return
        replayed = replay_journal(filesystem, directory, self._registry.all_directories, has_topic, name)
        self._end_offsets.update(replayed.end_offsets)
        if replayed.problem is not None:
            self._context.health.report(Problem(ProblemKind.DATA_LOSS, path, f"{path} {replayed.problem}"), _log)

    def note_replayed(self) -> None:
        """Tell recovery how far the replayed logs were acknowledged. Call it once the logs' locations are final."""
        for partition, end_offset in self._end_offsets.items():
            location = self._registry.location(partition)
            location.acknowledged_offset, location.is_clean = end_offset, False
        self._end_offsets.clear()

    def attach(self, log: PartitionLog) -> None:
        """Connect a log that was just opened or moved to its directory's journal."""
        location = self._registry.location(log.partition)
        journal = self._by_directory.get(location.directory)
        if journal is not None and location.topic_id != ZERO_TOPIC_ID:
            log.journal = JournaledLog(journal, log, location.topic_id)
        if self._context.syncs_appends:
            # An earlier run may have left the topic id unsynced. Replay identifies the log by that id, and a later
            # topic of the same name would adopt a log that has none.
            log.pending_flush.add_created([f"{log.directory}/{PARTITION_METADATA}"], [log.directory])

    def observe(self, observer: Callable[[float], None]) -> None:
        """Report the duration of each sync, in seconds."""
        for journal in self._by_directory.values():
            journal.observer = observer

    def maintain(self) -> None:
        for journal in self._by_directory.values():
            journal.maintain()

    def close(self) -> set[LocalLogDirectory]:
        """Remove the journals after the final flushes. Returns the directories that keep theirs. Raises `OSError`."""
        return {directory for directory, journal in self._by_directory.items() if not journal.close()}
