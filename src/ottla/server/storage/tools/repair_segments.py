"""Rewrites the corrupt segments of a log in Kafka's format. Every other batch keeps its offset.

Empty batches take the lost offsets, so that none is reused and consumers pass over them. A transaction that may have
lost its marker is aborted, with a marker at a lost offset or, if there are too few, by removing its records.
"""

import struct
from collections.abc import Iterator, Sequence
from contextlib import closing
from itertools import groupby
from typing import NamedTuple

from ottla.common.records.batch import CRC_AT, LOG_OVERHEAD_BYTES
from ottla.common.records.builder import empty_batch
from ottla.common.records.control import ControlType, EndTransactionMarker, end_transaction_batch
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.kraft.segments import describe_offsets
from ottla.server.storage.log.corruption import copy_range, save_removed
from ottla.server.storage.log.segment import CURRENT_MAGIC
from ottla.server.storage.tools.finding import Finding
from ottla.server.storage.tools.gaps import Gap, UnfinishedTransaction


class Edit(NamedTuple):
    """A byte range of a segment, what replaces it and why."""

    path: str
    position: int
    end: int
    replacement: bytes
    reason: str

    def finding(self, saved_as: str | None = None) -> Finding:
        return Finding(self.path, f"byte {self.position}: {self.reason}", self.end - self.position, saved_as)


def plan_edits(gaps: Sequence[Gap]) -> list[Edit]:
    """Return the edits that close the gaps, in log order."""
    return sorted({(edit.path, edit.position): edit for gap in gaps for edit in _close(gap)}.values())


def _close(gap: Gap) -> Iterator[Edit]:
    notes = [gap.invalid.defect.value]
    markers = {offset: _abort_marker(txn) for offset, txn in gap.aborted.items()}
    if gap.marker is not None:
        markers[gap.offsets[-1]] = bytes(gap.marker.buffer)
    notes += [f"the transaction marker at offset {offset} is restored" for offset in markers]
    if gap.marker is None and len(markers) < len(gap.offsets):
        notes.insert(1, f"lost {describe_offsets(gap.offsets)}")
    free = (offset for offset in gap.offsets if offset not in markers)
    for txn in gap.in_doubt:
        name = f"the transaction of producer {txn.producer_id} from offset {txn.batches[0].base_offset}"
        offset = next(free, None)
        if offset is not None:
            markers[offset] = _abort_marker(txn)
            notes.append(f"{name} may have lost its marker and is aborted")
            continue
        for one in txn.batches:
            reason = (
                f"lost {describe_offsets(range(one.base_offset, one.next_offset))}: {name} may have lost its marker"
            )
            filler = empty_batch(one.base_offset, one.next_offset - 1, one.leader_epoch)
            yield Edit(one.path, one.position, one.end, filler, reason)
    yield Edit(gap.path, gap.invalid.position, gap.invalid.end, b"".join(_fill(gap, markers)), "; ".join(notes))


def _abort_marker(txn: UnfinishedTransaction) -> bytes:
    return end_transaction_batch(
        EndTransactionMarker(ControlType.ABORT, coordinator_epoch=0),
        producer_id=txn.producer_id,
        producer_epoch=txn.producer_epoch,
        timestamp_ms=txn.timestamp_ms,
    )


def _fill(gap: Gap, markers: dict[int, bytes]) -> Iterator[bytes]:
    next_offset = gap.offsets.start
    for offset, marker in sorted(markers.items()):
        if next_offset < offset:
            yield empty_batch(next_offset, offset - 1, gap.leader_epoch)
        frame = struct.pack(">qiib", offset, len(marker) - LOG_OVERHEAD_BYTES, gap.leader_epoch, CURRENT_MAGIC)
        yield frame + marker[CRC_AT:]
        next_offset = offset + 1
    if next_offset < gap.end_offset:
        yield empty_batch(next_offset, gap.end_offset - 1, gap.leader_epoch)


def apply_edits(filesystem: FileSystem, edits: Sequence[Edit]) -> Iterator[Finding]:
    """Save the replaced bytes and swap in each rewritten segment. Raises `OSError`.

    Oldest first, so that an interrupted repair still finds the gap that put a transaction in doubt.
    """
    for path, group in groupby(edits, key=lambda edit: edit.path):
        temporary = path + ".tmp"
        filesystem.remove(temporary)
        try:
            findings = _rewrite(filesystem, path, temporary, list(group))
            filesystem.rename(temporary, path)
        finally:
            filesystem.remove(temporary)
        filesystem.sync_directory(path.rpartition("/")[0])
        yield from findings


def _rewrite(filesystem: FileSystem, path: str, temporary: str, edits: list[Edit]) -> list[Finding]:
    with closing(filesystem.open(path)) as source, closing(filesystem.open(temporary, create=True)) as target:
        position = 0
        for edit in edits:
            copy_range(source, target, position, edit.position)
            target.append(edit.replacement)
            position = edit.end
        copy_range(source, target, position, source.size())
        target.sync()
        return [
            edit.finding(
                save_removed(filesystem, path, source, edit.position, edit.end) if edit.position < edit.end else None
            )
            for edit in edits
        ]
