"""A log that is being loaded, and recovery's first pass, which finds its files."""

import logging
from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import Final, NamedTuple

from ottla.common.config.log_config import LogConfig
from ottla.model import METADATA_TOPIC, TopicPartition
from ottla.server.storage.flush.failure_marker import rewrite_unflushed
from ottla.server.storage.fs.file_cache import OpenFiles
from ottla.server.storage.fs.file_names import (
    INVENTORY,
    LEADER_EPOCHS,
    LOG_SUFFIX,
    OFFSET_INDEX_SUFFIX,
    TIME_INDEX_SUFFIX,
    TXN_INDEX_SUFFIX,
    file_offsets,
)
from ottla.server.storage.fs.files import is_out_of_space
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.log.corruption import CorruptLog, mark_corrupt, read_marked_offset
from ottla.server.storage.log.crash import LastRun
from ottla.server.storage.log.index import CorruptIndex
from ottla.server.storage.log.inventory import UNKNOWN_SIZE, Inventory, ListedSegment, Loss, find_losses, read_inventory
from ottla.server.storage.log.leader_epochs import LeaderEpochs
from ottla.server.storage.log.producer_state import ProducerStates
from ottla.server.storage.log.segment import Segment, format_offset
from ottla.server.storage.log.swap import finish_swaps

_SEGMENTS_PER_STEP: Final = 1000

_log = logging.getLogger(__name__)


class LoadPoint(NamedTuple):
    """What is known about a log before its directory is read."""

    last_run: LastRun
    recovery_point: int = 0
    log_start_offset: int = 0
    acknowledged_offset: int = 0
    """Like the recovery point, a lower bound on the durable records, but their indexes may be out of date."""


class LoadingLog:
    """The state that the passes of `recovery` share. All methods that touch files raise `OSError`."""

    def __init__(
        self,
        context: LogContext,
        open_files: OpenFiles,
        partition: TopicPartition,
        directory: str,
        config: LogConfig,
        point: LoadPoint,
        producers: ProducerStates,
    ) -> None:
        self.context = context
        self.filesystem = context.filesystem
        self._open_files = open_files
        self.partition = partition
        self.directory = directory
        self.config = config

        self.last_run = point.last_run
        self.recovery_point = point.recovery_point
        self.durable_offset = max(point.recovery_point, point.acknowledged_offset)
        self.log_start_offset = point.log_start_offset

        self.names: set[str] = set()
        """The directory's files, as found."""
        self.segments: list[Segment] = []
        self.producers = producers
        self.epochs = LeaderEpochs(context.filesystem, f"{directory}/{LEADER_EPOCHS}")

        self.corrupt_txn_indexes: list[Segment] = []
        self.has_lost_segment = False
        """True if a segment between two others is known to be missing."""
        self.inventory = Inventory()
        self.losses: list[Loss] = []
        """The offsets that the log should have, and lacks."""
        self.has_unwritten_epochs = False
        self.truncated_bytes = 0

    def segment_index_of(self, offset: int) -> int:
        """Return the index of the segment that contains an offset."""
        segment_index = 0
        while segment_index + 1 < len(self.segments) and self.segments[segment_index + 1].base_offset <= offset:
            segment_index += 1
        return segment_index

    def has_file(self, base_offset: int, suffix: str) -> bool:
        return f"{format_offset(base_offset)}{suffix}" in self.names

    def path(self, base_offset: int, suffix: str) -> str:
        return f"{self.directory}/{format_offset(base_offset)}{suffix}"

    def remove_file(self, base_offset: int, suffix: str) -> None:
        self.filesystem.remove(self.path(base_offset, suffix))
        self.names.discard(f"{format_offset(base_offset)}{suffix}")

    def new_segment(self, base_offset: int) -> Segment:
        segment = Segment(self.filesystem, self._open_files, self.directory, base_offset, self.config)
        segment.created_ms = self.context.clock.wall_ms()
        return segment

    def remove_segments(self, segments: list[Segment]) -> None:
        """Delete the files of these segments."""
        for segment in segments:
            segment.retire()
            for path in segment.paths():
                self.filesystem.remove(path)

    def write_epochs(self, write: Callable[[], None]) -> None:
        """Run a change to the leader epochs. On a full disk, a later flush writes their file."""
        if not write_if_space(write):
            self.has_unwritten_epochs = True

    def corrupt(self, problem: str) -> CorruptLog:
        """Mark the log as corrupt, and return the error to raise."""
        return mark_corrupt(self.filesystem, self.directory, problem, self.durable_offset)


def write_if_space(write: Callable[[], None]) -> bool:
    """Write a derived file that can also stay in memory. A log must open on a full disk, or retention cannot run."""
    try:
        write()
    except OSError as error:
        if not is_out_of_space(error):
            raise
        return False
    return True


def find_files(log: LoadingLog) -> Iterator[None]:
    """Finish interrupted swaps, obey the flag files, attach the segments, and compare them with the inventory."""
    log.names = finish_swaps(log.filesystem, log.directory)
    log.last_run = log.last_run.with_flag_files(log.names.__contains__)
    yield
    if INVENTORY in log.names:
        _load_inventory(log)
    bases = file_offsets(log.names, LOG_SUFFIX)
    _remove_orphaned_indexes(log, bases)
    if log.last_run.had_failed_fsync:
        rewrite_unflushed(log.filesystem, log.directory, [(base, log.path(base, LOG_SUFFIX)) for base in bases])
    yield from _attach_segments(log, bases)
    _find_losses(log)
    if log.last_run.was_corrupt:
        log.durable_offset = max(log.durable_offset, read_marked_offset(log.filesystem, log.directory))
        log.recovery_point = 0


def _load_inventory(log: LoadingLog) -> None:
    inventory = read_inventory(log.filesystem, log.directory)
    if inventory is None:
        path = f"{log.directory}/{INVENTORY}"
        _log.warning("%s is corrupt and is rebuilt from the files, so an earlier loss of one goes unnoticed", path)
        log.filesystem.remove(path)
        return
    log.inventory = inventory
    log.durable_offset = max(log.durable_offset, inventory.end_offset)


def _find_losses(log: LoadingLog) -> None:
    sizes = {segment.base_offset: segment.size_bytes for segment in log.segments}
    log.losses = list(find_losses(log.filesystem, log.directory, log.inventory, sizes, log.log_start_offset))
    log.has_lost_segment |= bool(log.losses)
    if any(loss not in log.losses and loss.stop > log.log_start_offset for loss in log.inventory.losses):
        # Lost records may be back. Indexes and producer snapshots that were built without them must be built again,
        # or an aborted transaction among those records could pass for a committed one.
        log.last_run = log.last_run._replace(was_corrupt=True)


def _remove_orphaned_indexes(log: LoadingLog, bases: list[int]) -> None:
    """Delete indexes without a segment, which an incomplete copy or an interrupted deletion leaves."""
    for base_offset in sorted(set(file_offsets(log.names, OFFSET_INDEX_SUFFIX)).difference(bases)):
        segment = log.new_segment(base_offset)
        is_followed = bool(bases) and base_offset < bases[-1]
        is_inside = is_followed and bases[0] < base_offset
        was_durable = base_offset < log.durable_offset
        log.has_lost_segment |= is_inside
        if is_inside and was_durable and not log.config.is_compacted and log.partition.topic != METADATA_TOPIC:
            # Retention deletes only from the front, so this is a loss even in a log that has no inventory.
            _expect_segment(log, base_offset, next(base for base in bases if base > base_offset))
        elif is_followed or was_durable or _has_index_entries(log, base_offset):
            _log.warning("%s is missing, so its indexes are removed", segment.file.path)
        log.filesystem.sync_directory(log.directory)  # or a power cut could bring the segment back without its indexes
        log.remove_segments([segment])


def _expect_segment(log: LoadingLog, base_offset: int, next_offset: int) -> None:
    listed = log.inventory.segments
    if not any(one.base_offset <= base_offset < one.next_offset for one in listed):
        expected = ListedSegment(base_offset, next_offset, UNKNOWN_SIZE)
        log.inventory = log.inventory._replace(segments=tuple(sorted([*listed, expected])))


def _has_index_entries(log: LoadingLog, base_offset: int) -> bool:
    """False for an empty segment, which is never synced, so that a power cut may keep only its indexes."""
    suffixes = [suffix for suffix in (OFFSET_INDEX_SUFFIX, TIME_INDEX_SUFFIX) if log.has_file(base_offset, suffix)]
    return any(log.filesystem.size(log.path(base_offset, suffix)) for suffix in suffixes)


def _attach_segments(log: LoadingLog, bases: list[int]) -> Iterator[None]:
    for base_offset in bases:
        if len(log.segments) % _SEGMENTS_PER_STEP == 0:
            yield
        segment = log.new_segment(base_offset)
        segment.attach(log.filesystem.size(segment.file.path))
        if log.has_file(base_offset, TXN_INDEX_SUFFIX):
            _load_txn_index(log, segment)
        log.segments.append(segment)
    for segment, following in pairwise(log.segments):
        segment.next_offset = following.base_offset
        if segment.txn_index.last_offset >= segment.next_offset:
            _distrust_txn_index(log, segment, f"{segment.txn_index.path} belongs to another segment")


def _load_txn_index(log: LoadingLog, segment: Segment) -> None:
    try:
        segment.txn_index.load()
    except CorruptIndex as error:
        _distrust_txn_index(log, segment, str(error))
    else:
        if segment.txn_index.is_short:
            _distrust_txn_index(log, segment, f"{segment.txn_index.path} is truncated")


def _distrust_txn_index(log: LoadingLog, segment: Segment, problem: str) -> None:
    _log.warning("%s; rebuilding it", problem)
    log.corrupt_txn_indexes.append(segment)
