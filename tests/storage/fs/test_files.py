"""The local file system: what storage relies on."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from ottla.storage.fs.files import LocalFileSystem

FILES = LocalFileSystem()


def test_appends_go_to_the_end_and_reads_are_by_position(tmp_path: Path) -> None:
    file = FILES.open(str(tmp_path / "f"), create=True)
    file.append(b"hello ")
    file.append(memoryview(b"world"))
    assert file.pread(5, 6) == b"world"
    assert file.pread(50, 6) == b"world"
    assert file.pread(5, 50) == b""
    assert file.size() == 11
    file.truncate(5)
    file.append(b"!")
    assert file.pread(10, 0) == b"hello!"
    file.sync()
    file.close()


@pytest.mark.parametrize("written_at_first", range(12))
def test_pieces_are_written_whole_where_the_system_writes_less_at_a_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, written_at_first: int
) -> None:
    def write_some(descriptor: int, parts: Sequence[memoryview]) -> int:
        return os.write(descriptor, b"".join(parts)[:written_at_first])

    file = FILES.open(str(tmp_path / "f"), create=True)
    file.append(b"before")
    monkeypatch.setattr(os, "writev", write_some)
    file.append_all([bytearray(b"one "), memoryview(b"two "), bytearray(b"six")])
    assert file.pread(50, 0) == b"beforeone two six"
    file.close()


@pytest.mark.parametrize("count", [3, 3000])
def test_positioned_writes_and_appends_alternate(tmp_path: Path, count: int) -> None:
    """The system writes at most 1,024 parts at a time."""
    parts = [b"%04d" % number for number in range(count)]
    file = FILES.open(str(tmp_path / "f"), create=True)
    file.append(b"head" + bytes(4 * count))
    file.pwrite_all(parts, 4)
    file.append(b"one")
    file.pwrite(b"H", 0)
    file.append_all([bytearray(b"two")])
    assert file.pread(20_000, 0) == b"Head" + b"".join(parts) + b"onetwo"
    file.close()


def test_written_bytes_are_resident(tmp_path: Path) -> None:
    file = FILES.open(str(tmp_path / "f"), create=True)
    file.append(bytes(10_000))
    assert file.is_resident(0, 10_000)
    file.close()


def test_opening_a_missing_file_needs_create(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        FILES.open(str(tmp_path / "f"))


@pytest.mark.parametrize("durable", [True, False])
def test_replace_leaves_only_the_new_contents(tmp_path: Path, durable: bool) -> None:
    path = tmp_path / "f"
    FILES.write(str(path), b"old and long")
    FILES.replace(str(path), b"new", durable=durable)
    assert path.read_bytes() == b"new"
    assert [entry.name for entry in tmp_path.iterdir()] == ["f"]


def test_removing_a_missing_file_succeeds(tmp_path: Path) -> None:
    FILES.remove(str(tmp_path / "f"))
    FILES.remove_tree(str(tmp_path / "d"))


def test_lock_is_exclusive_until_released(tmp_path: Path) -> None:
    path = str(tmp_path / ".lock")
    lock = FILES.lock(path)
    assert lock is not None
    assert FILES.lock(path) is None
    lock.release()
    again = FILES.lock(path)
    assert again is not None
    again.release()


def test_lock_ends_with_its_process(tmp_path: Path) -> None:
    path = str(tmp_path / ".lock")
    program = (
        "import sys; from ottla.storage.fs.files import LocalFileSystem; "
        "sys.exit(LocalFileSystem().lock(sys.argv[1]) is None)"
    )
    assert subprocess.run([sys.executable, "-c", program, path], check=False).returncode == 0
    lock = FILES.lock(path)
    assert lock is not None
    assert subprocess.run([sys.executable, "-c", program, path], check=False).returncode == 1
    lock.release()
