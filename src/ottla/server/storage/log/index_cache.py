"""The broker's cache of the indexes of inactive segments.

An index is read whole once, to validate it. After that, a lookup reads only the pages that its binary search visits, so
a miss costs the same however large the index is and however many readers share the cache.
"""

from collections import deque
from typing import Final

from librt.strings import BytesWriter, read_i32_be, write_i32_be
from mypy_extensions import i32, i64, mypyc_attr

from ottla.common.records.crc32c import crc32c
from ottla.server.storage.fs.files import FileSystem

CAPACITY_BYTES = 16 << 20  # not `Final`: the simulation lowers it
PAGE_BYTES = 4096  # not `Final`: the simulation lowers it
_PAGE_OVERHEAD_BYTES: Final = 256
_CHECKSUM_BYTES: Final = 4


@mypyc_attr(native_class=False)
class StaleIndex(OSError):
    """An index file has changed or disappeared since it was validated. The next read loads or rebuilds it."""


class IndexCache:
    """Evicts the pages that were read first. Used only on the event loop."""

    __slots__ = ("_order", "size_bytes")

    def __init__(self) -> None:
        self._order: deque[tuple[dict[int, bytes], int]] = deque()
        self.size_bytes = 0

    def add(self, pages: dict[int, bytes], number: int, page: bytes) -> None:
        """Store a page in the `pages` of its index, until it is evicted."""
        pages[number] = page
        self._order.append((pages, number))
        self.size_bytes += len(page) + _PAGE_OVERHEAD_BYTES
        while self.size_bytes > CAPACITY_BYTES:
            owner, oldest = self._order.popleft()
            self.size_bytes -= len(owner.pop(oldest)) + _PAGE_OVERHEAD_BYTES


class PagedEntries:
    """The entries of one index file. A checksum of each page proves that it is what was validated."""

    __slots__ = ("_cache", "_checksums", "_filesystem", "_page_bytes", "_pages", "is_stale")

    def __init__(self, filesystem: FileSystem, cache: IndexCache, entries: bytes) -> None:
        self._filesystem = filesystem
        self._cache = cache
        self._page_bytes: i64 = PAGE_BYTES
        self._pages: dict[int, bytes] = {}
        self.is_stale = False
        checksums = BytesWriter()
        for start in range(0, len(entries), PAGE_BYTES):
            write_i32_be(checksums, _checksum(entries[start : start + PAGE_BYTES]))
        self._checksums = checksums.getvalue()

    def int32_at(self, path: str, at: i64) -> i64:
        """Return the number at a position that is a multiple of 4. Raises `StaleIndex` or another `OSError`."""
        number = int(at // self._page_bytes)
        page = self._pages.get(number)
        if page is None:
            page = self._read(path, number)
            self._cache.add(self._pages, number, page)
        return i64(read_i32_be(page, at % self._page_bytes))

    def _read(self, path: str, number: int) -> bytes:
        try:
            file = self._filesystem.open(path)
        except FileNotFoundError:
            page = b""
        else:
            try:
                page = file.pread(int(self._page_bytes), number * int(self._page_bytes))
            finally:
                file.close()
        if not page or _checksum(page) != read_i32_be(self._checksums, number * _CHECKSUM_BYTES):
            self.is_stale = True
            raise StaleIndex(f"{path} has changed since it was loaded")
        return page


def _checksum(page: bytes) -> i32:
    return i32(int(crc32c(page)) >> 1)
