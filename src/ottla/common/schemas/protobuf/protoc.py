"""Runs the protoc that grpcio-tools embeds.

It runs in a child process, which starts on first use and is reused. In this process, a crash would end the server,
nothing could interrupt it, and capturing its messages would take stderr away from the other threads.
"""

import atexit
import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

import grpc_tools  # type: ignore[import-untyped]
from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet
from google.protobuf.message import DecodeError

from ottla import launcher
from ottla.common.schemas.model import InvalidSchema
from ottla.common.system import child_watchdog

MAX_CPU_SECONDS: Final = 3.0
MAX_MEMORY_BYTES: Final = 512 << 20

_MAX_MESSAGES: Final = 5
_MAX_ERRORS: Final = 200  # beyond this, a restart is quicker than waiting for the rest
_MAX_LINE_BYTES: Final = 1000
_LOGGED_ERROR: Final = re.compile(r"E\d{4} [^\]]*\] (?P<text>.*)")
_MESSAGE: Final = re.compile(r"(?P<file>[^:]+):(?:(?P<line>\d+):(?P<column>\d+):)? ?(?P<text>.*)")

if sys.platform == "win32":
    from ottla.common.system import win32

    _TIMED_OUT: Final = 1
    _CRASHED: Final = (3, 0xC0000005, 0xC00000FD, 0xC0000409, 0xE06D7363)
    """`abort`, an access violation, a stack overflow, a failed check and a C++ exception."""
else:
    _TIMED_OUT: Final = -signal.SIGPROF
    _CRASHED: Final = (-signal.SIGABRT, -signal.SIGSEGV, -signal.SIGBUS, -signal.SIGILL, -signal.SIGTRAP)


class Protoc:
    """A child process that compiles one schema at a time, for any thread."""

    def __init__(self, max_cpu_seconds: float = MAX_CPU_SECONDS) -> None:
        self._max_cpu_seconds = max_cpu_seconds
        self._lock = threading.Lock()
        self._child: subprocess.Popen[bytes] | None = None
        self._job = contextlib.ExitStack()
        self._watchdog = child_watchdog.Watchdog(self._kill)

    def compile(self, schema: str | FileDescriptorProto, imports: Mapping[str, str]) -> list[FileDescriptorProto]:
        """Return the descriptors of a schema's imports, each after its own imports, and last that of the schema.

        `imports` must hold the text of every import, direct or not, because protoc looks for others in the system's
        include directory. Raises `InvalidSchema`, or `OSError` if protoc cannot be run.
        """
        root = "schema.proto"
        while any(name.casefold().startswith(root) for name in imports):
            root = f"_{root}"
        arguments = ["protoc", "--descriptor_set_out=output", "--include_imports", "--retain_options", root]
        # The files are numbered, so that no name from a schema becomes a path.
        names = {str(number): name for number, name in enumerate([root, *imports])}
        try:
            temporary = tempfile.TemporaryDirectory(prefix="ottla-protoc-")
        except OSError as error:
            raise OSError(f"{error}; protoc needs a writable temporary directory: mount /tmp or set TMPDIR") from None
        with temporary as path:
            directory = Path(path)
            for number, name in names.items():
                content = imports.get(name, schema)
                if isinstance(content, str):
                    (directory / number).write_bytes(content.encode())
                    arguments.append(f"--proto_path={name}={number}")
                else:
                    files = FileDescriptorSet(file=[content])
                    files.file[0].name = name
                    (directory / number).write_bytes(files.SerializeToString())
                    arguments.append(f"--descriptor_set_in={number}")
            if (errors := self._run(directory, arguments)) is not None:
                raise InvalidSchema(_explain(errors, names, root))
            try:
                return list(FileDescriptorSet.FromString((directory / "output").read_bytes()).file)
            except DecodeError:
                raise InvalidSchema("the schema's options are nested too deeply") from None

    def close(self) -> None:
        """End the child process. The next compilation starts another."""
        child, self._child = self._child, None
        if child is not None:
            with self._job, contextlib.suppress(OSError), child:  # its input may be a broken pipe
                child.kill()

    def survive_forks(self) -> None:
        """Make a fork wait for the current compilation, and start its own child instead of sharing this one."""

        def disown() -> None:
            if self._child is not None:
                self._child.returncode = 0  # prevents signals and waits
            self.close()
            self._lock.release()

        if sys.platform != "win32":
            os.register_at_fork(before=self._lock.acquire, after_in_parent=self._lock.release, after_in_child=disown)

    def _run(self, directory: Path, arguments: list[str]) -> list[str] | None:
        """Return protoc's errors, or None if it succeeded."""
        errors: list[str] = []
        with self._lock, self._watchdog.on_thread():  # no thread remains, which would make a fork of this process warn
            try:
                child = self._running_child()
                assert child.stdin is not None and child.stdout is not None
                child.stdin.write(json.dumps([str(directory), arguments]).encode() + b"\n")
                child.stdin.flush()
                for output in child.stdout:
                    line = output[:_MAX_LINE_BYTES].decode(errors="replace").rstrip()
                    if line.startswith(directory.name):
                        return None if line.endswith(" 0") else errors
                    if ": warning: " not in line:
                        errors.append(line)
                    if len(errors) > _MAX_ERRORS:
                        self.close()
                        return errors
                raise self._failure(child.wait())
            except BaseException:
                self.close()  # after an interruption, its response would reach the next caller
                raise

    def _kill(self) -> None:
        if (child := self._child) is not None:
            child.kill()

    def _running_child(self) -> subprocess.Popen[bytes]:
        if self._child is None or self._child.poll() is not None:
            self.close()
            program = ["-I", "-S", *launcher.program(f"{__name__}_child"), str(Path(grpc_tools.__file__).parent.parent)]
            limits, pipe = [str(self._max_cpu_seconds), str(MAX_MEMORY_BYTES)], subprocess.PIPE
            self._child = launcher.start([*program, *limits], stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT)
            if sys.platform == "win32":  # elsewhere, the child limits itself
                self._job.enter_context(win32.job(self._child.pid, max_memory_bytes=MAX_MEMORY_BYTES))
            assert self._child.stdout is not None
            if b"ready" not in map(bytes.rstrip, self._child.stdout):
                raise OSError(
                    f"protoc did not start: it {self._watchdog.describe_exit(self._child.wait())}; "
                    "check that `python -m grpc_tools.protoc --version` works"
                )
        return self._child

    def _failure(self, status: int) -> Exception:
        if status == _TIMED_OUT and not self._watchdog.has_killed:
            return InvalidSchema(f"the schema is too complex: compiling it takes over {self._max_cpu_seconds:g} s")
        if status in _CRASHED:
            return InvalidSchema("the schema is too complex or malformed: protoc crashed or ran out of memory")
        return OSError(f"protoc {self._watchdog.describe_exit(status)}; try again")


def _explain(errors: Iterable[str], names: Mapping[str, str], root: str) -> str:
    """Return protoc's first errors, each with the reference's name instead of the temporary file's."""
    messages = []
    for error in errors:
        if logged := _LOGGED_ERROR.match(error):  # how it reports some faults of descriptors
            messages.append(logged["text"])
        match = _MESSAGE.match(error)
        if match is None or (name := names.get(match["file"], match["file"])) not in names.values():
            continue
        place = [] if name == root else [name]
        if match["line"]:
            place.append(f"line {match['line']}, column {match['column']}")
        text = match["text"].replace(f'"{root}"', "the schema").removesuffix(".")
        messages.append(f"{', '.join(place)}: {text}" if place else text)
    return "; ".join(messages[:_MAX_MESSAGES]) or "protoc rejected the schema without giving a reason"


PROTOC: Final = Protoc()
atexit.register(PROTOC.close)
PROTOC.survive_forks()
