"""Signals and process ids on Windows."""

import _winapi
import ctypes
import signal
from ctypes.wintypes import DWORD, HANDLE, LPVOID

_EVENTS = {signal.SIGINT: signal.CTRL_C_EVENT, signal.SIGBREAK: signal.CTRL_BREAK_EVENT}
_kernel = ctypes.WinDLL("kernel32", use_last_error=True)
_kernel.CreateRemoteThread.argtypes = (HANDLE, LPVOID, ctypes.c_size_t, LPVOID, LPVOID, DWORD, LPVOID)
_kernel.CreateRemoteThread.restype = HANDLE


def press(process, number) -> None:
    """Deliver Ctrl-C (SIGINT) or Ctrl-Break (SIGBREAK) to a child, the way that a console does: on a new thread.

    `GenerateConsoleCtrlEvent` would need a console, and would send Ctrl-C to the tests too.
    """
    routine = ctypes.cast(ctypes.WinDLL("kernelbase").CtrlRoutine, LPVOID)
    thread = _kernel.CreateRemoteThread(int(process._handle), None, 0, routine, _EVENTS[number], 0, None)
    if not thread:
        raise ctypes.WinError(ctypes.get_last_error())
    _winapi.CloseHandle(thread)


def is_running(pid: int) -> bool:
    try:
        process = _winapi.OpenProcess(_winapi.SYNCHRONIZE, False, pid)
    except OSError:
        return False
    try:
        return _winapi.WaitForSingleObject(process, 0) == _winapi.WAIT_TIMEOUT
    finally:
        _winapi.CloseHandle(process)
