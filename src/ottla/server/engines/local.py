"""The engine for local disks: startup and shutdown of the log directories and the KRaft metadata log."""

import asyncio
import logging
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

from ottla.common.clock import Clock, Timers
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.log_config import LogConfig
from ottla.common.config.retention_settings import format_retention
from ottla.common.inputs.wording import shortened
from ottla.common.records.compression import Codec
from ottla.common.system.random_ids import random_uuid
from ottla.errors import KafkaError, KafkaStorageError
from ottla.model import TRANSACTION_TOPIC, TopicId, TopicPartition, format_uuid
from ottla.server.broker.broker import Broker
from ottla.server.broker.membership import LocalMembership
from ottla.server.broker.metadata.control import (
    kraft_version_body,
    leader_change_body,
    snapshot_footer_body,
    snapshot_header_body,
    voters_body,
)
from ottla.server.broker.metadata.decision import Decision
from ottla.server.broker.metadata.image import ListenerImage, MetadataView
from ottla.server.broker.metadata.local_controller import LocalController
from ottla.server.broker.metadata.lost_ids import epochs_to_skip, ids_to_skip, skip_lost_ids
from ottla.server.broker.metadata.quorum import QuorumListener, Voter
from ottla.server.broker.metadata.records import encode_record
from ottla.server.broker.metadata.registration import BrokerIdentity, format_records
from ottla.server.broker.metadata.restore_mark import begin_pause, decide_end_of_pause, read_pauses
from ottla.server.engines.base import EngineParts, ObserverFactory, StartError
from ottla.server.engines.host_name import local_host_name
from ottla.server.engines.protection import check_protection
from ottla.server.storage.backup.responder import BackupResponder, BackupStatus
from ottla.server.storage.backup.state import (
    check_usable,
    forget_restore,
    read_backup_time,
    read_retention,
    store_retention,
)
from ottla.server.storage.directory_watch import DirectoryWatch
from ottla.server.storage.fs.files import FileSystem, LocalFileSystem
from ottla.server.storage.inventory_stamp import write_stamps
from ottla.server.storage.kraft.log import MetadataLog, find_metadata_directory, metadata_log_config
from ottla.server.storage.kraft.snapshots import ControlBodies
from ottla.server.storage.logdir.checkpoint_files import CorruptCheckpoint
from ottla.server.storage.logdir.directory import (
    META_PROPERTIES,
    CorruptIdentity,
    DirectoryError,
    LocalLogDirectory,
    MetaProperties,
    check_known,
    check_none_lost,
)
from ottla.server.storage.logdir.metadata_progress import MetadataProgress, forget_progress, read_progress
from ottla.server.storage.logdir.quorum_state import CorruptQuorumState
from ottla.server.storage.logdir.reserve import release_reserve, renew_reserve
from ottla.server.storage.manager import LogManager
from ottla.server.storage.partitions.registry import directory_paths
from ottla.server.storage.state_store import LocalStateStore, ReadOnlyStateStore
from ottla.server.storage_interface import Offload, RetentionGuard, StateRecord
lazy from ottla.server.broker.adapters.jafka_topics import ByteLogs, take_over
lazy from ottla.server.storage.cleanup.size_cap import CapUsage
lazy from ottla.server.storage.fs.read_only import OverlayFileSystem, ReadOnlyFiles

_log = logging.getLogger(__name__)

METADATA_FORMAT_LEVEL: Final = 33
"""The `metadata.version` of new directories: that of Kafka 4.4."""
_MAX_AGE_MS: Final = 10 * 365 * 86_400_000
"""Keeps a wrong time from using up the producer ids."""


class LocalEngine:
    """The `Engine` of a single broker that stores Kafka's files in `log.dirs`."""

    # Set by `open`.
    _failure: asyncio.Future[str]
    _meta: MetaProperties
    _metadata: LocalController
    _metadata_log: MetadataLog

    def __init__(
        self,
        config: BrokerConfig,
        clock: Clock,
        timers: Timers,
        offload: Offload,
        *,
        filesystem: FileSystem | None,
        is_read_only: bool,
    ) -> None:
        self._config = config
        self._clock = clock
        self._timers = timers
        self._offload = offload
        self._is_read_only = is_read_only
        if is_read_only:
            filesystem = _overlay(clock)
        self._filesystem: FileSystem = filesystem if filesystem is not None else LocalFileSystem()
        syncs_metadata = not self._filesystem.is_temporary()
        self._log = LogManager(config, clock, offload, self._filesystem, syncs_metadata=syncs_metadata)
        self.health = self._log.health
        self._watch = DirectoryWatch(self._log, offload, self._note_loss, checks_segments=filesystem is None)
        self._membership = LocalMembership(config.node_id, config.rack)
        self._durable_progress: MetadataProgress | None = None
        self._backups: BackupResponder | None = None
        self._is_restored = False
        self._is_recovered = False
        """True once all logs are recovered. Before that, `close` must not record a clean shutdown."""

    async def open(self) -> EngineParts:
        self._failure = asyncio.get_running_loop().create_future()
        with _as_start_error():
            if self._is_read_only:
                self._check_directories_exist()
            paths = directory_paths(self._config)
            self._is_restored = check_usable(self._filesystem, paths, is_read_only=self._is_read_only)
            self._log.open()
            self._meta = self._claim_directories()
            self._log.find_logs()
            self._metadata_log = self._find_metadata_log()
            self._metadata = LocalController(
                self._metadata_log, self._identity(self._meta, ()), self._config, random_uuid=random_uuid
            )
            self._metadata_log.check()
            self._metadata.load()
            self._check_directories(self._metadata.view)
            retention = read_retention(self._filesystem, self._metadata_log.directory.path)
            settings = self._metadata.settings.values
            check_protection(self._metadata.view, settings, retention, is_read_only=self._is_read_only)
        offsets_codec = Codec.of(self._config.integer("offsets.topic.compression.codec"))
        state = LocalStateStore(self._log, self._clock, offsets_codec)
        return EngineParts(
            log=self._log,
            directories=self._log.directory_admin,
            state=ReadOnlyStateStore(state, self._offload) if self._is_read_only else state,
            metadata=self._metadata,
            membership=self._membership,
            health=self._log.health,
            failure=self._failure,
        )

    def advertise(self, listener_name: str, host: str, port: int) -> None:
        self._membership.advertise(listener_name, host, port)

    async def activate(self, listeners: Sequence[ListenerImage]) -> None:
        with _as_start_error():
            paths = [directory.path for directory in self._log.all_directories]
            for path in paths:
                release_reserve(self._filesystem, path)
            assigned = assigned_partitions(self._metadata.view, self._config.node_id)
            self._log.loader.registry.mend_topic_ids(assigned)
            self._log.begin(self._has_topic)
            if not self._metadata_log.is_formatted:
                self._format_metadata(self._metadata_log)
                _log.info(
                    "%s has no data, so the broker creates a new cluster",
                    os.path.abspath(self._metadata_log.directory.path),
                    extra={"cluster.id": self._meta.cluster_id},
                )
                forget_progress(self._filesystem, paths)
                self._metadata.load()
            self._metadata_log.open(self._metadata_log_config())
            loaded, known = self._progress, read_progress(self._filesystem, paths)
            self._log.resolve_deleted(self._topic_of)
            self._log.review_losses(assigned)
            self._log.loader.registry.identify_strays(assigned)
            has_lost_metadata = self._metadata_log.was_truncated_by_repair or loaded.is_behind(known)
            if not self._is_read_only and (has_lost_metadata or self._is_restored):
                # A repair from a backup tells the two histories of the metadata log apart by their epochs.
                self._metadata_log.skip_epochs(epochs_to_skip(self._age_at_restore_ms()))
            self._metadata.begin()
            write_stamps(self._filesystem, self._log.all_directories, self._metadata_log.directory)
            self._metadata_log.has_space()  # the reserves come first: recovery takes whatever space is left
            for path in paths:
                renew_reserve(self._filesystem, path)
            self._log.loader.registry.drop_deleted_offsets()
            if self._log.needs_recovery:
                await asyncio.to_thread(self._log.recover, self._log_config)
        self._is_recovered = True
        self._metadata.settings.watch(self._apply_settings)
        self._metadata.register(self._identity(self._meta, listeners), self._count_skipped_ids(loaded))
        if not self._is_read_only:
            if self._is_restored:
                backup_ms = read_backup_time(self._filesystem, self._metadata_log.directory.path)
                self._metadata.commit(Decision(begin_pause(self._metadata.view, backup_ms), None))
            self._metadata.commit(decide_end_of_pause(self._metadata.view, self._clock.wall_ms()))
            if has_lost_metadata or self._is_restored:
                self._skip_lost_ids(known)
            store_retention(self._filesystem, self._metadata_log.directory.path, format_retention(self._config))
            self._log.metadata_progress = self._find_durable_progress
        if foreign := self._log.foreign_logs():
            self._adopt_jafka_logs(foreign)
        self._metadata.watch_snapshot_age(self._timers, self._clock)
        self._log.health.add_check(self._metadata.problems)

    def start_background_tasks(self, guard: Callable[[], RetentionGuard]) -> None:
        if not self._is_read_only:
            self._log.consult(guard)
            self._log.note_pauses(read_pauses(self._metadata.view))
            self._log.start_maintenance(self._timers, self._metadata.settings.values)
            self._watch.start()
        if not self._filesystem.is_temporary():  # test brokers, whose clocks leap, and read-only ones
            self._backups = BackupResponder(
                self._log,
                self._metadata_log.directory,
                self._config,
                filesystem=self._filesystem,
                offload=self._offload,
                timers=self._timers,
                clock=self._clock,
            )
            self._backups.start()

    def backup_status(self) -> BackupStatus | None:
        return None if self._backups is None else self._backups.status()

    def _note_loss(self, directory: LocalLogDirectory, *, is_final: bool = False) -> None:
        """As in Kafka, the other directories stay in service for as long as the metadata log does."""
        is_fatal = directory is self._metadata_log.directory or all(one.loss for one in self._log.directories)
        if directory.loss is not None and (is_fatal or is_final) and not self._failure.done():
            self._failure.set_result(directory.loss)

    def observe_durations(self, observer_for: ObserverFactory) -> None:
        self._log.observe_flushes(observer_for("flush"))

    def cap_usage(self) -> CapUsage | None:
        return self._log.cap_usage

    def jafka_logs(self) -> ByteLogs:
        return self._log.formats.jafka

    def run_maintenance(self) -> None:
        """Start retention and compaction ahead of their schedule."""
        self._log.run_maintenance()

    async def wait_until_idle(self) -> None:
        """Wait until no flush or background task is pending."""
        idle = asyncio.Event()
        self._log.when_idle(idle.set)
        await idle.wait()

    def abandon(self) -> None:
        """Make `close` release the directories without writing anything, as a crash does."""
        self._is_recovered = False

    def resign_coordinators(self, broker: Broker) -> None:
        """At shutdown, leave the shards that have open transactions, or are still loading, without a leader.

        Kafka would otherwise resume them before it has registered. Its registration briefly leaves all partitions
        without a leader, and it then completes a transaction without markers, taking the partitions for deleted.
        """
        topic, shards = broker.find_topic(TRANSACTION_TOPIC), broker.coordinators.started().get(TRANSACTION_TOPIC)
        if topic is None or shards is None or self._is_read_only or not self._is_recovered:
            return
        with suppress(KafkaStorageError):  # a failed disk must not prevent the shutdown
            unfinished = [shard.log.shard.partition for shard in shards.loaded() if shard.open_transactions()]
            for partition in (*unfinished, *shards.replaying()):
                self._metadata.resign(topic.topic_id, partition)

    async def close(self) -> None:
        if self._backups is not None:
            self._backups.stop()
        self._watch.stop()
        if self._is_recovered:
            for directory in self._log.all_directories:
                self._note_loss(directory, is_final=True)
            self._log.prepare_close()
            await self.wait_until_idle()
            if not self._is_read_only:
                self._log.close(self._metadata.broker_epoch)
                return
            self._log.close_files()
        for directory in self._log.all_directories:
            directory.release()

    def _check_directories_exist(self) -> None:
        for path in self._config.log_dirs:
            if not self._filesystem.is_directory(path):
                raise StartError(f"there is no directory {path} to serve read-only")

    def _claim_directories(self) -> MetaProperties:
        """Assign this broker's identity to new directories. Returns the first directory's."""
        directories = self._log.all_directories
        known = next((directory.meta for directory in directories if directory.meta is not None), None)
        if known is not None and known.node_id != self._config.node_id:
            raise StartError(
                f"{directories[0].path} belongs to node {known.node_id}, and node.id is {self._config.node_id}"
            )
        cluster_id = self._cluster_id(known)
        for directory in directories:
            if directory.meta is None:
                if self._is_read_only:
                    raise StartError(f"{directory.path} has no {META_PROPERTIES}: there is nothing to serve read-only")
                directory.claim(MetaProperties(cluster_id, self._config.node_id, random_uuid()))
        meta = directories[0].meta
        assert meta is not None
        return meta

    def _cluster_id(self, stored: MetaProperties | None) -> str:
        configured = self._config.text("ottla.cluster.id")
        if stored is None:
            if configured and not (configured.isascii() and configured.isprintable()):
                raise StartError(f"ottla.cluster.id (CLUSTER_ID) is {configured!a}; expected printable ASCII")
            return configured or format_uuid(random_uuid())
        if configured and configured != stored.cluster_id:
            stored_id = shortened(stored.cluster_id)
            raise StartError(
                f"the log directories belong to cluster {stored_id}, but ottla.cluster.id (CLUSTER_ID) is "
                f"{configured!a}; correct or remove that setting"
            )
        return stored.cluster_id

    def _find_metadata_log(self) -> MetadataLog:
        node_id = self._config.node_id
        wanted = self._config.text("metadata.log.dir")
        directory = find_metadata_directory(self._log.all_directories, self._filesystem, wanted)
        store = MetadataLog(
            self._log,
            directory,
            self._filesystem,
            self._clock,
            node_id=node_id,
            control=ControlBodies(leader_change_body(node_id), snapshot_header_body, snapshot_footer_body()),
        )
        if not store.is_formatted:
            if self._is_read_only:
                raise StartError(f"{directory.path} has no metadata log: there is nothing to serve read-only")
            if self._log.count_logs_of_topics():
                raise StartError(f"{directory.path} has partitions, but its metadata log is missing; restore it")
        return store

    def _check_directories(self, view: MetadataView) -> None:
        """Compare the directories with those in the broker's last registration."""
        registered = view.broker(self._config.node_id)
        known = registered.log_dirs if registered is not None else ()
        check_known(self._log.directories, known)
        if not self._is_read_only:  # a partial copy may be served read-only
            ours = assigned_partitions(view, self._config.node_id)
            check_none_lost(self._log.directories, known, (one for one in ours if not self._log.contains(one)))

    def _format_metadata(self, store: MetadataLog) -> None:
        meta = store.directory.meta
        directory_id = meta.directory_id if meta is not None else None
        voter = Voter(self._config.node_id, directory_id or bytes(16), self._quorum_listeners())
        store.format(
            (StateRecord(None, encode_record(record, METADATA_FORMAT_LEVEL)) for record in format_records()),
            kraft_version=kraft_version_body(),
            voters=voters_body(voter),
        )

    def _metadata_log_config(self) -> LogConfig:
        tests_segment_bytes = self._config.explicit("internal.metadata.log.segment.bytes")
        segment_bytes = self._config.integer("metadata.log.segment.bytes")
        return metadata_log_config(
            segment_bytes=tests_segment_bytes if isinstance(tests_segment_bytes, int) else segment_bytes,
            segment_ms=self._config.integer("metadata.log.segment.ms"),
            retention_bytes=self._config.integer("metadata.max.retention.bytes"),
            retention_ms=self._config.integer("metadata.max.retention.ms"),
        )

    def _quorum_listeners(self) -> list[QuorumListener]:
        """Return the configured controller listeners, or else Kafka's default one."""
        listeners = self._config.controller_listeners
        return [QuorumListener(one.name, one.host or local_host_name(), one.port) for one in listeners] or [
            QuorumListener("CONTROLLER", "localhost", 9093)
        ]

    def _identity(self, meta: MetaProperties, listeners: Sequence[ListenerImage]) -> BrokerIdentity:
        return BrokerIdentity(
            cluster_id=meta.cluster_id,
            node_id=meta.node_id,
            directory_id=meta.directory_id or bytes(16),
            log_dirs=sorted(one.meta.directory_id or bytes(16) for one in self._log.directories if one.meta),
            incarnation_id=random_uuid(),
            listeners=listeners,
            rack=self._config.rack,
        )

    @property
    def _progress(self) -> MetadataProgress:
        return MetadataProgress(self._metadata_log.next_offset, self._metadata.state.next_producer_id)

    def _find_durable_progress(self) -> MetadataProgress | None:
        if self._metadata_log.high_watermark == self._metadata_log.next_offset:
            self._durable_progress = self._progress
        return self._durable_progress

    def _count_skipped_ids(self, loaded: MetadataProgress) -> int:
        """Return how many producer ids this start skips, in case its directory is an old copy that was put back.

        Nothing shows that. But a producer from before the rollback may still run, and if a new one got the same id,
        the records of one would be dropped as repeats of the other's. Every start of this copy finds the same last
        record, so a later start skips further than an earlier one can have counted.
        """
        if self._is_read_only or not loaded.end_offset:
            return 0
        return ids_to_skip(self._time_since(self._metadata_log.last_change_ms))

    def _age_at_restore_ms(self) -> int:
        """Return the cluster's age at the first start after a restore, and otherwise 0. Raises `OSError`."""
        path = f"{self._metadata_log.directory.path}/{META_PROPERTIES}"
        return self._time_since(self._filesystem.modified_ms(path)) if self._is_restored else 0

    def _time_since(self, time_ms: int) -> int:
        return max(self._clock.wall_ms() - time_ms, 0) % _MAX_AGE_MS

    def _skip_lost_ids(self, known: MetadataProgress) -> None:
        restored_ms = None
        if self._is_restored:
            _log.info("this is the first start after a restore: earlier group members and transactions are fenced")
            restored_ms = self._clock.wall_ms()
        else:
            _log.warning("the metadata was cut or is an older copy, so the topics that it lacks are not served")
        skip_lost_ids(self._metadata, known.next_producer_id, self._age_at_restore_ms(), restored_ms)
        with suppress(OSError):  # as on a full disk; the next startup skips more ids
            self._metadata.snapshot()  # makes the records durable, and keeps them from a later cut
            self._metadata_log.forget_truncation()
            if self._is_restored:
                forget_restore(self._filesystem, [directory.path for directory in self._log.all_directories])
            for directory in self._log.all_directories:  # now, because the operator may restore another copy next
                checkpoint = self._progress.checkpoint(directory)
                directory.write_checkpoint(checkpoint.name, checkpoint.offsets)

    def _adopt_jafka_logs(self, logs: Sequence[TopicPartition]) -> None:
        try:
            take_over(self._metadata, logs)
        except KafkaError as error:
            raise StartError(str(error)) from error

    def _has_topic(self, topic_id: TopicId) -> bool:
        return self._metadata.view.topic_by_id(topic_id) is not None

    def _topic_of(self, topic_id: TopicId, partition: int) -> str | None:
        """Return the name of the topic with this id, if it has the partition."""
        image = self._metadata.view.topic_by_id(topic_id)
        return None if image is None or partition >= len(image.partitions) else image.name

    def _log_config(self, topic: str) -> LogConfig:
        """Return a topic's settings for recovery; the broker's defaults for a deleted topic."""
        image = self._metadata.view.topic(topic)
        return self._metadata.settings.log_config({} if image is None else image.configs)

    def _apply_settings(self, settings: BrokerConfig) -> None:
        self._log.loader.set_producer_expiration(settings.integer("producer.id.expiration.ms"))
        self._log.configure_maintenance(settings)


def assigned_partitions(view: MetadataView, node_id: int) -> dict[TopicPartition, TopicId]:
    """Return the partitions that have a replica on a node, with the ids of their topics."""
    return {
        TopicPartition(topic.name, partition.partition): topic.topic_id
        for topic in view.topics()
        for partition in topic.partitions
        if node_id in partition.replicas
    }


@contextmanager
def _as_start_error() -> Iterator[None]:
    try:
        yield
    except (CorruptCheckpoint, CorruptIdentity, CorruptQuorumState) as error:
        raise StartError(f"{error}; for the remedy, run `ottla storage verify` on its log directory") from error
    except DirectoryError as error:
        raise StartError(str(error)) from error


def _overlay(clock: Clock) -> FileSystem:
    return OverlayFileSystem(ReadOnlyFiles(), clock)
