"""Lets a first copy continue after the source's retention has overtaken it.

The mirror would have dropped those records too, since it starts where its original does.
"""

from ottla.common.protocol.mirror import CopiedPartition
from ottla.common.records.batch import stamp
from ottla.common.records.control import ControlType, EndTransactionMarker, end_transaction_batch
from ottla.errors import KafkaError
from ottla.toolkit.mirror.model import wall_ms
from ottla.toolkit.mirror.resume import CopyPosition, Pair, Verdict, overtaken
from ottla.toolkit.mirror.side import Copy, Side


async def end_open_transactions(source: Side, target: Side, pair: Pair, point: CopyPosition) -> Verdict:
    """Abort the copy's open transactions in the offsets that it is about to skip, and return where it continues.

    Their real markers may have expired, and `read_committed` consumers would wait for them forever. The outcome does
    not matter, because all their records are below the new log start. One that continues is opened again.
    """
    key = pair.key
    producers = (await target.admin.replicas.producers([key]))[key]
    if isinstance(producers, KafkaError):
        return producers
    unfinished = [one for one in producers if one.txn_start_offset >= 0]
    if not unfinished:
        return point
    gap_end = point.source_start
    if point.source_start < point.source_end:
        first = (await source.batches_at({key: (pair.source_id, point.source_start)}))[key]
        if isinstance(first, KafkaError):
            return first
        if first:  # it may begin before the log start
            gap_end = min(gap_end, int.from_bytes(first[:8]))
    if gap_end == point.end:
        return point
    if gap_end - point.end < len(unfinished):
        return overtaken(point)
    markers = bytearray()
    for offset, one in enumerate(unfinished, point.end):
        marker = EndTransactionMarker(ControlType.ABORT, max(one.coordinator_epoch, 0))
        batch = bytearray(
            end_transaction_batch(
                marker, producer_id=one.producer_id, producer_epoch=one.producer_epoch, timestamp_ms=wall_ms()
            )
        )
        stamp(batch, offset, 0)
        markers += batch
    end = point.end + len(unfinished)
    report = CopiedPartition(
        expected_end=point.end, fill_to=end, source_start=point.source_start, source_end=point.source_end
    )
    state = (await target.send({key: Copy(pair.target_id, report, memoryview(markers))}))[key]
    return state if isinstance(state, KafkaError) else point._replace(end=end)
