"""The state of the test's process that a starting broker depends on, and that may differ from test to test."""

from __future__ import annotations

import os
import posix
import tempfile
from contextlib import suppress
from typing import NamedTuple, Self


class Surroundings(NamedTuple):
    working_directory: str
    temporary_directory: str | None
    environment: dict[bytes, bytes]

    @classmethod
    def capture(cls) -> Self:
        try:
            directory = posix.getcwd()  # the real one, also on a fake file system
        except FileNotFoundError:
            directory = "/"
        return cls(directory, tempfile.tempdir and os.fsdecode(tempfile.tempdir), dict(posix.environ))

    def adopt(self) -> None:
        """Apply them to this process."""
        with suppress(OSError):
            os.chdir(self.working_directory)
        for name in posix.environ.keys() - self.environment.keys():
            os.environb.pop(name, None)
        os.environb.update(self.environment.items() - posix.environ.items())
        is_real = self.temporary_directory is not None and os.path.isdir(self.temporary_directory)
        tempfile.tempdir = self.temporary_directory if is_real else None
