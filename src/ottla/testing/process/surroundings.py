"""The state of the test's process that a starting broker depends on, and that may differ from test to test."""

import os
import sys
import tempfile
from contextlib import suppress
from typing import NamedTuple, Self

if sys.platform == "win32":
    from nt import getcwd

    _ENVIRONMENT = os.environ  # `nt.environ` does not follow changes
else:
    from posix import environ as _ENVIRONMENT
    from posix import getcwd

_decode = os.fsdecode


def current_environment() -> dict[str, str]:
    """Return the real environment, even if a test has replaced `os.environ`."""
    return {_decode(name): _decode(value) for name, value in _ENVIRONMENT.copy().items()}


class Surroundings(NamedTuple):
    working_directory: str
    temporary_directory: str | None
    environment: dict[str, str]

    @classmethod
    def capture(cls) -> Self:
        try:
            directory = getcwd()  # the real one, also on a fake file system
        except FileNotFoundError:
            directory = "/"
        return cls(directory, tempfile.tempdir and os.fsdecode(tempfile.tempdir), current_environment())

    def adopt(self) -> None:
        """Apply them to this process."""
        with suppress(OSError):
            os.chdir(self.working_directory)
        for name in os.environ.keys() - self.environment.keys():
            os.environ.pop(name, None)
        os.environ.update(self.environment.items() - os.environ.items())
        is_real = self.temporary_directory is not None and os.path.isdir(self.temporary_directory)
        tempfile.tempdir = self.temporary_directory if is_real else None
