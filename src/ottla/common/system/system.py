"""The system calls that differ between Linux, macOS and Windows, each with its fallback.

This module is never compiled, so that features are detected on the machine that runs it. On Windows, storage uses
`server/storage/fs/windows.py` instead of the functions that sync, lock and write files.

A missing name in `os` does not mean that Linux lacks the call. Portable builds of Python, such as conda-forge's, are
compiled against an old C library, and leave out all newer calls. Those builds reach the calls through ctypes.
"""

import errno
import os
import re
import select
import socket
import struct
import sys
from contextlib import suppress
from functools import cache
from typing import Final, Protocol
lazy import asyncio
lazy import ctypes  # slow to import, and missing from some Python builds
lazy import selectors
lazy import tempfile
lazy from asyncio import AbstractEventLoop
lazy from selectors import BaseSelector

if sys.platform == "win32":
    from ottla.common.system import win32
else:
    import fcntl
    import resource
    import termios

IS_WINDOWS: Final = sys.platform == "win32"
_IS_LINUX: Final = sys.platform == "linux"
_FUSE_TYPE: Final = 0x65735546
"""The first field of `struct statfs` on FUSE. Linux does not pass `syncfs` on to it, but reports success."""
_STATFS_WORDS: Final = 32
"""More than that structure has on any architecture."""

HAS_KERNEL_AIO: Final = _IS_LINUX
"""Whether the kernel can run fsyncs asynchronously. Otherwise threads do."""

CAN_SHARE_BOUND_PORTS: Final = _IS_LINUX
"""Whether `allow_rebinding` also lets a socket bind a port that another has bound without listening."""

SEND_MORE: Final[int] = getattr(socket, "MSG_MORE", 0) if _IS_LINUX else 0
"""The flag that holds bytes back for the packet of the next write, or 0 if there is none."""

_UNSUPPORTED: Final = frozenset({errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL, errno.ENOTTY})
_NON_BLOCKING_STREAM: Final[int] = socket.SOCK_STREAM | getattr(socket, "SOCK_NONBLOCK", 0)
_HAS_READ_FLAGS: Final = hasattr(os, "RWF_NOWAIT")
_RWF_NOWAIT: Final = 8
_MFD_CLOEXEC: Final = 1
_PROBE: Final = [bytearray(1)]
_MADV_WIPEONFORK: Final = 18

_FLOCK: Final = struct.Struct("@hhqqi0q")
"""Linux's `struct flock`: type, whence, start, length (0: the whole file), process id."""
_SPACE_RESV: Final = struct.Struct("hhqqiI4i")
"""`struct space_resv` of linux/falloc.h: type, whence, start, length, and unused fields."""
_FS_IOC_RESVSP: Final = 1 << 30 | _SPACE_RESV.size << 16 | ord("X") << 8 | 40
"""A few old architectures encode requests differently and reject this one as unknown."""

_RETAINED_BYTES: Final = 8 * 1024 * 1024
_WINDOWS_DESCRIPTORS: Final = 8192
"""The fixed limit of the C runtime. Sockets do not count."""
_KEPT_DESCRIPTORS: Final = 64
"""Connections leave this many free, because serving them takes segments, flushes and imports."""
_DESCRIPTOR_CEILINGS: Final = (1 << 20, 10_240)
"""Linux's default `fs.nr_open`, and macOS's `OPEN_MAX`. Either applies even if the hard limit is unlimited."""


class SyncNotStarted(OSError):
    """A path could not be opened for a sync. Unlike a failed sync, this loses nothing and can be retried."""


@cache
def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None, use_errno=True)


def open_for_sync(path: str) -> int:
    """Return a descriptor of a file or directory. Raises `FileNotFoundError`, `SyncNotStarted`."""
    try:
        return os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        raise
    except OSError as error:
        raise SyncNotStarted(error.errno, error.strerror, path) from error


def sync_data(descriptor: int) -> None:
    """Make a file's data and size survive a power loss. Raises `OSError`."""
    if hasattr(os, "fdatasync") and not hasattr(fcntl, "F_FULLFSYNC"):
        os.fdatasync(descriptor)
    else:
        sync_all(descriptor)


def sync_all(descriptor: int) -> None:
    """Make a file or directory survive a power loss, including its metadata. Raises `OSError`."""
    if hasattr(fcntl, "F_FULLFSYNC"):  # on macOS, fsync leaves data in the drive's cache
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:  # an I/O error must not be hidden by a second attempt
                raise
        else:
            return
    os.fsync(descriptor)


def sync_volume(path: str) -> bool:
    """Sync the whole file system that contains `path`. Returns False if that failed or cannot be relied on."""
    # Before Linux 5.8, syncfs does not report write errors.
    if not _IS_LINUX or [int(part) for part in re.findall(r"\d+", os.uname().release)[:2]] < [5, 8]:
        return False
    try:
        descriptor = os.open(path, os.O_RDONLY)
        try:
            libc, status = _libc(), (ctypes.c_long * _STATFS_WORDS)()
            if libc.fstatfs(descriptor, status) != 0 or status[0] == _FUSE_TYPE:
                return False
            return bool(libc.syncfs(descriptor) == 0)
        finally:
            os.close(descriptor)
    except ImportError, AttributeError, OSError:
        return False


def boot_id() -> str:
    """Return a string that changes whenever the machine starts, or an empty one if the system has none."""
    with suppress(ImportError, AttributeError, OSError):
        if _IS_LINUX:
            with open("/proc/sys/kernel/random/boot_id", encoding="ascii") as file:
                return file.read().strip()
        if sys.platform == "win32":
            return str(win32.boot_time())
        value = ctypes.create_string_buffer(64)
        size = ctypes.byref(ctypes.c_size_t(len(value)))
        if _libc().sysctlbyname(b"kern.bootsessionuuid", value, size, None, ctypes.c_size_t(0)) == 0:
            return value.value.decode()
    return ""


def try_lock(descriptor: int, *, is_shared: bool) -> bool:
    """Lock an open file, which must be writable unless `is_shared`. Returns False if another holder conflicts.

    The lock belongs to the descriptor, so it also excludes brokers in this process. Both kinds used here conflict with
    the `fcntl` lock that Kafka takes: open file description locks on Linux, and `flock` on macOS and the BSDs.

    Older gVisor lacks the first kind, and its `flock` does not exclude Kafka. There, Kafka's kind is taken as well.
    That one alone would not do, because it belongs to the process: closing any descriptor of the file releases it, even
    one that was opened through a hard link, as `cp -al` makes. After a conflict, close the descriptor.
    """
    operation = (fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX) | fcntl.LOCK_NB
    try:
        if _IS_LINUX and hasattr(fcntl, "F_OFD_SETLK"):
            kind = fcntl.F_RDLCK if is_shared else fcntl.F_WRLCK
            try:
                fcntl.fcntl(descriptor, fcntl.F_OFD_SETLK, _FLOCK.pack(kind, os.SEEK_SET, 0, 0, 0))
            except OSError as error:
                if error.errno not in _UNSUPPORTED:
                    raise
                fcntl.flock(descriptor, operation)
                fcntl.lockf(descriptor, operation)
        else:
            fcntl.flock(descriptor, operation)
    except BlockingIOError, PermissionError:
        return False
    return True


def preallocate(descriptor: int, size_bytes: int) -> None:
    """Reserve blocks for a file, where supported. Raises `OSError` if the disk is full.

    Unlike `posix_fallocate` and Kafka's preallocation, this keeps the file size, so a crash leaves no trailing zeros.
    """
    if not _IS_LINUX:
        return
    try:
        fcntl.ioctl(descriptor, _FS_IOC_RESVSP, _SPACE_RESV.pack(0, os.SEEK_SET, 0, size_bytes, 0, 0, 0, 0, 0, 0))
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise


def set_appending(descriptor: int, is_appending: bool) -> None:
    """Set or clear `O_APPEND`, with which Linux ignores the position of a write. Raises `OSError`."""
    fcntl.fcntl(descriptor, fcntl.F_SETFL, os.O_APPEND if is_appending else 0)


def is_cached(descriptor: int, position: int, size_bytes: int) -> bool:
    """Return False if the first or last byte of a range is known not to be in the page cache."""
    if not _IS_LINUX:
        return True
    try:
        return not (_would_wait(descriptor, position) or _would_wait(descriptor, position + size_bytes - 1))
    except ImportError, AttributeError, OSError:  # the file system cannot tell, or no descriptor is free for an import
        return True


def _would_wait(descriptor: int, position: int) -> bool:
    """Return whether reading one byte would wait for the disk."""
    if _HAS_READ_FLAGS:
        try:
            os.preadv(descriptor, _PROBE, position, _RWF_NOWAIT)
        except BlockingIOError:
            return True
        return False
    read_bytes: int = _libc().preadv2(descriptor, _probe_vector(), 1, ctypes.c_long(position), _RWF_NOWAIT)
    return read_bytes < 0 and ctypes.get_errno() == errno.EAGAIN


@cache
def _probe_vector() -> object:
    """Return `_PROBE` as an array of one `struct iovec`: an address and a length."""
    address = ctypes.addressof(ctypes.c_char.from_buffer(_PROBE[0]))
    return (ctypes.c_size_t * 2)(address, 1)


class BorrowedSocket(socket.SocketType):
    """A non-blocking socket whose descriptor belongs to the event loop. Do not use it once that may be closed."""

    __slots__ = ()

    def __init__(self, descriptor: int) -> None:
        super().__init__(socket.AF_UNSPEC, _NON_BLOCKING_STREAM, 0, descriptor)

    def __del__(self) -> None:
        self.detach()  # instead of closing


def allow_rebinding(listener: socket.socket) -> None:
    """Let a socket bind a port on which connections of an earlier process linger."""
    if not IS_WINDOWS:  # which allows that anyway. There, the option would bind a port that is in use
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def new_selector() -> BaseSelector:
    """Return the best selector for sockets."""
    if sys.platform == "win32":
        return win32.WindowsSelector()
    return selectors.DefaultSelector()


def new_event_loop() -> AbstractEventLoop:
    """Return uvloop or, without it, a selector loop. The event loop policy is left to the application.

    Windows's default loop is avoided, because it closes a listening socket when one accept fails.
    """
    try:
        import uvloop
    except ImportError:
        return asyncio.SelectorEventLoop(new_selector())
    return uvloop.new_event_loop()


def hosts_to_try(host: str) -> tuple[str, ...]:
    """Return the names to connect to, in order.

    Windows takes two seconds to report a refused connection, so `localhost` must not wait for ::1 before 127.0.0.1.
    Trying both at once (`happy_eyeballs_delay`) leaks the socket if the caller is cancelled.
    """
    return ("127.0.0.1", "::1") if IS_WINDOWS and host.lower() == "localhost" else (host,)


def send_file(socket_descriptor: int, descriptor: int, position: int, size_bytes: int) -> int:
    """Send a file range to a non-blocking socket without copying it.

    Returns:
        The number of bytes sent. After 0 the caller must copy instead: the socket is full, the file has ended, or the
        system or file system lacks Linux's `sendfile`.

    Raises:
        OSError: The connection or the disk failed.
    """
    if not _IS_LINUX:
        return 0
    try:
        return os.sendfile(socket_descriptor, descriptor, position, size_bytes)
    except OSError as error:
        if isinstance(error, BlockingIOError) or error.errno in _UNSUPPORTED:
            return 0
        raise


def retain_freed_memory(size_bytes: int = _RETAINED_BYTES) -> None:
    """Make glibc keep this much free memory in each heap, so that the next buffers need not be faulted in again.

    Freeing a mapped block raises its mmap threshold to that size and its trim threshold to twice that (mallopt(3)).
    The thresholds never fall, and a `size_bytes` of 64 MiB or more has no effect. A mapped block's pages are never
    touched, and other allocators are unaffected.
    """
    bytes(size_bytes // 2)


def share_gil() -> None:
    """Let a thread that waits for the GIL run. The interpreter checks for one on entering any uncompiled function."""


def release_freed_memory() -> None:
    """Make glibc return the free pages in the middle of its heap to the kernel. Does nothing elsewhere."""
    if _IS_LINUX:
        with suppress(ImportError, AttributeError, OSError):
            _libc().malloc_trim(0)


def long_path(path: str) -> str:
    """Return a form of `path` below which every partition directory can be reached, whatever its topic's name."""
    if sys.platform == "win32":
        return win32.extended_path(path)
    return path


def anonymous_file() -> int:
    """Return the descriptor of a new file without a name. On Linux, it is in memory. Raises `OSError`."""
    if hasattr(os, "memfd_create"):
        return int(os.memfd_create("ottla"))
    if _IS_LINUX:
        descriptor: int = _libc().memfd_create(b"ottla", _MFD_CLOEXEC)
        if descriptor < 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number))
        return descriptor
    with tempfile.TemporaryFile() as file:
        return os.dup(file.fileno())


def descriptor_limit() -> int:
    """Return how many files this process may have open."""
    return _WINDOWS_DESCRIPTORS if IS_WINDOWS else resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def has_free_descriptor(kept_share: float = 1.0) -> bool:
    """Return False if this process has no file descriptor left but those that it keeps for files, or a share of those.

    The kernel always gives out the lowest free number. So a caller that asks first never gets one of the highest.
    """
    try:
        lowest_free = os.open(os.devnull, os.O_RDONLY)
    except OSError as error:
        return error.errno not in (errno.EMFILE, errno.ENFILE)
    os.close(lowest_free)
    limit = descriptor_limit()
    return lowest_free < limit - kept_share * min(_KEPT_DESCRIPTORS, limit // 8)


def raise_descriptor_limit() -> int:
    """Raise the soft limit on open files as far as the system allows, and return it."""
    if IS_WINDOWS:
        return _WINDOWS_DESCRIPTORS
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for ceiling in _DESCRIPTOR_CEILINGS:
        wanted = ceiling if hard == resource.RLIM_INFINITY else min(hard, ceiling)
        if soft == resource.RLIM_INFINITY or soft >= wanted:
            break
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
        except OSError, ValueError:
            continue
        return wanted
    return soft


class ProcessMarker(Protocol):
    """`marker[0]` is true in the process that made the marker, and false in a child that was forked from it."""

    def __getitem__(self, index: int, /) -> int: ...


class _PidMarker:
    def __init__(self) -> None:
        self._getpid = os.getpid  # an application's tests may mock it later
        self._pid = os.getpid()

    def __getitem__(self, index: int, /) -> int:
        return self._getpid() == self._pid


def mark_process() -> ProcessMarker:
    """Return a marker that also shows a fork in C, which skips Python's hooks, as uWSGI's does.

    On Linux it is a page that the kernel clears in a child, so that reading it needs no system call.
    """
    if sys.platform == "linux":
        import mmap

        with suppress(OSError):  # before Linux 4.14, and in some sandboxes
            page = mmap.mmap(-1, 1, flags=mmap.MAP_PRIVATE)
            page.madvise(_MADV_WIPEONFORK)
            page[0] = 1
            try:
                page.madvise(-1)  # an emulator that accepts invalid advice, as QEMU may, has ignored the valid one too
            except OSError:
                return page
    return _PidMarker()


def cancel_io(descriptor: int) -> None:
    """On Windows, abort a read or write that blocks another thread."""
    if sys.platform == "win32":
        win32.cancel_io(descriptor)


def enlarge_pipe(descriptor: int) -> None:
    """On Linux, let a pipe hold 1 MiB instead of 64 KiB, so that large messages need fewer system calls."""
    if _IS_LINUX and hasattr(fcntl, "F_SETPIPE_SZ"):
        with suppress(OSError):  # over the user's limit
            fcntl.fcntl(descriptor, fcntl.F_SETPIPE_SZ, 1 << 20)


def writable_bytes(descriptor: int) -> int:
    """Return how much a descriptor that is ready for writing accepts without blocking.

    POSIX guarantees only `PIPE_BUF`. On Linux, an empty pipe accepts its whole capacity.
    """
    if _IS_LINUX and hasattr(fcntl, "F_GETPIPE_SZ"):
        with suppress(OSError):  # not a pipe
            if not any(fcntl.ioctl(descriptor, termios.FIONREAD, bytes(4))):
                return fcntl.fcntl(descriptor, fcntl.F_GETPIPE_SZ)
    return select.PIPE_BUF
