"""Which logs a broker's directories should contain, according to the cluster metadata."""

from collections.abc import Iterable
from functools import cache

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.log_config import LogConfig
from ottla.common.config.resource_type import ResourceType
from ottla.common.config.retention_settings import required_settings
from ottla.common.config.values import INT64_MAX
from ottla.common.protocol.primitives import DecodeError
from ottla.common.records.batch import RecordBatch
from ottla.errors import KafkaError
from ottla.model import METADATA_PARTITION
from ottla.server.broker.metadata.refusal import MetadataRefused
from ottla.server.broker.metadata.restore_mark import read_restore_mark
from ottla.server.broker.metadata.state import MetadataState
from ottla.server.engines.local import assigned_partitions
from ottla.server.storage.backup.state import CopyState, read_retention, read_state
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.kraft.segments import MetadataSegments
from ottla.server.storage.kraft.snapshots import check_batches, parse_snapshot_name
from ottla.server.storage.logdir.directory import DirectoryError, LocalLogDirectory
from ottla.server.storage.tools.survey import ExpectedLogs


def read_metadata(filesystem: FileSystem, path: str) -> MetadataState | None:
    """Replay a log directory's metadata offline. Returns None if it is absent or unreadable."""
    directory = LocalLogDirectory(filesystem, path)
    try:
        meta = directory.read_meta()
        if meta is None:
            return None
        state = MetadataState(meta.cluster_id, meta.node_id)
        _replay(filesystem, directory.partition_path(METADATA_PARTITION), state)
    except FileNotFoundError, DirectoryError, KafkaError, MetadataRefused, DecodeError:
        return None
    return state


def read_expected_logs(filesystem: FileSystem, path: str) -> ExpectedLogs | None:
    """Returns None if the log directory's metadata is absent or unreadable. Raises `DirectoryError` for a wrong id."""
    state = read_metadata(filesystem, path)
    if state is None:
        return None
    meta = LocalLogDirectory(filesystem, path).read_meta()
    assert meta is not None
    registration = state.broker(meta.node_id)
    if registration is None:
        if any(state.brokers()) and LocalLogDirectory(filesystem, path).partitions():
            raise DirectoryError(f"has node.id={meta.node_id}, but the cluster metadata has no such broker")
        return None
    stored_settings = required_settings(read_retention(filesystem, path))  # of the properties file, such as the policy
    static = dict(line.partition("=")[::2] for line in stored_settings)
    cluster_wide, own = (state.configs(ResourceType.BROKER, name) for name in ("", str(meta.node_id)))
    defaults = BrokerConfig.from_properties({})
    awaits_first_start = read_state(filesystem, path) == CopyState.RESTORED

    def config_of(topic: str) -> LogConfig:
        image = state.topic(topic)
        return LogConfig.resolve(defaults, {**static, **cluster_wide, **own}, {} if image is None else image.configs)

    return ExpectedLogs(
        partitions=assigned_partitions(state, meta.node_id),
        topic_ids={topic.topic_id for topic in state.topics()},
        directory_ids=registration.log_dirs,
        config_of=cache(config_of),
        restored_ms=INT64_MAX if awaits_first_start else read_restore_mark(state).time_ms,
    )


def _replay(filesystem: FileSystem, path: str, state: MetadataState) -> None:
    snapshot = max(filter(None, map(parse_snapshot_name, filesystem.list(path))), default=None)
    batches = [] if snapshot is None else check_batches(filesystem.read(f"{path}/{snapshot.file_name}"), path)
    for chunk in MetadataSegments(filesystem, path).read(0 if snapshot is None else snapshot.end_offset, None):
        batches += chunk
    replay_batches(state, batches)


def replay_batches(state: MetadataState, batches: Iterable[RecordBatch]) -> None:
    """Raises `KafkaError`, `MetadataRefused`, `DecodeError`."""
    for batch in batches:
        if not batch.is_control:
            for record in batch.records():
                state.replay(record.value or b"")
