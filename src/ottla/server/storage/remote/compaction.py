"""A compaction pass over downloaded copies of sealed segments. It leaves the log itself unchanged."""

import os
from collections.abc import Sequence

from ottla.server.storage.cleanup.eligibility import Eligible
from ottla.server.storage.cleanup.log_compaction import LogCompaction
from ottla.server.storage.fs.file_names import CLEANED_SUFFIX
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.segment import Segment
from ottla.server.storage.remote.sealed import SealedSegment, open_downloaded
from ottla.server.storage.worker import Worker


class SegmentCompaction:
    """`step` may run on a thread; everything else runs on the event loop. Call `close` when no step is running."""

    def __init__(
        self,
        context: LogContext,
        log: PartitionLog,
        eligible: Eligible,
        *,
        directory: str,
        inputs: Sequence[SealedSegment],
        later: Sequence[SealedSegment],
        memory_bytes: int,
        worker: Worker,
    ) -> None:
        """Open the `inputs` in `directory`. `later` lists all sealed segments after them. Raises `OSError`."""
        self._inputs = inputs
        self._copy = _open_copy(context, log, directory, inputs, later)
        self._pass = LogCompaction(self._copy, worker, eligible.plan, memory_bytes, context.clock.wall_ms())

    @property
    def io_bytes(self) -> int:
        return self._pass.io_bytes

    @property
    def is_finished(self) -> bool:
        return self._pass.result is not None

    @property
    def progress(self) -> tuple[int, int]:
        """The first dirty offset and the delete horizon for `assess`, once the pass is finished."""
        assert self._pass.result is not None
        return self._pass.result

    def step(self) -> tuple[list[SealedSegment], Segment] | None:
        """Do a bounded amount of work. Raises `OSError`, or `KafkaStorageError` for a corrupt batch.

        Returns:
            None, or the next inputs and the segment that replaces them, which the caller must `retire`.
        """
        group = self._pass.step()
        if group is None:
            return None
        return [sealed for sealed in self._inputs if sealed.base_offset in group.replaced], group.segment

    def close(self) -> None:
        self._pass.release()
        self._copy.retire()


def adopt_cleaned(
    context: LogContext, log: PartitionLog, cleaned: Segment, sealed: SealedSegment, directory: str
) -> Segment:
    """Move the result of a step into a new directory, and open it for `log`. Raises `OSError`."""
    os.mkdir(directory)
    for path in cleaned.paths():
        if context.filesystem.exists(path + CLEANED_SUFFIX):
            os.rename(path + CLEANED_SUFFIX, f"{directory}/{os.path.basename(path)}")
    return open_downloaded(context, sealed, directory, log.config)


def _open_copy(
    context: LogContext,
    log: PartitionLog,
    directory: str,
    inputs: Sequence[SealedSegment],
    later: Sequence[SealedSegment],
) -> PartitionLog:
    """Return a log of the inputs. Its empty last segment lists the transactions aborted after them."""
    end_offset, sealed_end = inputs[-1].end_offset, (later or inputs)[-1].end_offset
    aborted = [sealed.aborted for sealed in later]
    aborted += [segment.txn_index.encode_from(0) for segment in log.segments if segment.base_offset >= sealed_end]
    last = Segment(context.filesystem, context.open_files, directory, end_offset, log.config)
    last.file.is_new = True
    context.filesystem.write(last.txn_index.path, b"".join(aborted))
    last.txn_index.load()
    return PartitionLog(
        context,
        log.partition,
        directory,
        log.config,
        segments=[*(open_downloaded(context, sealed, directory, log.config) for sealed in inputs), last],
        log_start_offset=inputs[0].base_offset,
        log_end_offset=end_offset,
        epochs=log.epochs,
        producers=log.producers,
    )
