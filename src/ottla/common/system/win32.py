"""The Windows calls that the standard library lacks. Only Windows can import this module.

All functions raise `OSError`. Tests of applications patch `socket`, `subprocess` and `os`, and the test broker must
start nevertheless, so sockets and processes are created with the modules beneath those.
"""

import sys

assert sys.platform == "win32"  # type checkers for other systems stop here
# ruff: noqa: E402

import _socket
import _winapi
import ctypes
import msvcrt
import nt
import os
import signal
import socket
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPCWSTR, LPVOID
from selectors import SelectSelector
from subprocess import STARTUPINFO, list2cmdline
from threading import current_thread, main_thread
from typing import Any, Final

from ottla.launcher import interpreter

ERROR_ACCESS_DENIED: Final = 5
ERROR_SHARING_VIOLATION: Final = 32
ERROR_DIR_NOT_EMPTY: Final = 145
ERRORS_UNSUPPORTED: Final = (1, 6, 50, 87)
"""Invalid function, invalid handle, not supported and invalid parameter: how drivers refuse a call that they lack."""
_ERROR_LOCK_VIOLATION: Final = 33

_SHARE_ALL: Final = 7
"""Others may read, write, rename and delete the file. `os.open` permits only the first two."""
_OPEN_ALWAYS: Final = 4
_FILE_FLAG_BACKUP_SEMANTICS: Final = 0x02000000
_LOCKFILE_FAIL_IMMEDIATELY: Final = 1
_LOCKFILE_EXCLUSIVE_LOCK: Final = 2
_LOCKED_BYTE: Final = 1 << 62
"""A lock blocks reads and writes of its range, so this is beyond any data. It is inside the range that Kafka locks."""

_JOB_EXTENDED_LIMITS: Final = 9
_JOB_LIMIT_PROCESS_MEMORY: Final = 0x100
_JOB_LIMIT_BREAKAWAY_OK: Final = 0x800
_JOB_LIMIT_KILL_ON_CLOSE: Final = 0x2000

_SYSTEM_TIME_OF_DAY: Final = 3
_SIGNAL_CHECK_SECONDS: Final = 0.2
_MAX_WAIT_SECONDS: Final = 1000


class _Overlapped(ctypes.Structure):
    _fields_ = (("internal", ctypes.c_size_t * 2), ("offset", ctypes.c_uint64), ("event", HANDLE))


class _BasicJobLimits(ctypes.Structure):
    _fields_ = (
        ("time_limits", ctypes.c_int64 * 2),
        ("flags", DWORD),
        ("working_set", ctypes.c_size_t * 2),
        ("processes", DWORD),
        ("affinity", ctypes.c_size_t),
        ("scheduling", DWORD * 2),
    )


class _JobLimits(ctypes.Structure):
    _fields_ = (
        ("basic", _BasicJobLimits),
        ("io_counters", ctypes.c_uint64 * 6),
        ("process_memory", ctypes.c_size_t),
        ("other_memory", ctypes.c_size_t * 3),
    )


def _bind(library: str, name: str, result: type, *arguments: type) -> Any:
    return ctypes.WINFUNCTYPE(result, *arguments, use_last_error=True)((name, ctypes.WinDLL(library)))


_create_file: Final = _bind("kernel32", "CreateFileW", HANDLE, LPCWSTR, DWORD, DWORD, LPVOID, DWORD, DWORD, HANDLE)
_flush_file: Final = _bind("kernel32", "FlushFileBuffers", BOOL, HANDLE)
_lock_file: Final = _bind("kernel32", "LockFileEx", BOOL, HANDLE, DWORD, DWORD, DWORD, DWORD, LPVOID)
_cancel_io: Final = _bind("kernel32", "CancelIoEx", BOOL, HANDLE, LPVOID)
_create_job: Final = _bind("kernel32", "CreateJobObjectW", HANDLE, LPVOID, LPCWSTR)
_limit_job: Final = _bind("kernel32", "SetInformationJobObject", BOOL, HANDLE, ctypes.c_int, LPVOID, DWORD)
_join_job: Final = _bind("kernel32", "AssignProcessToJobObject", BOOL, HANDLE, HANDLE)
_query_system: Final = _bind("ntdll", "NtQuerySystemInformation", ctypes.c_long, ctypes.c_int, LPVOID, DWORD, LPVOID)
_select: Final = _bind("ws2_32", "select", ctypes.c_int, ctypes.c_int, LPVOID, LPVOID, LPVOID, LPVOID)


def _last_error(path: str | None = None) -> OSError:
    code = ctypes.get_last_error()
    return OSError(0, ctypes.FormatError(code).rstrip("."), path, code)


def _check(result: int | None) -> int:
    if not result:
        raise _last_error()
    return result


def boot_time() -> int:
    """Return when the kernel started. Setting the clock changes the result too."""
    times = (ctypes.c_int64 * 6)()
    if status := _query_system(_SYSTEM_TIME_OF_DAY, times, ctypes.sizeof(times), None):
        raise OSError(f"NtQuerySystemInformation failed with status {status}")
    return int(times[0])


# -- files --


def extended_path(path: str) -> str:
    """Return the form of a path that may exceed 260 characters, and in which `nul.x` or `con.x` is no device."""
    drive, rest = os.path.splitdrive(path)
    path = os.path.normpath(os.path.join(os.path.abspath(drive or os.curdir), rest))  # `abspath` would map devices
    if path.startswith(("\\\\?\\", "\\\\.\\")):
        return path
    return "\\\\?\\UNC" + path[1:] if path.startswith("\\\\") else "\\\\?\\" + path


def open_file(path: str, *, is_writable: bool, create: bool = False, is_directory: bool = False) -> int:
    """Return a binary descriptor that does not keep others from renaming or deleting the file."""
    access = _winapi.GENERIC_READ | (_winapi.GENERIC_WRITE if is_writable else 0)
    disposition = _OPEN_ALWAYS if create else _winapi.OPEN_EXISTING
    flags = _FILE_FLAG_BACKUP_SEMANTICS if is_directory else 0
    handle = _create_file(path, access, _SHARE_ALL, None, disposition, flags, None)
    if handle == HANDLE(-1).value:
        raise _last_error(path)
    try:
        return msvcrt.open_osfhandle(handle, os.O_NOINHERIT)
    except OSError:
        _winapi.CloseHandle(handle)
        raise


def flush(descriptor: int) -> None:
    """Like `os.fsync`, which reports every failure as EBADF."""
    _check(_flush_file(msvcrt.get_osfhandle(descriptor)))


def try_lock(descriptor: int, *, is_shared: bool) -> bool:
    """Lock a file until its descriptor is closed. Returns False if another holder conflicts."""
    flags = _LOCKFILE_FAIL_IMMEDIATELY | (0 if is_shared else _LOCKFILE_EXCLUSIVE_LOCK)
    if _lock_file(msvcrt.get_osfhandle(descriptor), flags, 0, 1, 0, ctypes.byref(_Overlapped(offset=_LOCKED_BYTE))):
        return True
    if ctypes.get_last_error() != _ERROR_LOCK_VIOLATION:
        raise _last_error()
    return False


def cancel_io(descriptor: int) -> None:
    """Make a read or write that blocks another thread fail, if there is one."""
    _cancel_io(msvcrt.get_osfhandle(descriptor), None)


# -- sockets --


class WindowsSelector(SelectSelector):
    """Waits for any number of sockets, while `select.select` fails above 512.

    On the main thread it returns regularly, because Ctrl-C does not interrupt the wait.
    """

    def _select(
        self, readers: Collection[int], writers: Collection[int], _: object, timeout: float | None = None
    ) -> tuple[list[int], list[int], list[int]]:
        limit = _SIGNAL_CHECK_SECONDS if current_thread() is main_thread() else _MAX_WAIT_SECONDS
        seconds = limit if timeout is None else min(timeout, limit)
        # An `fd_set` is a count and that many sockets. A failed connect is reported in the third set.
        sets = [(ctypes.c_size_t * (len(one) + 1))(len(one), *one) for one in (readers, writers, writers)]
        if _select(0, *sets, (ctypes.c_long * 2)(*divmod(int(seconds * 1_000_000), 1_000_000))) < 0:
            raise _last_error()
        readable, writable, failed = (one[1 : one[0] + 1] for one in sets)
        return readable, writable + failed, []


def socket_pair() -> tuple[_socket.socket, _socket.socket]:
    """Return two connected, blocking loopback sockets. A connection from any other program is dropped."""
    with closing(_socket.socket()) as listener, ExitStack() as on_failure:
        listener.setblocking(True)
        listener.setsockopt(_socket.SOL_SOCKET, _socket.SO_EXCLUSIVEADDRUSE, 1)
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        first = on_failure.enter_context(closing(_socket.socket()))
        first.setblocking(True)
        first.connect(listener.getsockname())
        while (accepted := listener._accept())[1] != first.getsockname():  # type: ignore[attr-defined]
            _socket.close(accepted[0])
        on_failure.pop_all()
    second = _socket.socket(fileno=accepted[0])
    for end in (first, second):
        end.setblocking(True)
        end.setsockopt(_socket.IPPROTO_TCP, _socket.TCP_NODELAY, 1)
    return first, second


# -- processes --


class WindowsProcess:
    """A Python child that Ctrl-C spares, and that `send_socket` passes sockets to.

    Its last argument is for `receive_sockets`. It shares only standard error with this process.
    """

    def __init__(self, arguments: Sequence[str], environment: Mapping[str, str]) -> None:
        program, variables = interpreter(environment)
        with ExitStack() as handles, ExitStack() as on_failure:
            reading, self._pipe = _winapi.CreatePipe(None, 0)
            handles.callback(_winapi.CloseHandle, reading)
            on_failure.callback(_winapi.CloseHandle, self._pipe)
            null = nt.open("NUL", nt.O_RDWR)
            handles.callback(nt.close, null)
            pipe = handles.enter_context(_inheritable(reading))
            output = errors = handles.enter_context(_inheritable(msvcrt.get_osfhandle(null)))
            if (own := _winapi.GetStdHandle(_winapi.STD_ERROR_HANDLE)) and _is_open(own):
                errors = handles.enter_context(_inheritable(own))
            streams = STARTUPINFO(
                dwFlags=_winapi.STARTF_USESTDHANDLES,
                hStdInput=output,
                hStdOutput=output,
                hStdError=errors,
                lpAttributeList={"handle_list": list({pipe, output, errors})},
            )
            command = list2cmdline([program, *arguments, str(pipe)])
            self._process, thread, self.pid, _ = _winapi.CreateProcess(
                program, command, None, None, True, _winapi.CREATE_NEW_PROCESS_GROUP, variables, None, streams
            )
            _winapi.CloseHandle(thread)
            on_failure.pop_all()

    def send_socket(self, shared: _socket.socket) -> None:
        """Give the child a duplicate of a socket."""
        description = shared.share(self.pid)
        _winapi.WriteFile(self._pipe, len(description).to_bytes(2) + description)

    def kill(self) -> None:
        if _winapi.WaitForSingleObject(self._process, 0) == _winapi.WAIT_TIMEOUT:
            with suppress(PermissionError):  # it is exiting already
                _winapi.TerminateProcess(self._process, 1)

    def wait(self) -> int:
        """End the child's `receive_sockets`, wait for its exit and return the code. Call it only once."""
        pipe, self._pipe = self._pipe, 0  # a later `send_socket` must fail, not reach a reused handle
        _winapi.CloseHandle(pipe)
        _winapi.WaitForSingleObject(self._process, _winapi.INFINITE)
        code = _winapi.GetExitCodeProcess(self._process)
        _winapi.CloseHandle(self._process)
        return code


def receive_sockets(argument: str) -> Iterator[socket.socket]:
    """In a `WindowsProcess`, yield the sockets that the parent sends, until it waits or is gone."""
    signal.signal(signal.SIGBREAK, signal.SIG_IGN)  # unlike Ctrl-C, it reaches every process group
    with open(msvcrt.open_osfhandle(int(argument), os.O_RDONLY | os.O_NOINHERIT), "rb") as pipe:
        while length := pipe.read(2):
            yield socket.fromshare(pipe.read(int.from_bytes(length)))


def _is_open(handle: int) -> bool:
    try:
        return bool(_winapi.GetFileType(handle))
    except OSError:
        return False


@contextmanager
def _inheritable(handle: int) -> Iterator[int]:
    process = _winapi.GetCurrentProcess()
    duplicate = _winapi.DuplicateHandle(process, handle, process, 0, True, _winapi.DUPLICATE_SAME_ACCESS)
    try:
        yield duplicate
    finally:
        _winapi.CloseHandle(duplicate)


@contextmanager
def job(pid: int, *, max_memory_bytes: int = 0) -> Iterator[None]:
    """Within the context, limit the memory of a process and its descendants, and end them if this process is killed."""
    flags = _JOB_LIMIT_KILL_ON_CLOSE | _JOB_LIMIT_BREAKAWAY_OK | (_JOB_LIMIT_PROCESS_MEMORY if max_memory_bytes else 0)
    handle = _check(_create_job(None, None))

    def limit(limits: _JobLimits) -> None:
        _check(_limit_job(handle, _JOB_EXTENDED_LIMITS, ctypes.byref(limits), ctypes.sizeof(limits)))

    with ExitStack() as stack:
        stack.callback(_winapi.CloseHandle, handle)
        limit(_JobLimits(_BasicJobLimits(flags=flags), process_memory=max_memory_bytes))
        stack.callback(limit, _JobLimits())
        process = _winapi.OpenProcess(_winapi.PROCESS_ALL_ACCESS, False, pid)
        stack.callback(_winapi.CloseHandle, process)
        _check(_join_job(handle, process))
        yield
