"""The local file system: what storage relies on."""

import errno
import os
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path

import pytest

from ottla.server.storage.fs import links
from ottla.server.storage.fs.files import File, LocalFileSystem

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
        "import sys; from ottla.server.storage.fs.files import LocalFileSystem; "
        "sys.exit(LocalFileSystem().lock(sys.argv[1]) is None)"
    )
    assert subprocess.run([sys.executable, "-c", program, path], check=False).returncode == 0
    lock = FILES.lock(path)
    assert lock is not None
    assert subprocess.run([sys.executable, "-c", program, path], check=False).returncode == 1
    lock.release()


def test_short_writes_and_reads_are_continued(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write, pwrite, pread = os.write, os.pwrite, os.pread
    file = FILES.open(str(tmp_path / "f"), create=True)
    with monkeypatch.context() as patch:
        patch.setattr(os, "write", lambda descriptor, data: write(descriptor, data[:2]))
        patch.setattr(os, "pwrite", lambda descriptor, data, position: pwrite(descriptor, data[:2], position))
        patch.setattr(os, "pread", lambda descriptor, size, position: pread(descriptor, min(size, 2), position))
        file.append(b"one two six")
        file.pwrite(b"E TWO", 2)
        found = file.pread(9, 1)
    file.close()
    assert (tmp_path / "f").read_bytes() == b"onE TWO six"
    assert found == b"nE TWO si"


def open_with_linked_backup(directory: Path) -> File:
    """Open `f`, which shares its contents with `backup`, as after `cp -al`."""
    (directory / "f").write_bytes(b"old")
    os.link(directory / "f", directory / "backup")
    return FILES.open(str(directory / "f"))


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        pytest.param(lambda file: file.append(b"er"), b"older", id="append"),
        pytest.param(lambda file: file.append_all([bytearray(b"e"), bytearray(b"r")]), b"older", id="append_all"),
        pytest.param(lambda file: file.pwrite(b"dd", 1), b"odd", id="pwrite"),
        pytest.param(lambda file: file.pwrite_all([b"d", b"d"], 1), b"odd", id="pwrite_all"),
        pytest.param(lambda file: file.truncate(1), b"o", id="truncate"),
    ],
)
def test_no_change_reaches_a_hard_linked_backup(
    tmp_path: Path, change: Callable[[File], None], expected: bytes
) -> None:
    with closing(open_with_linked_backup(tmp_path)) as file:
        change(file)
    assert ((tmp_path / "f").read_bytes(), (tmp_path / "backup").read_bytes()) == (expected, b"old")


def test_a_hard_linked_file_that_cannot_be_copied_refuses_the_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_sync(_descriptor: int) -> None:
        raise OSError(errno.ENOSPC, "disk full")

    with closing(open_with_linked_backup(tmp_path)) as file:
        with monkeypatch.context() as patch, pytest.raises(OSError, match="disk full"):
            patch.setattr(links, "sync_data", fail_sync)
            file.append(b"refused")
        assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == {"f": b"old", "backup": b"old"}
        file.append(b"er")
    assert ((tmp_path / "f").read_bytes(), (tmp_path / "backup").read_bytes()) == (b"older", b"old")
