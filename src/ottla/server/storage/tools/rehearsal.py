"""Rehearses the opening of one log, to learn what the next start expects of it and does to it. See `survey.py`."""

from collections import deque
from contextlib import closing, suppress
from typing import NamedTuple

from ottla.errors import KafkaStorageError
from ottla.server.storage.fs.file_names import JAFKA_SUFFIX, LOG_SUFFIX, OFFSET_INDEX_SUFFIX, file_offsets
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.jafka.log import JafkaLogSettings
from ottla.server.storage.jafka.topic_log import JafkaTopicLog
from ottla.server.storage.log.inventory import Loss, path_of_loss, segment_path
from ottla.server.storage.log.loading import LoadingLog, find_files
from ottla.server.storage.log.producer_state import ProducerStates
from ottla.server.storage.log.recovery import load_log
from ottla.server.storage.log.scan import intact_prefix
from ottla.server.storage.log.segment import walk_batches
from ottla.server.storage.tools.finding import Finding
from ottla.server.storage.tools.offline import NEVER_MS, offline_context, scratch_copy, without_logging
from ottla.server.storage.tools.survey import StoredLog


class Expectation(NamedTuple):
    """What a log should hold."""

    files: FileSystem
    """Its files once an interrupted compaction is completed."""
    durable_offset: int
    """The log must reach this offset."""
    losses: dict[Loss, str]
    """The offsets of the segments that are missing or cut short, each with the segment's path."""
    is_validated: bool
    """True if the start reads the active segment, and so rebuilds its indexes."""


class Missing(NamedTuple):
    """Records that a log lacks."""

    finding: Finding
    gap_start: int | None = None
    """The first lost offset, unless the records up to the log's end are lost."""
    is_corruption: bool = False
    """True if the gap begins with half a batch. Any repair then fills it, as it does for other invalid bytes."""


class Opening(NamedTuple):
    """The result of opening a log."""

    files: FileSystem
    refusal: str | None
    """Why the partition is offline."""


def find_expectation(filesystem: FileSystem, log: StoredLog) -> Expectation:
    """Run recovery's first pass. Raises `KafkaStorageError`, `OSError`."""
    files = scratch_copy(filesystem)
    context = offline_context(files)
    loading = LoadingLog(
        context, context.open_files, log.partition, log.path, log.config, log.point, ProducerStates(NEVER_MS)
    )
    with without_logging():
        deque(find_files(loading), maxlen=0)
    losses = {loss: path_of_loss(log.path, loading.inventory, loss) for loss in loading.losses}
    if not log.has_crashed:
        # Only a crash during retention leaves an index without its segment, so this is a loss even without an
        # inventory. The start merely warns of it, because it cannot tell which offsets were in that segment.
        bases = dict.fromkeys(segment.base_offset for segment in loading.segments)
        for base_offset in file_offsets(filesystem.list(log.path), OFFSET_INDEX_SUFFIX):
            if base_offset in bases:
                continue
            following = next((one for one in bases if one > base_offset), loading.durable_offset)
            was_empty = 0 < following <= max(base_offset, log.point.log_start_offset)  # or all of it is trimmed
            is_known = any(loss.start <= base_offset < loss.stop for loss in loading.losses)
            path = segment_path(log.path, base_offset)
            if not was_empty and not is_known and path not in losses.values():
                losses[Loss(base_offset, following)] = path
    return Expectation(files, loading.durable_offset, losses, loading.last_run.needs_validation)


def find_missing(log: StoredLog, expectation: Expectation, end_offset: int | None) -> list[Missing]:
    """`end_offset` is where the log's batches end, or None if invalid bytes follow them. Raises `OSError`."""
    missing = [
        Missing(
            Finding(path, f"records from offset {loss.start} are missing"),
            loss.start,
            is_corruption=_ends_within_a_batch(expectation.files, path),
        )
        for loss, path in sorted(expectation.losses.items())
    ]
    durable_offset = expectation.durable_offset
    if end_offset is not None and max(end_offset, log.point.log_start_offset) < durable_offset:
        problem = f"records are missing: the log ends at offset {end_offset} (expected at least {durable_offset})"
        missing.append(Missing(Finding(log.path, problem)))
    return missing


def find_absent_offsets(filesystem: FileSystem, path: str, start_offset: int) -> list[Loss]:
    """Return the gaps before and between a log's segments, which need not be losses. Raises `OSError`."""
    bases = file_offsets(filesystem.list(path), LOG_SUFFIX)
    ends = [start_offset, *(intact_prefix(filesystem, path, base_offset).end_offset for base_offset in bases[:-1])]
    return [Loss(end, base_offset) for end, base_offset in zip(ends, bases, strict=False) if end < base_offset]


def _ends_within_a_batch(filesystem: FileSystem, segment: str) -> bool:
    with suppress(FileNotFoundError, KafkaStorageError), closing(filesystem.open(segment)) as file:
        return sum(span.size_bytes for span in walk_batches(file, 0, file.size())) < file.size()
    return False


def has_only_jafka_segments(filesystem: FileSystem, path: str) -> bool:
    """True for a log that is stored in Jafka's format. Other logs may have a copy in that format."""
    names = filesystem.list(path)
    return bool(file_offsets(names, JAFKA_SUFFIX)) and not file_offsets(names, LOG_SUFFIX)


def rehearse_opening(filesystem: FileSystem, log: StoredLog) -> Opening:
    """Run all of recovery. Raises `OSError`."""
    files = scratch_copy(filesystem)
    is_jafka = log.config.is_jafka or has_only_jafka_segments(files, log.path)
    context = offline_context(files, syncs_appends=is_jafka)  # or recovery would not rely on the index of positions
    try:
        with without_logging():
            if is_jafka:
                shutdown = log.point.last_run.shutdown
                JafkaTopicLog(context, log.partition, log.path, log.config, JafkaLogSettings(), shutdown)
            else:
                load_log(context, log.partition, log.path, log.config, log.point, NEVER_MS)
    except KafkaStorageError as error:
        return Opening(files, str(error))
    finally:
        context.open_files.close_idle()
    return Opening(files, None)
