"""Runs the protoc that grpcio-tools embeds.

It runs in a child process, which starts on first use and is reused. In this process, a crash would end the server,
nothing could interrupt it, and capturing its messages would take stderr away from the other threads.
"""

from __future__ import annotations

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
from collections.abc import Mapping
from itertools import islice
from pathlib import Path
from typing import Final

import grpc_tools  # type: ignore[import-untyped]
from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet
from google.protobuf.message import DecodeError

from ottla.schemas.model import InvalidSchema

MAX_CPU_SECONDS: Final = 5.0
MAX_MEMORY_BYTES: Final = 512 << 20

_MAX_MESSAGES: Final = 5
_MAX_MESSAGE_LENGTH: Final = 300
_MESSAGE: Final = re.compile(r"(?P<file>[^:]+):(?:(?P<line>\d+):(?P<column>\d+):)? (?P<text>.*)")


class Protoc:
    """A child process that compiles one schema at a time, for any thread."""

    def __init__(self, max_cpu_seconds: float = MAX_CPU_SECONDS) -> None:
        self._max_cpu_seconds = max_cpu_seconds
        self._lock = threading.Lock()
        self._child: subprocess.Popen[bytes] | None = None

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
        with tempfile.TemporaryDirectory(prefix="ottla-protoc-") as path:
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
            if self._run(path, arguments) != 0:
                raise InvalidSchema(_explain(directory / "errors", names, root))
            try:
                return list(FileDescriptorSet.FromString((directory / "output").read_bytes()).file)
            except DecodeError:
                raise InvalidSchema("the schema's options are nested too deeply") from None

    def close(self) -> None:
        """End the child process. The next compilation starts another."""
        child, self._child = self._child, None
        if child is not None:
            with contextlib.suppress(BrokenPipeError), child:
                child.kill()

    def disown(self) -> None:
        """Leave the child to the process that started it. Call this after a fork."""
        self._lock = threading.Lock()
        if self._child is not None:
            self._child.returncode = 0  # prevents signals and waits
        self.close()

    def _run(self, directory: str, arguments: list[str]) -> int:
        with self._lock:
            try:
                child = self._running_child()
                assert child.stdin is not None and child.stdout is not None
                child.stdin.write(json.dumps([directory, arguments]).encode() + b"\n")
                child.stdin.flush()
                if response := child.stdout.readline():
                    return int(response)
                raise self._failure(child.wait())
            except BaseException:
                self.close()  # after an interruption, its response would reach the next caller
                raise

    def _running_child(self) -> subprocess.Popen[bytes]:
        if self._child is None or self._child.poll() is not None:
            self.close()
            program = Path(__file__).with_name("protoc_child.py")
            library_path = Path(grpc_tools.__file__).parent.parent
            limits = [str(self._max_cpu_seconds), str(MAX_MEMORY_BYTES)]
            self._child = subprocess.Popen(
                [sys.executable, "-I", "-S", program, library_path, *limits],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
                start_new_session=True,  # Ctrl-C is for the parent; the child ends with its input
            )
            assert self._child.stdout is not None
            if not self._child.stdout.readline():
                raise OSError("protoc did not start; check that `python -m grpc_tools.protoc --version` works")
        return self._child

    def _failure(self, status: int) -> Exception:
        if status == -signal.SIGPROF:
            return InvalidSchema(f"the schema is too complex: compiling it takes over {self._max_cpu_seconds:g} s")
        if status in (-signal.SIGABRT, -signal.SIGSEGV, -signal.SIGBUS, -signal.SIGILL, -signal.SIGTRAP):
            return InvalidSchema("the schema is too complex or malformed: protoc crashed or ran out of memory")
        return OSError(f"protoc ended unexpectedly with status {status}; try again")


def _explain(errors: Path, names: Mapping[str, str], root: str) -> str:
    """Return protoc's first errors, each with the reference's name instead of the temporary file's."""
    with errors.open(encoding="utf-8", errors="replace") as lines:
        matches = (_MESSAGE.match(line) for line in lines)
        found = list(islice((m for m in matches if m and not m["text"].startswith("warning:")), _MAX_MESSAGES))
    messages = []
    for match in found:
        name = names.get(match["file"], match["file"])
        if name != root and name not in names.values():
            continue  # a log line
        place = [] if name == root else [name]
        if match["line"]:
            place.append(f"line {match['line']}, column {match['column']}")
        text = match["text"].replace(f'"{root}"', "the schema").removesuffix(".")[:_MAX_MESSAGE_LENGTH]
        messages.append(f"{', '.join(place)}: {text}" if place else text)
    return "; ".join(messages) or "protoc rejected the schema without giving a reason"


PROTOC: Final = Protoc()
atexit.register(PROTOC.close)
os.register_at_fork(after_in_child=PROTOC.disown)
