"""What storage offers to an engine that keeps its logs elsewhere and uses local files as a cache.

The engine moves bytes; this package knows how they become a log:

* `restore_log` opens downloaded files as a `PartitionLog`.
* `SegmentCompaction` compacts downloaded segments, in a `Worker`.
* `RemoteSegment` reads a segment that is not downloaded.
* `SourceLog`, `finish_exported_log` and `finish_exported_directory` convert from and to a single broker's directory.

`PartitionLog`, `Segment` and `LogContext` are exported as the types of handles. Only storage constructs them.
"""

from ottla.server.storage.backup.state import RETENTION_FILE
from ottla.server.storage.cleanup.blocked_topics import BlockedTopics
from ottla.server.storage.cleanup.cap_rules import (
    NOTHING_TO_DO,
    Choice,
    LogFacts,
    choose_rolls,
    decide,
    deletable_end,
)
from ottla.server.storage.cleanup.eligibility import Eligible, assess
from ottla.server.storage.cleanup.retention import PlannedRetention, SegmentInfo, find_expired_in
from ottla.server.storage.cleanup.size_cap import CapUsage
from ottla.server.storage.kraft.snapshots import ControlBodies
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.segment import Segment
from ottla.server.storage.log.timestamp_search import SearchPaused, is_newer, offset_for_timestamp
from ottla.server.storage.manager import LogManager, describe_producer, marker_batch
from ottla.server.storage.remote.checkpoint import CorruptStoredLog, check_checkpoint, take_checkpoint
from ottla.server.storage.remote.compaction import SegmentCompaction, adopt_cleaned
from ottla.server.storage.remote.exporting import ExportedMetadata, finish_exported_directory, finish_exported_log
from ottla.server.storage.remote.importing import SourceLog, SourceSegment, open_source_log
from ottla.server.storage.remote.reading import RemoteSegment, find_aborted
from ottla.server.storage.remote.restore import RolledSegment, StoredLog, TailSegment, cache_context, restore_log
from ottla.server.storage.remote.salvage import Salvaging, TailSalvager, salvage_sealed
from ottla.server.storage.remote.sealed import SealedSegment, describe_segment, log_path, segment_stem
from ottla.server.storage.state_store import LocalStateStore
from ottla.server.storage.worker import Worker

__all__ = [
    "NOTHING_TO_DO",
    "RETENTION_FILE",
    "BlockedTopics",
    "CapUsage",
    "Choice",
    "ControlBodies",
    "CorruptStoredLog",
    "Eligible",
    "ExportedMetadata",
    "LocalStateStore",
    "LogContext",
    "LogFacts",
    "LogManager",
    "PartitionLog",
    "PlannedRetention",
    "RemoteSegment",
    "RolledSegment",
    "Salvaging",
    "SealedSegment",
    "SearchPaused",
    "Segment",
    "SegmentCompaction",
    "SegmentInfo",
    "SourceLog",
    "SourceSegment",
    "StoredLog",
    "TailSalvager",
    "TailSegment",
    "Worker",
    "adopt_cleaned",
    "assess",
    "cache_context",
    "check_checkpoint",
    "choose_rolls",
    "decide",
    "deletable_end",
    "describe_producer",
    "describe_segment",
    "find_aborted",
    "find_expired_in",
    "finish_exported_directory",
    "finish_exported_log",
    "is_newer",
    "log_path",
    "marker_batch",
    "offset_for_timestamp",
    "open_source_log",
    "restore_log",
    "salvage_sealed",
    "segment_stem",
    "take_checkpoint",
]
