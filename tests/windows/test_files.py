"""The file system keeps the semantics of POSIX despite Windows's sharing rules."""

import os
import stat
import threading
from contextlib import ExitStack, closing
from unittest.mock import Mock

import pytest

from ottla.server.storage.fs import windows
from ottla.server.storage.fs.files import File, FileSystem, LocalFileSystem

FILES = LocalFileSystem()


@pytest.fixture
def create(tmp_path):
    with ExitStack() as stack:

        def create(name, data):
            path = tmp_path / name
            FILES.make_directory(str(path.parent))
            file = stack.enter_context(closing(FILES.open(str(path), create=True)))
            file.append(data)
            return file

        yield create


@pytest.mark.parametrize(("interface", "implementation"), [(File, windows.WindowsFile), (FileSystem, LocalFileSystem)])
def test_every_method_is_implemented(interface, implementation):
    assert [name for name in vars(interface) if name[0] != "_" and not hasattr(implementation, name)] == []


def test_bytes_are_not_translated(create, tmp_path):
    file = create("f", b"\n\r\n\x1a")
    file.pwrite(b"\n\n", 3)
    file.append(b"\x1a")
    FILES.replace(str(tmp_path / "g"), b"\n\x1a")
    assert file.pread(9, 0) == (tmp_path / "f").read_bytes() == b"\n\r\n\n\n\x1a"
    assert FILES.read(str(tmp_path / "g")) == b"\n\x1a"


def test_an_open_file_follows_its_directory_and_its_own_name(create, tmp_path):
    file, neighbour = create("t-1/f", b"one"), create("t-10/f", b"other")
    FILES.rename(f"{tmp_path}/T-1", f"{tmp_path}/t-1.deleted")
    FILES.rename(f"{tmp_path}/t-1.deleted/f", f"{tmp_path}/t-1.deleted/g")
    successor = create("t-1/f", b"new")
    file.append(b" two")
    assert (tmp_path / "t-1.deleted/g").read_bytes() == b"one two"
    assert (successor.pread(9, 0), neighbour.pread(9, 0)) == (b"new", b"other")


@pytest.mark.parametrize(
    "lose",
    [FILES.remove, lambda path: FILES.replace(path, b""), lambda path: FILES.remove_tree(os.path.dirname(path))],
    ids=["removed", "replaced", "tree removed"],
)
def test_an_open_file_stays_readable_and_frees_its_name(create, tmp_path, lose):
    file = create("t-0/f", b"old")
    lose(f"{tmp_path}/t-0/f")
    assert create("t-0/f", b"new").pread(9, 0) == b"new"
    assert file.pread(9, 0) == b"old"


def test_a_change_waits_for_a_virus_scanner(create, tmp_path, monkeypatch):
    create("f", b"data")
    with open(tmp_path / "f", "rb") as scanner:
        monkeypatch.setattr(windows.time, "sleep", lambda _: scanner.close())
        FILES.rename(f"{tmp_path}/f", f"{tmp_path}/g")
        assert scanner.closed
    assert os.listdir(tmp_path) == ["g"]


def test_a_refused_change_leaves_both_files_as_they_were(create, tmp_path, monkeypatch):
    monkeypatch.setattr(windows, "RETRY_SECONDS", [0])
    source, target = create("f", b"f"), create("g", b"g")
    with open(tmp_path / "g", "rb"), pytest.raises(PermissionError):
        FILES.rename(f"{tmp_path}/f", f"{tmp_path}/g")
    source.append(b"1")
    target.append(b"2")
    assert [(tmp_path / name).read_bytes() for name in "fg"] == [b"f1", b"g2"]


def test_threads_read_by_position_during_appends_and_renames(create, tmp_path):
    file, seen = create("0/f", bytes(range(100))), []
    reader = threading.Thread(target=lambda: seen.extend(file.pread(1, position % 100) for position in range(2000)))
    reader.start()
    for number in range(50):
        file.append(b"x")
        FILES.rename(f"{tmp_path}/{number}", f"{tmp_path}/{number + 1}")
    reader.join()
    assert b"".join(seen) == bytes(range(100)) * 20
    assert file.pread(200, 100) == b"x" * 50


def test_a_read_only_file_from_kafka_can_be_removed(tmp_path):
    (tmp_path / "snapshot").touch()
    (tmp_path / "snapshot").chmod(stat.S_IREAD)
    FILES.remove(f"{tmp_path}/snapshot")
    assert os.listdir(tmp_path) == []


def test_a_hard_linked_backup_is_not_changed(tmp_path):
    (tmp_path / "f").write_bytes(b"old")
    os.link(tmp_path / "f", tmp_path / "backup")
    with closing(FILES.open(f"{tmp_path}/f")) as file:
        file.append(b" new")
    assert [(tmp_path / name).read_bytes() for name in ("f", "backup")] == [b"old new", b"old"]


def test_a_lock_excludes_other_locks_but_not_reads(tmp_path):
    path = f"{tmp_path}/f"
    FILES.write(path, b"data")
    lock = FILES.lock(path)
    assert (FILES.lock(path), FILES.lock_shared(path), FILES.read(path)) == (None, None, b"data")
    lock.release()
    readers = [FILES.lock_shared(path), FILES.lock_shared(path)]
    assert FILES.lock(path) is None
    for reader in readers:
        reader.release()
    FILES.lock(path).release()


def test_a_directory_flush_may_be_unsupported_but_must_not_fail(tmp_path, monkeypatch):
    invalid_function, io_device = (OSError(0, "", None, code) for code in (1, 1117))
    monkeypatch.setattr(windows.win32, "flush", Mock(side_effect=[invalid_function, io_device]))
    FILES.sync_directory(str(tmp_path))
    with pytest.raises(OSError, match="1117"):
        FILES.sync_directory(str(tmp_path))


def test_the_boot_id_is_known():
    assert FILES.boot_id() == FILES.boot_id() != ""
