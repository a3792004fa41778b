"""Describes a log directory without opening its logs."""

from typing import Any

from ottla.model import METADATA_PARTITION, TopicPartition, format_uuid
from ottla.server.storage.fs.file_names import JAFKA_SUFFIX, LOG_SUFFIX, PARTITION_METADATA, is_log_file
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.logdir.checkpoint_files import (
    RECOVERY_POINTS,
    CorruptCheckpoint,
    parse_partition_metadata,
    read_offsets,
)
from ottla.server.storage.logdir.directory import (
    CLEAN_SHUTDOWN,
    META_PROPERTIES,
    DirectoryError,
    LocalLogDirectory,
    parse_meta_properties,
)


def partition_directories(filesystem: FileSystem, directory: str) -> list[str]:
    """Return the paths of all partitions by topic and number, the metadata log's too. Raises `DirectoryError`."""
    found = LocalLogDirectory(filesystem, directory)
    partitions = found.partitions()
    metadata = METADATA_PARTITION
    if filesystem.exists(found.partition_path(metadata)):
        partitions.append(metadata)
    return [found.partition_path(partition) for partition in sorted(partitions)]


def describe_directory(filesystem: FileSystem, directory: str) -> dict[str, Any]:
    """Return a directory's identity, its shutdown state and a row per partition. Raises `OSError`."""
    summary: dict[str, Any] = {"directory": directory}
    try:
        meta = parse_meta_properties(filesystem.read(f"{directory}/{META_PROPERTIES}").decode(), META_PROPERTIES)
        summary |= {"cluster_id": meta.cluster_id, "node_id": meta.node_id}
        summary["directory_id"] = None if meta.directory_id is None else format_uuid(meta.directory_id)
    except (FileNotFoundError, DirectoryError) as error:
        summary["problem"] = str(error)
    summary["was_left_cleanly"] = filesystem.exists(f"{directory}/{CLEAN_SHUTDOWN}")
    try:
        recovery_points = read_offsets(filesystem, f"{directory}/{RECOVERY_POINTS}")
    except CorruptCheckpoint as error:
        recovery_points = {}
        summary["problem"] = str(error)
    summary["partitions"] = [
        _describe_partition(filesystem, path, recovery_points) for path in partition_directories(filesystem, directory)
    ]
    return summary


def _describe_partition(
    filesystem: FileSystem, path: str, recovery_points: dict[TopicPartition, int]
) -> dict[str, Any]:
    name = path.rpartition("/")[2]
    topic, _, number = name.rpartition("-")
    files = list(filter(is_log_file, filesystem.list(path)))
    suffix = LOG_SUFFIX if any(file.endswith(LOG_SUFFIX) for file in files) else JAFKA_SUFFIX
    logs = sorted(file for file in files if file.endswith(suffix))
    try:
        metadata = f"{path}/{PARTITION_METADATA}"
        topic_id = format_uuid(parse_partition_metadata(filesystem.read(metadata).decode("utf-8", "replace"), metadata))
    except FileNotFoundError, CorruptCheckpoint:
        topic_id = None
    return {
        "partition": name,
        "topic_id": topic_id,
        "segments": len(logs),
        "bytes": sum(filesystem.size(f"{path}/{file}") for file in logs),
        "first_offset": int(logs[0].removesuffix(suffix)) if logs else 0,
        "recovery_point": recovery_points.get(TopicPartition(topic, int(number))),
    }
