"""Process setup: standard streams, broken pipes, and Ctrl-C during imports."""

import errno
import io
import os
import signal
import sys
import threading
from typing import Any, TextIO


def open_missing_streams() -> None:
    """Open /dev/null for each standard stream that the parent process closed.

    Otherwise the next file or socket gets that descriptor, which makes libuv abort.
    """
    for descriptor, name in enumerate(("stdin", "stdout", "stderr")):
        if getattr(sys, name) is None:
            _redirect_to_null(descriptor)
            setattr(sys, name, os.fdopen(descriptor, "w" if descriptor else "r", encoding="utf-8", closefd=False))


class _WindowsOutput(io.FileIO):
    def write(self, data: Any) -> int:
        try:
            return super().write(data)
        except OSError as error:
            if error.errno == errno.EINVAL:  # how the C runtime reports a pipe without a reader
                raise BrokenPipeError(errno.EPIPE, os.strerror(errno.EPIPE)) from None
            raise


def standardize_output() -> None:
    """On Windows, write UTF-8 and plain newlines to files and pipes, as elsewhere. `PYTHONIOENCODING` is respected."""
    for name in ("stdout", "stderr") if sys.platform == "win32" else ():
        stream = getattr(sys, name)
        if stream is getattr(sys, f"__{name}__") and not stream.isatty():
            encoding = stream.encoding if os.environ.get("PYTHONIOENCODING") else "utf-8"
            buffer = io.BufferedWriter(_WindowsOutput(stream.fileno(), "w", closefd=False))
            setattr(sys, name, io.TextIOWrapper(buffer, encoding, "backslashreplace", "\n", name == "stderr"))


def drop_output(stream: TextIO) -> None:
    """Discard a stream's remaining output, so that the flush at interpreter exit cannot fail."""
    _redirect_to_null(stream.fileno())


def flush_streams() -> None:
    """Flush stdout and stderr, so that a broken pipe at interpreter exit cannot replace the exit code with 120."""
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except OSError as error:
            if stream is sys.stderr or error.errno in (errno.EPIPE, errno.EIO):
                drop_output(stream)


def _redirect_to_null(descriptor: int) -> None:
    null = os.open(os.devnull, os.O_RDWR)
    if null != descriptor:
        os.dup2(null, descriptor)
        os.close(null)


def exit_on_interrupt() -> None:
    """Make Ctrl-C end the process without a traceback during imports. A custom handler is left in place."""
    if _is_main_thread() and signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)


def raise_on_interrupt() -> None:
    """Make Ctrl-C raise `KeyboardInterrupt` again."""
    if _is_main_thread() and signal.getsignal(signal.SIGINT) is signal.SIG_DFL:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()
