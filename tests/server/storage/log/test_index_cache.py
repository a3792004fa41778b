"""Indexes of inactive segments are read in pages, through one bounded cache."""

import tracemalloc
from pathlib import Path

import pytest

from ottla.common.config.log_config import LogConfig
from ottla.common.records.batch import RecordBatch
from ottla.server.storage.fs.files import LocalFileSystem
from ottla.server.storage.log import index_cache
from ottla.server.storage.log.timestamp_search import offset_for_timestamp
from ottla.server.storage_interface import ReadLimit
from tests.server.storage.harness import CLEAN, UNCLEAN, make_batch, make_host, open_log, take_bytes

CONFIG = LogConfig(index_interval_bytes=0)


class CountingFiles(LocalFileSystem):
    whole_reads = 0

    def read(self, path):
        self.whole_reads += path.endswith("index")
        return super().read(path)


def filled(directory, host, segments, batches):
    """Each record's timestamp is its offset plus one."""
    log = open_log(directory, CONFIG, host=host)
    for offset in range(segments * batches):
        log.append(make_batch(timestamp_ms=offset + 1), 0)
        if (offset + 1) % batches == 0:
            log.roll()
    return log


def first_offset(log, offset):
    return RecordBatch(take_bytes(log.read(offset, ReadLimit(1, log.log_end_offset, True)))).base_offset


def test_any_number_of_readers_stay_within_the_capacity_and_load_no_index_twice(tmp_path, monkeypatch):
    monkeypatch.setattr(index_cache, "CAPACITY_BYTES", 2_000)
    monkeypatch.setattr(index_cache, "PAGE_BYTES", 64)
    host, _ = make_host(filesystem=CountingFiles())
    for name in "ab":
        filled(tmp_path / name, host, segments=8, batches=40).close()
    logs = [open_log(tmp_path / name, CONFIG, host=host) for name in "ab"]
    host.filesystem.whole_reads = 0
    for start in range(40):
        for log in logs:
            offsets = range(start, 320, 40)
            assert [first_offset(log, offset) for offset in offsets] == list(offsets)
            assert 0 < host.index_cache.size_bytes <= 2_000
    assert host.filesystem.whole_reads == 2 * 8 * 2


@pytest.mark.slow
@pytest.mark.parametrize("point", [None, CLEAN, UNCLEAN], ids=["rolls", "restart", "recovery"])
def test_an_index_in_use_is_not_held_in_memory(tmp_path, monkeypatch, point):
    monkeypatch.setattr(index_cache, "CAPACITY_BYTES", 0)
    host, _ = make_host()
    if point is not None:
        filled(tmp_path, host, segments=2, batches=3_000).close()
    tracemalloc.start()
    try:
        log = filled(tmp_path, host, 2, 3_000) if point is None else open_log(tmp_path, CONFIG, host=host, point=point)
        assert (first_offset(log, 5), offset_for_timestamp(log, 3_006).offset) == (5, 3_005)
        assert max(trace.size for trace in tracemalloc.take_snapshot().traces if _is_ours(trace)) < 3_000 * 8 // 2
    finally:
        tracemalloc.stop()


def _is_ours(trace):
    return "ottla" in trace.traceback[0].filename or trace.traceback[0].filename == __file__


@pytest.mark.parametrize("suffix", [".index", ".timeindex"])
@pytest.mark.parametrize("change", [Path.unlink, lambda path: path.write_bytes(path.read_bytes()[::-1])])
def test_an_index_that_changes_while_in_use_is_rebuilt(tmp_path, suffix, change):
    log = filled(tmp_path, make_host()[0], segments=1, batches=20)
    path = tmp_path / f"{0:020d}{suffix}"
    original = path.read_bytes()
    change(path)
    assert (first_offset(log, 7), offset_for_timestamp(log, 12).offset) == (7, 11)
    assert path.read_bytes() == original
