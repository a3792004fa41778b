"""Which segments go: by start, by size, by time, and in one pass."""

import pytest

from ottla.common.config.log_config import LogConfig
from ottla.server.storage.cleanup.retention import Expired, RetentionTarget, SegmentInfo, find_expired, scan_segments
from ottla.server.storage.fs.files import LocalFileSystem
from tests.server.storage.harness import TP, make_batch, open_log

NOW_MS = 1_000_000
CONFIG = LogConfig(retention_ms=1_000, retention_bytes=-1)


def segments(*ages_ms: int, size_bytes: int = 100, modified_ms: int = NOW_MS) -> list[SegmentInfo]:
    """Segments of ten offsets each, so many milliseconds old."""
    return [
        SegmentInfo(10 * (slot + 1), size_bytes, NOW_MS - age_ms, modified_ms) for slot, age_ms in enumerate(ages_ms)
    ]


def expired(
    found: list[SegmentInfo],
    config: LogConfig = CONFIG,
    *,
    start: int = 0,
    high_watermark: int | None = None,
    topic: str = "t",
) -> Expired:
    end = found[-1].end_offset if high_watermark is None else high_watermark
    return find_expired(
        found, config, topic=topic, log_start_offset=start, high_watermark=end, now_ms=NOW_MS, finished_offset=0
    )


def test_only_segments_strictly_older_than_retention_ms_expire() -> None:
    """KAFKA-20091 (records of exactly the age)."""
    assert expired(segments(1_001, 1_000, 0)) == (1, "retention.ms")
    assert expired(segments(1_000, 1_000)) == (0, "")


def test_the_registrys_topic_loses_only_what_is_below_its_log_start() -> None:
    config = CONFIG._replace(retention_bytes=0)
    assert expired(segments(2_000, 2_000, 2_000), config, start=10, topic="_schemas") == (1, "log start offset")


def test_a_young_segment_protects_older_ones_after_it() -> None:
    assert expired(segments(2_000, 10, 2_000)).segments == 1


def test_all_segments_can_expire_except_an_empty_active_one() -> None:
    assert expired(segments(2_000, 2_000)).segments == 2
    empty = [*segments(2_000), SegmentInfo(10, 0, -1, 0)]
    assert expired(empty).segments == 1


def test_nothing_at_or_above_the_high_watermark_expires() -> None:
    """KAFKA-5634 "Do not allow segment deletion beyond high watermark"."""
    assert expired(segments(2_000, 2_000, 2_000), high_watermark=15).segments == 1


def test_a_segment_with_future_timestamps_ages_by_its_modification_time() -> None:
    """KAFKA-6482 (microseconds), redpanda-data/redpanda#9820, KAFKA-18929: one record kept a disk full for ever."""
    future = segments(-(10**12), 0, modified_ms=NOW_MS - 1_001)
    assert expired(future).segments == 1
    assert expired([replaced._replace(modified_ms=NOW_MS) for replaced in future]).segments == 0


@pytest.mark.parametrize("timestamp_ms", [-1, 0])
def test_a_segment_without_timestamps_ages_by_its_modification_time(timestamp_ms: int) -> None:
    old = SegmentInfo(10, 100, timestamp_ms, NOW_MS - 1_001)
    young = SegmentInfo(20, 100, timestamp_ms, NOW_MS - 999)
    assert expired([old, young]).segments == 1


def test_timestamps_in_seconds_expire_at_once() -> None:
    """confluentinc/librdkafka#1238, KAFKA-20609: records in seconds went at once."""
    assert expired([SegmentInfo(10, 100, NOW_MS // 1_000, NOW_MS)]).segments == 1


def test_retention_bytes_keeps_at_least_that_many_bytes() -> None:
    config = LogConfig(retention_ms=-1, retention_bytes=250)
    assert expired(segments(0, 0, 0, 0), config) == (1, "retention.bytes")
    assert expired(segments(0, 0, 0), config).segments == 0
    assert expired(segments(0, 0, 0, size_bytes=2**40), config).segments == 2


def test_retention_bytes_0_expires_every_segment() -> None:
    assert expired(segments(0, 0), CONFIG._replace(retention_bytes=0)).segments == 2


def test_the_log_start_offset_is_applied_before_retention_bytes() -> None:
    """KAFKA-12177 "apply log start offset retention before time and size based retention"."""
    config = LogConfig(retention_ms=-1, retention_bytes=150)
    found = segments(0, 0, 0, 0)
    assert expired(found, config, start=20) == (2, "log start offset")
    assert expired(found[2:], config, start=20).segments == 0


def test_a_compacted_log_loses_only_segments_below_its_start_offset() -> None:
    config = CONFIG._replace(cleanup_policy=frozenset({"compact"}))
    assert expired(segments(9_999, 9_999, 9_999), config, start=10) == (1, "log start offset")


def test_unlimited_retention_expires_nothing() -> None:
    assert expired(segments(10**9, 10**9), LogConfig(retention_ms=-1, retention_bytes=-1)).segments == 0


@pytest.mark.parametrize(("start_offset", "retention_bytes", "scanned"), [(0, -1, 3), (5, -1, 6), (0, 1, 9)])
def test_a_scan_ends_at_the_first_segment_that_must_stay(tmp_path, start_offset, retention_bytes, scanned):
    log = open_log(tmp_path)
    for offset in range(8):
        log.append(make_batch(timestamp_ms=NOW_MS - (2000 if offset < 2 else 0)), 0)
        log.roll()
    config = LogConfig(retention_ms=1000, retention_bytes=retention_bytes)
    scan = scan_segments(LocalFileSystem(), RetentionTarget(TP, str(tmp_path), config, start_offset, None), NOW_MS)
    assert (scan.bases, len(scan.infos)) == (list(range(scanned)), scanned)
