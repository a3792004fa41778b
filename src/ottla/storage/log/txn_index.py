"""The transaction index: the aborted transactions whose markers are in one segment.

A `.txnindex` file exists only if it has entries. Each is 34 bytes, big-endian: version 0 (2 bytes), producer id, first
offset, last offset (the marker's), and the last stable offset at the marker. Entries are ordered by last offset, so a
scan can stop at the first whose last stable offset is past the range.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from ottla.storage.fs.files import FileSystem
from ottla.storage.log.index import CorruptIndex

_ENTRY: Final = struct.Struct(">hqqqq")
_VERSION: Final = 0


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


def encode_aborted(entries: Iterable[AbortedTxn]) -> bytes:
    """Return the bytes of a `.txnindex` file."""
    return b"".join(_ENTRY.pack(_VERSION, *aborted) for aborted in entries)


def decode_aborted(data: bytes) -> list[AbortedTxn]:
    """Decode the result of `encode_aborted`."""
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
    """The aborted transactions of one segment, kept in memory and written on every change."""

    __slots__ = ("_entries", "_filesystem", "_start_offset", "is_short", "path")

    def __init__(self, filesystem: FileSystem, path: str, start_offset: int) -> None:
        self.path = path
        self._filesystem = filesystem
        self._start_offset = start_offset
        self.is_short = False
        """True if the loaded file was truncated. An empty file counts, because none is created empty."""
        self._entries: list[AbortedTxn] = []

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[AbortedTxn]:
        return iter(self._entries)

    def append(self, aborted: AbortedTxn) -> None:
        """Add an aborted transaction. Raises `ValueError` unless its last offset increases."""
        if self._entries and aborted.last_offset <= self._entries[-1].last_offset:
            raise ValueError(f"{self.path}: last offset {aborted.last_offset} is not above the previous one")
        self._entries.append(aborted)
        self._store()

    def collect(self, fetch_offset: int, upper_bound_offset: int) -> CollectedTxns:
        """Return the aborted transactions that overlap [fetch_offset, upper_bound_offset)."""
        return collect_aborted(self._entries, fetch_offset, upper_bound_offset)

    def truncate_to(self, offset: int) -> None:
        """Drop the transactions whose markers are at or above `offset`."""
        kept = [aborted for aborted in self._entries if aborted.last_offset < offset]
        if len(kept) != len(self._entries):
            self._entries = kept
            self._store()

    def sync(self) -> bool:
        """Sync the file. Returns False if there are no entries."""
        if self._entries:
            self._filesystem.sync_file(self.path)
        return bool(self._entries)

    def clear(self) -> None:
        self._entries.clear()
        self._filesystem.remove(self.path)

    def load(self) -> None:
        """Read the file if it exists. A partial last entry is ignored and sets `is_short`.

        Raises `CorruptIndex` for an unknown version or impossible offsets.
        """
        self._entries.clear()
        self.is_short = False
        if not self._filesystem.exists(self.path):
            return
        data = self._filesystem.read(self.path)
        whole = data[: len(data) - len(data) % _ENTRY.size]
        self.is_short = len(data) != len(whole) or not whole
        for version, producer_id, first_offset, last_offset, last_stable_offset in _ENTRY.iter_unpack(whole):
            if version > _VERSION or version < 0:
                raise CorruptIndex(f"{self.path} has unsupported version {version} (expected {_VERSION})")
            self._entries.append(AbortedTxn(producer_id, first_offset, last_offset, last_stable_offset))
        self.sanity_check()

    def sanity_check(self) -> None:
        """Raise `CorruptIndex` for a transaction that ends before the segment begins, or before it began."""
        for aborted in self._entries:
            if aborted.last_offset < self._start_offset or aborted.last_offset <= aborted.first_offset:
                raise CorruptIndex(
                    f"{self.path} has an invalid transaction from {aborted.first_offset} to {aborted.last_offset}"
                )

    def _store(self) -> None:
        self._filesystem.write(self.path, encode_aborted(self._entries))
