"""The transaction index: the aborted transactions whose markers are in one segment.

A `.txnindex` file exists only if it has entries. Each is 34 bytes, big-endian: version 0 (2 bytes), producer id, first
offset, last offset (the marker's), and the last stable offset at the marker. Entries are ordered by last offset, so a
scan can stop at the first whose last stable offset is past the range.

The entries of an open partition also take those 34 bytes each in memory.
"""

import struct
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from librt.strings import read_i16_be, read_i64_be
from mypy_extensions import i64

from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.log.index import CorruptIndex

_ENTRY: Final = struct.Struct(">hqqqq")
_ENTRY_BYTES: Final = 34
_FIRST_OFFSET_AT: Final = 10
_LAST_OFFSET_AT: Final = 18
_VERSION: Final = 0
_OUTDATED: Final = -1


class AbortedTxn(NamedTuple):
    """One aborted transaction of a segment."""

    producer_id: int
    first_offset: int
    last_offset: int
    last_stable_offset: int


class CollectedTxns(NamedTuple):
    """Aborted transactions that overlap a range. With `is_complete`, later segments have no more."""

    aborted: list[AbortedTxn]
    is_complete: bool


def decode_aborted(data: bytes) -> list[AbortedTxn]:
    """Decode the bytes of a `.txnindex` file."""
    return [AbortedTxn(producer, first, last, stable) for _, producer, first, last, stable in _ENTRY.iter_unpack(data)]


def collect_aborted(entries: Iterable[AbortedTxn], fetch_offset: int, upper_bound_offset: int) -> CollectedTxns:
    """Select the transactions that overlap [fetch_offset, upper_bound_offset) from entries in marker order."""
    found: list[AbortedTxn] = []
    for aborted in entries:
        if aborted.last_offset >= fetch_offset and aborted.first_offset < upper_bound_offset:
            found.append(aborted)
        if aborted.last_stable_offset >= upper_bound_offset:
            return CollectedTxns(found, is_complete=True)
    return CollectedTxns(found, is_complete=False)


class TransactionIndex:
    """The aborted transactions of one segment. Reads use memory; the file changes only in `store` and `replace`.

    Entries stay in file format, because an old log can have millions.
    """

    __slots__ = ("_entries", "_filesystem", "_start_offset", "_stored", "is_short", "path")

    def __init__(self, filesystem: FileSystem, path: str, start_offset: int) -> None:
        self.path = path
        self._filesystem = filesystem
        self._start_offset = start_offset
        self.is_short = False
        """True if the loaded file was truncated. An empty file counts, because none is created empty."""
        self._entries = bytearray()
        self._stored = 0
        """How many of the entries the file has, or `_OUTDATED`."""

    def __len__(self) -> int:
        return len(self._entries) // _ENTRY_BYTES

    def __getitem__(self, slot: int) -> AbortedTxn:
        _, producer_id, first, last, stable = _ENTRY.unpack_from(self._entries, slot * _ENTRY_BYTES)
        return AbortedTxn(producer_id, first, last, stable)

    def __iter__(self) -> Iterator[AbortedTxn]:
        return map(self.__getitem__, range(len(self)))

    @property
    def last_offset(self) -> int:
        """The offset of the last marker, or -1."""
        return self[len(self) - 1].last_offset if self._entries else -1

    def append(self, aborted: AbortedTxn) -> None:
        """Add an aborted transaction. Raises `ValueError` unless its last offset increases."""
        if self._entries and aborted.last_offset <= self.last_offset:
            raise ValueError(f"{self.path}: last offset {aborted.last_offset} is not above the previous one")
        self._entries.extend(_ENTRY.pack(_VERSION, *aborted))

    def restore(self, entries: bytes) -> None:
        """Add the result of `encode_from` to an index that was just cleared."""
        self._entries.extend(entries)

    def collect(self, fetch_offset: int, upper_bound_offset: int) -> CollectedTxns:
        """Return the aborted transactions that overlap [fetch_offset, upper_bound_offset)."""
        slots = range(len(self))
        first = bisect_left(slots, min(fetch_offset, upper_bound_offset - 1), key=self._last_offset_at)
        return collect_aborted(map(self.__getitem__, slots[first:]), fetch_offset, upper_bound_offset)

    def _last_offset_at(self, slot: int) -> int:
        last_offset: int = _ENTRY.unpack_from(self._entries, slot * _ENTRY_BYTES)[3]
        return last_offset

    def encode_from(self, slot: int) -> bytes:
        """Return the entries from `slot` on in file format."""
        return bytes(self._entries[slot * _ENTRY_BYTES :] if slot else self._entries)

    def sync(self) -> bool:
        """Store and sync the file. Returns False if there are no entries."""
        self.store()
        if self._entries:
            self._filesystem.sync_file(self.path)
        return bool(self._entries)

    def replace(self) -> None:
        """Store rebuilt entries, so that no crash leaves an incomplete file that looks valid. Raises `OSError`."""
        if self._entries:
            self._filesystem.write(self.path, b"")  # frees its space on a full disk, and counts as truncated
            self._filesystem.replace(self.path, bytes(self._entries))
        else:
            self._filesystem.remove(self.path)
        self._stored = len(self)

    def clear(self) -> None:
        self._entries.clear()
        self._stored = _OUTDATED

    def load(self) -> None:
        """Read the file if it exists. A partial last entry is ignored and sets `is_short`.

        Raises `CorruptIndex` for an unknown version or impossible offsets.
        """
        self._entries.clear()
        self.is_short = False
        if not self._filesystem.exists(self.path):
            return
        data = self._filesystem.read(self.path)
        whole = data[: len(data) - len(data) % _ENTRY_BYTES]
        self.is_short = len(data) != len(whole) or not whole
        self._entries.extend(whole)
        self._stored = len(self)
        self.sanity_check()

    def sanity_check(self) -> None:
        """Raise `CorruptIndex` for an unknown version, or a marker before its segment, transaction or predecessor."""
        entries = bytes(self._entries)
        at: i64 = 0
        lowest: i64 = self._start_offset
        while at < len(entries):
            version = read_i16_be(entries, at)
            if version != _VERSION:
                raise CorruptIndex(f"{self.path} has unsupported version {version} (expected {_VERSION})")
            first, last = read_i64_be(entries, at + _FIRST_OFFSET_AT), read_i64_be(entries, at + _LAST_OFFSET_AT)
            if last < lowest or last <= first:
                raise CorruptIndex(f"{self.path} has an invalid transaction from {first} to {last}")
            lowest = last
            at += _ENTRY_BYTES

    def store(self) -> None:
        """Append the entries that the file lacks. Raises `OSError`, after which it can be called again."""
        if self._stored == _OUTDATED:
            self._filesystem.remove(self.path)
            self._stored = 0
        if self._stored == len(self):
            return
        file = self._filesystem.open(self.path, create=True)
        try:
            size_bytes = file.size()
            kept = min(self._stored, size_bytes // _ENTRY_BYTES)
            if size_bytes != kept * _ENTRY_BYTES:  # an earlier write failed partway
                file.truncate(kept * _ENTRY_BYTES)
            file.append(self.encode_from(kept))
        finally:
            file.close()
        self._stored = len(self)
