"""Runs long computations on files in a child process, because a thread would take the GIL from the event loop.

The child only reads the broker's files. It sends every other file operation through a pipe to the thread that waits for
its step, which performs it. So a child that has outlived its broker can change nothing, and a task has the same effects
with and without a child. A child that neither responds nor computes is killed, which fails its task.
"""

import gc
import logging
import os
import pickle
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from functools import partial
from threading import Lock
from typing import Any, BinaryIO, Final, Protocol, cast

from ottla import launcher
from ottla.common.system import child_watchdog
from ottla.common.system.system import enlarge_pipe
from ottla.server.storage.fs.files import File, FileSystem, LocalFileSystem

_log = logging.getLogger(__name__)

MIN_CHILD_BYTES = 64 * 1024  # not `Final`: tests lower it
"""A smaller task holds the GIL for about as long as its messages would."""
NICENESS: Final = 10


class SteppedTask[T_co](Protocol):
    """Work in steps. Its class, argument, results and exceptions must be picklable."""

    def step(self) -> T_co:
        """Do a bounded amount of work. Blocks, so it runs on a thread."""

    def release(self) -> None:
        """Close the task's files. No step may be running, or follow."""


class Worker:
    """Runs one task at a time, and keeps its child process from one task to the next."""

    def __init__(self, filesystem: FileSystem) -> None:
        self.filesystem = filesystem
        self.lock = Lock()
        """Held during a step."""
        self._child: _WorkerProcess | None = None
        self._has_warned = False
        # Test brokers and simulations stay in one process. A frozen application has no interpreter to start.
        is_real = isinstance(filesystem, LocalFileSystem) and not filesystem.is_temporary()
        self._may_have_child = is_real and launcher.HAS_INTERPRETER

    @property
    def process_id(self) -> int | None:
        """The id of the child, from its start until `close`."""
        child = self._child
        return None if child is None else child.process.pid

    def start[A, T_co](
        self, create: Callable[[FileSystem, A], SteppedTask[T_co]], argument: A, input_bytes: int
    ) -> SteppedTask[T_co]:
        """Return a task, without blocking. Its steps raise `ChildProcessError` once its child has ended."""
        if self._may_have_child and input_bytes >= MIN_CHILD_BYTES:
            return _ChildTask(self, create, argument)
        return create(self.filesystem, argument)

    def running_child(self) -> _WorkerProcess | None:
        """Return the child, starting it if necessary, or None if there can be none. The caller holds `lock`."""
        if self._child is not None and self._child.process.poll() is not None:
            self._end_child()
        if self._child is None:
            try:
                self._child = _WorkerProcess()  # stored first, so that `interrupt` can end a start that hangs
                self._child.wait_until_started()
            except OSError as error:
                self._end_child()
                if not self._has_warned:
                    _log.warning("cannot start a child process, so compaction will slow down requests: %s", error)
            self._has_warned = self._child is None
        return self._child

    def interrupt(self) -> None:
        """Make the child's current step fail now. On a busy machine, its low priority would delay a shutdown."""
        child = self._child
        if child is not None:
            self._has_warned = True  # a start that this ends deserves no warning
            child.process.kill()

    def close(self) -> None:
        """End the child after its current step, which blocks. A later task starts another."""
        with self.lock:
            self._end_child()

    def _end_child(self) -> None:
        child, self._child = self._child, None
        if child is not None:
            child.close()


class _WorkerProcess:
    """The process and its pipes."""

    def __init__(self) -> None:
        """Raises `OSError`."""
        pipe, program = subprocess.PIPE, launcher.program(__name__)
        self.process = launcher.start(program, is_background=True, stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL)
        self._requests, self._responses = cast(BinaryIO, self.process.stdin), cast(BinaryIO, self.process.stdout)
        enlarge_pipe(self._requests.fileno())
        enlarge_pipe(self._responses.fileno())
        # At its low priority, one step over well-compressed records can take minutes on a busy machine.
        cpu_seconds = partial(child_watchdog.cpu_seconds, self.process.pid)
        self._watchdog = child_watchdog.Watchdog(self.process.kill, cpu_seconds)
        self._watching = ExitStack()
        self._watching.enter_context(self._watchdog.on_thread())

    def wait_until_started(self) -> None:
        """Raises `ChildProcessError`."""
        self._wait(partial(pickle.load, self._responses))

    def exchange(self, message: object) -> Any:
        """Send a message and return the next one from the child. Raises `ChildProcessError`."""
        return self._wait(partial(_exchange, self._requests, self._responses, message))

    def _wait(self, receive: Callable[[], object]) -> Any:
        self._watchdog.reset()
        try:
            return receive()
        except Exception as error:  # after any, the pipes may hold part of a message
            self.close()
            reason = self._watchdog.describe_exit(self.process.returncode)
            raise ChildProcessError(f"the child process {reason}") from error
        finally:
            self._watchdog.reset(is_awaited=False)

    def close(self) -> None:
        with self._watching, suppress(OSError), self.process:  # its input may be a broken pipe
            self.process.kill()


def _exchange(output: BinaryIO, source: BinaryIO, message: object) -> Any:
    pickle.dump(message, output, pickle.HIGHEST_PROTOCOL)
    output.flush()
    return pickle.load(source)


# The broker sends None for the next step, or (class, argument) for the first step of a task. The child sends
# (file number, method, arguments) for each file operation, and last the step's outcome. An outcome is
# (exception, result), and is also the response to a file operation. File number 0 is the file system.


class _ChildTask[T_co]:
    """The broker's side of a task."""

    def __init__[A](self, worker: Worker, create: Callable[[FileSystem, A], SteppedTask[T_co]], argument: A) -> None:
        self._worker = worker
        self._first: tuple[Callable[[FileSystem, A], SteppedTask[T_co]], A] | None = (create, argument)
        self._child: _WorkerProcess | None = None
        self._fallback: SteppedTask[T_co] | None = None
        self._files: dict[int, File] = {}

    def step(self) -> T_co:
        with self._worker.lock:
            first, self._first = self._first, None
            if first is not None:
                self._child = self._worker.running_child()
                if self._child is None:
                    self._fallback = first[0](self._worker.filesystem, first[1])
            if self._child is None:
                assert self._fallback is not None, "the task was released"
                return self._fallback.step()
            message = self._child.exchange(first)
            while isinstance(message[0], int):
                message = self._child.exchange(_outcome(partial(self._perform, *message)))
        return cast(T_co, _result(message))

    def _perform(self, number: int, method: str, arguments: tuple[Any, ...]) -> object:
        if method == "open":
            self._files[number] = self._worker.filesystem.open(arguments[0], create=arguments[1])
            return None
        if method == "close":
            self._files.pop(number).close()
            return None
        return getattr(self._files[number] if number else self._worker.filesystem, method)(*arguments)

    def release(self) -> None:
        if self._fallback is not None:
            self._fallback.release()
        while self._files:
            with suppress(OSError):  # what was written is abandoned
                self._files.popitem()[1].close()


def _outcome(call: Callable[[], object]) -> tuple[Exception | None, object]:
    try:
        return None, call()
    except Exception as error:
        return error, None


def _result(outcome: tuple[Exception | None, object]) -> object:
    error, result = outcome
    if error is not None:
        raise error
    return result


# ---- the child


class _Remote:
    """A file or the file system of the broker. Methods take positional arguments only."""

    def __init__(self, number: int) -> None:
        self._number = number

    def __getattr__(self, method: str) -> Callable[..., object]:
        return lambda *arguments: _result(_tell_broker((self._number, method, arguments)))


class _RemoteFile(_Remote):
    def __init__(self, number: int, path: str) -> None:
        super().__init__(number)
        self._path = path

    def pread(self, size_bytes: int, position: int) -> bytes:
        """Read directly. The pipe would copy each byte several times, partly under the broker's GIL."""
        with closing(LocalFileSystem().open_read_only(self._path)) as file:
            return file.pread(size_bytes, position)


class _RemoteFileSystem(_Remote):
    def __init__(self) -> None:
        super().__init__(0)
        self._opened = 0

    def open(self, path: str, *, create: bool = False) -> _Remote:
        self._opened += 1
        _result(_tell_broker((self._opened, "open", (path, create))))
        # Windows cannot delete a topic while another process has one of its files open.
        return _Remote(self._opened) if sys.platform == "win32" else _RemoteFile(self._opened, path)


def _tell_broker(message: object) -> Any:
    try:
        return _exchange(sys.stdout.buffer, sys.stdin.buffer, message)
    except OSError, EOFError, pickle.UnpicklingError:  # the broker is gone
        os._exit(0)


def main() -> None:
    """Run the child."""
    if sys.platform != "win32":
        with suppress(OSError):
            os.nice(NICENESS)
    first = _tell_broker(None)  # it has started
    while True:
        task, first = first[0](_RemoteFileSystem(), first[1]), None
        gc.collect()  # the previous task may hold much memory in a cycle
        while first is None:
            error, result = _outcome(task.step)
            if isinstance(error, MemoryError):  # exit, so that the next attempt gets a new process
                raise error
            first = _tell_broker((error, result))
