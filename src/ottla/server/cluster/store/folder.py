"""What a store in a shared folder needs beyond reading and writing files, which obstore does.

obstore writes an object to a temporary file, such as `KEY#1`, and gives the file its name only when it is whole. So if
a broker dies during a write, nobody sees half an object. The temporary file stays, though. obstore leaves such files
out of its listings, so the cluster never deletes them.

obstore does not sync the files that it writes, so a power cut could lose an object whose records were acknowledged.
`Folder.sync` therefore follows each write.

A share can also be unmounted. Its mount point is then an ordinary empty folder, and two things would go wrong:

* A write would succeed on the local disk. Other brokers would not see the file, and the next mount would hide it.
* A read would not find its file, and would report the object as lost although the share still has it.

So the folder counts as mounted only while it holds the cluster's *marker*, which is a small file at its top. Without
the marker, a request fails with an error that its caller retries.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from ottla.client.runtime.threads import THREAD_PER_CALL
from ottla.server.cluster.errors import ClusterError
from ottla.server.storage.fs.files import LocalFileSystem

FOLDER_THREADS: Final = 16


class Folder:
    """The folder of a `file:///PATH` store. Its coroutines raise `OSError`."""

    def __init__(self, path: Path) -> None:
        """Raises `ClusterError` if the folder does not exist."""
        if not path.is_dir():  # not created here: a share that is not mounted must be noticed
            raise ClusterError(f"ottla.cluster.store: the folder {str(path)!r} does not exist")
        self.path = path
        self._marker: tuple[Path, bytes] | None = None
        self._threads = asyncio.Semaphore(FOLDER_THREADS)

    def require_marker(self, key: str, content: bytes) -> None:
        """From now on, take the folder for unmounted while it lacks this object."""
        self._marker = self.path / key, content

    async def check_mounted(self) -> None:
        if self._marker is not None:
            await self._on_thread(partial(_check_marker, *self._marker))

    async def sync(self, key: str) -> None:
        """Make an object that was just written durable, with the directories that lead to it."""
        await self._on_thread(partial(_sync_path, self.path, Path(key), self._marker))

    async def _on_thread(self, call: Callable[[], None]) -> None:
        """Make a call that may hang for ever, as it does if the share's server is down.

        In the event loop's pool, such calls would take the threads that the cache needs, and keep the process from
        exiting. So each call gets its own thread. A thread cannot be cancelled, so it counts towards `FOLDER_THREADS`
        until it really ends. Otherwise each caller that gave up and retried would add another thread.
        """

        def on_done(ended: asyncio.Future[None]) -> None:
            self._threads.release()
            ended.exception()  # the caller may have given up, and asyncio logs an exception that nobody has read

        await self._threads.acquire()
        running = asyncio.get_running_loop().run_in_executor(THREAD_PER_CALL, call)
        running.add_done_callback(on_done)
        await asyncio.shield(running)


def _check_marker(path: Path, content: bytes) -> None:
    with suppress(FileNotFoundError):
        if path.read_bytes().strip() == content:
            return
    raise OSError(f"the folder lacks this cluster's {path.name}; is the share mounted?")


def _sync_path(folder: Path, key: Path, marker: tuple[Path, bytes] | None) -> None:
    # The share may have been unmounted just before the write, which then went to the local disk. If the share is still
    # unmounted, the marker is missing. If it has been mounted again since, the sync does not find the file.
    if marker is not None:
        _check_marker(*marker)
    filesystem = LocalFileSystem()
    filesystem.sync_file(str(folder / key))
    for parent in key.parents:
        filesystem.sync_directory(str(folder / parent))
