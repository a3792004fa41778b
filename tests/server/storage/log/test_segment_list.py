"""Segments in order: which holds an offset, and which have aborted transactions."""

from pathlib import Path

from ottla.common.config.log_config import LogConfig
from ottla.server.storage.log.index_cache import IndexCache
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.segment_list import SegmentList
from ottla.server.storage.log.txn_index import AbortedTxn
from tests.server.storage.harness import make_batch, open_log


def log_of(directory: Path, segments: int) -> PartitionLog:
    """A log with two records in each segment."""
    log = open_log(directory, LogConfig(index_interval_bytes=0))
    for number in range(segments):
        if number:
            log.roll()
        log.append(make_batch(2), leader_epoch=0)
    for segment in log.segments[:-1]:
        segment.unload_indexes()
    return log


def test_an_offset_is_in_the_last_segment_that_does_not_begin_above_it(tmp_path: Path) -> None:
    found = SegmentList(list(log_of(tmp_path, 4).segments), IndexCache())
    assert [segment.base_offset for segment in found.holding(3)] == [2, 4, 6]
    assert [segment.base_offset for segment in found.holding(4)] == [4, 6]
    assert [segment.base_offset for segment in found.holding(100)] == [6]


def test_aborted_transactions_are_found_across_rolls_and_deletions(tmp_path: Path) -> None:
    first, second, third, fourth = log_of(tmp_path, 4).segments
    found = SegmentList([first, second], IndexCache())
    second.txn_index.append(AbortedTxn(7, 1, 3, 4))
    found.add(third)
    found.add(fourth)
    for _ in ("before", "after"):
        assert [found.has_aborted_from(offset) for offset in (1, 3, 4, 7)] == [True, True, False, False]
        assert (found.aborted_transactions(2, 8), found.aborted_transactions(4, 8)) == ([(7, 1)], [])
        if first in found.all:
            found.replace([first], [])


def test_replaced_segments_are_closed_and_removed(tmp_path: Path) -> None:
    log = log_of(tmp_path, 4)
    found = SegmentList(list(log.segments), IndexCache())
    first, second, third, active = found.all
    for segment in (first, second):
        found.open_indexes(segment)
    found.replace([first, second], [])
    assert found.all == [third, active]
    assert [segment.base_offset for segment in found.holding(0)] == [4, 6]
    assert not first.file.is_open
