"""Repairs the partitions of a log directory that no broker uses.

Corrupt batches are replaced first. Normal recovery of the whole log then rebuilds the derived files. The partition is
marked corrupt meanwhile, so that after an interrupted repair a broker validates it again.

Offsets that are given up get an empty batch, also at the start of the log. So a consumer that waits there goes on with
the next record, instead of being told that its offset is out of range.
"""

from collections.abc import Collection

from ottla.common.config.log_config import LogConfig
from ottla.model import METADATA_TOPIC, TopicPartition
from ottla.server.storage.fs.file_names import (
    LEADER_EPOCHS,
    LOG_SUFFIX,
    MOVED_MARKER,
    RECOVERY_POINT,
    RESUME_POINTS,
    SNAPSHOT_SUFFIX,
    file_offsets,
)
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.jafka.log import JafkaLogSettings
from ottla.server.storage.jafka.topic_log import JafkaTopicLog
from ottla.server.storage.log.corruption import clear_marker, read_marked_offset, write_marker
from ottla.server.storage.log.crash import LastRun, Shutdown
from ottla.server.storage.log.index import MAX_RELATIVE_OFFSET
from ottla.server.storage.log.inventory import (
    Inventory,
    find_losses,
    measure_segments,
    read_inventory,
    remove_inventory,
    segment_path,
    write_inventory,
)
from ottla.server.storage.log.loading import LoadPoint
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.recovery import load_log
from ottla.server.storage.log.segment import format_offset
from ottla.server.storage.log.swap import finish_swaps
from ottla.server.storage.tools.finding import Finding
from ottla.server.storage.tools.gaps import find_gaps
from ottla.server.storage.tools.offline import NEVER_MS, offline_context
from ottla.server.storage.tools.partition_files import read_partition
from ottla.server.storage.tools.rehearsal import has_only_jafka_segments
from ottla.server.storage.tools.repair_jafka import repair_jafka_segments
from ottla.server.storage.tools.repair_metadata import plan_metadata_repair
from ottla.server.storage.tools.repair_segments import apply_edits, plan_edits
from ottla.server.storage.tools.survey import StoredLog
from ottla.server.storage.tools.verify import Kind, Verdict


def repair_partition(
    filesystem: FileSystem,
    path: str,
    durable_offset: int = 0,
    *,
    given_up: Collection[int] = (),
    start_offset: int = 0,
    has_current_inventory: bool = True,
    was_clean: bool = False,
    was_running: bool = False,
    is_dry_run: bool = False,
    cuts_metadata: bool = False,
    verdict: Verdict | None = None,
) -> list[Finding]:
    """Repair a partition whose records below `durable_offset` were acknowledged. An intact one is not modified.

    `given_up` has the first offset of each gap that `find_missing` has reported, and that the repair should fill. Any
    other gap stays in the inventory. `start_offset` is the partition's trim. `verdict` adds the faults that only a
    comparison with other files shows.

    Returns what was wrong and what is lost. A metadata log that has lost records is modified only with
    `cuts_metadata`. A dry run needs an overlay file system. Raises `KafkaStorageError`, `OSError`.
    """
    partition = partition_of(path)
    settle_files(filesystem, path)
    verdict = verdict or Verdict()
    corrected = [edit.finding() for edit in verdict.corrections]
    if not is_dry_run:
        corrected = list(apply_edits(filesystem, verdict.corrections))
    read = read_partition(filesystem, path, skips_active_indexes=was_running)
    found = list(dict.fromkeys(read.damage + read.derived + verdict.of_kind(Kind.REBUILDABLE)))
    if partition.topic == METADATA_TOPIC:
        found = plan_metadata_repair(filesystem, path).findings() + read.derived
        return _repair_metadata(filesystem, path, found, may_cut=cuts_metadata) if found and not is_dry_run else found
    durable_offset = max(durable_offset, read_marked_offset(filesystem, path))
    inventory = (read_inventory(filesystem, path) if has_current_inventory else None) or Inventory()
    durable_offset = max(durable_offset, inventory.end_offset)
    _add_empty_start(filesystem, path, given_up, start_offset, durable_offset)
    gaps = find_gaps(filesystem, path, durable_offset, given_up, was_clean=was_clean)
    edits = plan_edits(gaps)
    others = [finding for finding in found if not finding.path.endswith(LOG_SUFFIX)]
    if is_dry_run or not (edits or others or given_up or corrected):
        return [*corrected, *(edit.finding() for edit in edits), *others]
    filesystem.remove(f"{path}/{RESUME_POINTS}")
    write_marker(filesystem, path, durable_offset)
    _keep_other_losses(filesystem, path, inventory, given_up, start_offset)
    lost = [*apply_edits(filesystem, edits), *repair_jafka_segments(filesystem, path)]
    if gaps:  # not earlier, because they are evidence of lost markers
        _remove_snapshots(filesystem, path)
    _rebuild(filesystem, partition, path, found, start_offset)
    return corrected + lost + [finding for finding in others if not finding.loses_bytes]


def settle_files(filesystem: FileSystem, path: str) -> None:
    """Complete an interrupted compaction, and remove temporary files. Raises `KafkaStorageError`, `OSError`."""
    if filesystem.exists(f"{path}/{MOVED_MARKER}"):  # a moved log needs it until its name is durable
        filesystem.sync_directory(path.rpartition("/")[0])
    finish_swaps(filesystem, path)


def rebuild_partition(filesystem: FileSystem, log: StoredLog, durable_offset: int, verdict: Verdict) -> None:
    """Rebuild the derived files of a log that lacks no record, and has no invalid bytes.

    All findings of the `verdict` must be rebuildable. Raises `KafkaStorageError`, `OSError`.
    """
    filesystem.remove(f"{log.path}/{RESUME_POINTS}")
    write_marker(filesystem, log.path, durable_offset)
    remove_inventory(filesystem, log.path)  # it may be from before Kafka has run, and `_rebuild` writes a new one
    list(apply_edits(filesystem, verdict.corrections))
    _rebuild(filesystem, log.partition, log.path, verdict.findings, log.point.log_start_offset)


def _add_empty_start(
    filesystem: FileSystem, path: str, given_up: Collection[int], start_offset: int, durable_offset: int
) -> None:
    """If the log's oldest segment is lost, create an empty one, to which the repair can append the empty batch."""
    bases = file_offsets(filesystem.list(path), LOG_SUFFIX)
    if bases:
        first_lost, first_kept = min(given_up, default=bases[0]), bases[0]
    else:
        first_lost, first_kept = start_offset, durable_offset
    if first_lost < first_kept:
        base_offset = max(first_lost, first_kept - MAX_RELATIVE_OFFSET)
        filesystem.open(segment_path(path, base_offset), create=True).close()


def _keep_other_losses(
    filesystem: FileSystem, path: str, inventory: Inventory, given_up: Collection[int], start_offset: int
) -> None:
    """Before segments are rewritten, list only those that will still lack records. `_rebuild` adds the rest."""
    losses = find_losses(filesystem, path, inventory, measure_segments(filesystem, path), start_offset)
    starts = [loss.start for loss in losses if loss.start not in given_up]
    kept = [one for one in inventory.segments if any(one.base_offset <= start < one.next_offset for start in starts)]
    if kept:
        write_inventory(filesystem, path, Inventory(segments=tuple(kept)))
    else:
        remove_inventory(filesystem, path)


def _repair_metadata(filesystem: FileSystem, path: str, found: list[Finding], *, may_cut: bool) -> list[Finding]:
    plan = plan_metadata_repair(filesystem, path)
    if plan.cause is not None and not may_cut:
        return found
    planned = plan.findings()
    removed = plan.apply(filesystem)
    clear_marker(filesystem, path)
    _rebuild(filesystem, partition_of(path), path, found)
    if plan.cause is not None:  # last, so that a broker still refuses a log whose repair was interrupted
        filesystem.remove(f"{path}/{RECOVERY_POINT}")
        filesystem.sync_directory(path)
    return removed + [finding for finding in found if finding not in planned]


def partition_of(path: str) -> TopicPartition:
    """Return the partition that a directory is named after."""
    topic, _, number = path.rpartition("/")[2].rpartition("-")
    return TopicPartition(topic, int(number))


def _remove_snapshots(filesystem: FileSystem, path: str) -> None:
    """Delete the producer snapshots that may depend on lost batches."""
    names = filesystem.list(path)
    first_offset = file_offsets(names, LOG_SUFFIX)[0]
    for offset in file_offsets(names, SNAPSHOT_SUFFIX):
        if offset > first_offset:
            filesystem.remove(f"{path}/{format_offset(offset)}{SNAPSHOT_SUFFIX}")


def _rebuild(
    filesystem: FileSystem, partition: TopicPartition, path: str, found: list[Finding], start_offset: int = 0
) -> None:
    for finding in found:
        if finding.path.endswith((SNAPSHOT_SUFFIX, LEADER_EPOCHS)):  # recovery would build on these
            filesystem.remove(finding.path)
    context = offline_context(filesystem)
    log: JafkaTopicLog | PartitionLog
    if has_only_jafka_segments(filesystem, path):
        log = JafkaTopicLog(context, partition, path, LogConfig(), JafkaLogSettings(), Shutdown.UNKNOWN)
    else:
        point = LoadPoint(LastRun(Shutdown.UNKNOWN), log_start_offset=start_offset)
        log = load_log(context, partition, path, LogConfig(), point, NEVER_MS)
    work = log.begin_flush()
    work.run()
    log.end_flush(work, None)
    log.close()
