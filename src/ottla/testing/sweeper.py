"""A temporary directory that is deleted even if its process is killed.

An editor or a CI job often ends a test run with SIGKILL for its whole process group. The sweeper is a child in a group
of its own. Its input is a pipe that closes when the parent dies, and it then deletes the directory.
A kill of the whole process tree, as by `taskkill /T /F`, also ends the sweeper, and leaves the directory behind.
"""

import os
import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from subprocess import DEVNULL, PIPE
from tempfile import TemporaryDirectory
from typing import Final

from ottla import launcher

ATTEMPTS: Final = 25
RETRY_SECONDS: Final = 0.2


@contextmanager
def swept_directory(prefix: str) -> Iterator[str]:
    """Yield a new directory, which is deleted at the end of the block or of this process. Raises `OSError`."""
    with ExitStack() as after_deletion, TemporaryDirectory(prefix=prefix) as directory:
        if launcher.HAS_INTERPRETER:
            arguments = ["-S", *launcher.program(__name__), directory]
            sweeper = launcher.start(arguments, stdin=PIPE, stdout=DEVNULL, stderr=DEVNULL)
            after_deletion.enter_context(sweeper)
            after_deletion.callback(sweeper.kill)
        yield directory


def main(directory: str) -> None:
    sys.stdin.buffer.read()
    for _ in range(ATTEMPTS):  # the parent's other children, such as the log cleaner, may still be writing
        shutil.rmtree(directory, ignore_errors=True)
        if not os.path.exists(directory):
            return
        time.sleep(RETRY_SECONDS)
