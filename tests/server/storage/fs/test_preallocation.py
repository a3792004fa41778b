"""`preallocate`: space is reserved for a new segment, and the unused rest is released when it is closed."""

from pathlib import Path

import pytest

from ottla.common.config.log_config import LogConfig
from ottla.errors import KafkaStorageError
from tests.server.storage.disks import FaultyDisk
from tests.server.storage.harness import UNCLEAN, make_batch, make_host, open_log

CONFIG = LogConfig(segment_bytes=1 << 20, preallocate=True)
FIRST = "00000000000000000000.log"


def size_changes(files: FaultyDisk) -> list[tuple[str, str, int]]:
    return [(call, Path(path).name, size) for call, path, size in files.history if call in ("preallocate", "truncate")]


def test_a_segment_is_preallocated_when_created_and_trimmed_when_closed(tmp_path: Path) -> None:
    files = FaultyDisk()
    log = open_log(tmp_path, CONFIG, host=make_host(filesystem=files)[0])
    size = len(make_batch())
    log.append(make_batch(), leader_epoch=0)
    log.roll()
    log.append(make_batch(), leader_epoch=0)
    log.close()
    second = "00000000000000000001.log"
    assert size_changes(files) == [
        ("preallocate", FIRST, 1 << 20),
        ("truncate", FIRST, size),
        ("preallocate", second, 1 << 20),
        ("truncate", second, size),
    ]


def test_nothing_is_preallocated_by_default(tmp_path: Path) -> None:
    files = FaultyDisk()
    log = open_log(tmp_path, LogConfig(), host=make_host(filesystem=files)[0])
    log.append(make_batch(), leader_epoch=0)
    log.roll()
    log.close()
    assert size_changes(files) == []


def test_the_file_is_as_large_as_what_was_written(tmp_path: Path) -> None:
    """So appends find its end, whichever program opens it, and recovery finds nothing to cut."""
    log = open_log(tmp_path, CONFIG)
    log.append(make_batch(), leader_epoch=0)
    assert (tmp_path / FIRST).stat().st_size == len(make_batch())
    log.active.file.close_if_idle()
    log.active.file.close_if_idle()
    log.append(make_batch(), leader_epoch=0)
    again = open_log(tmp_path, CONFIG, point=UNCLEAN)
    assert (again.log_end_offset, again.truncated_bytes) == (2, 0)


def test_preallocated_blocks_are_released_on_close(tmp_path: Path) -> None:
    """On file systems that can; others have none before and after."""
    log = open_log(tmp_path, CONFIG)
    reserved = (tmp_path / FIRST).stat().st_blocks
    log.append(make_batch(), leader_epoch=0)
    log.close()
    assert reserved in (0, (1 << 20) // 512)
    assert (tmp_path / FIRST).stat().st_blocks <= 16


def test_a_roll_that_cannot_preallocate_keeps_the_active_segment(tmp_path: Path) -> None:
    files = FaultyDisk()
    host, _ = make_host(filesystem=files)
    log = open_log(tmp_path, LogConfig(internal_segment_bytes=100, preallocate=True), host=host)
    log.append(make_batch(), leader_epoch=0)
    files.fill("preallocate")
    with pytest.raises(KafkaStorageError, match="cannot roll"):
        log.append(make_batch(), leader_epoch=0)
    assert sorted(path.name for path in tmp_path.glob("*.log")) == [FIRST]
    files.heal()
    assert log.append(make_batch(), leader_epoch=0).base_offset == 1


def test_the_zeros_at_the_end_of_what_kafka_preallocated_are_cut_off(tmp_path: Path) -> None:
    log = open_log(tmp_path)
    log.append(make_batch(), leader_epoch=0)
    log.close()
    with (tmp_path / FIRST).open("ab") as file:
        file.truncate(1 << 20)
    again = open_log(tmp_path, CONFIG, point=UNCLEAN)
    assert again.log_end_offset == 1
    assert (tmp_path / FIRST).stat().st_size == len(make_batch())
    assert again.append(make_batch(), leader_epoch=0).base_offset == 1
