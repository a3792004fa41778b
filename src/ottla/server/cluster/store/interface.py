"""What a cluster needs from the place that holds its objects, whether that is a bucket, a folder or the database.

The methods are of two kinds. `put` and `get_range` are *transfers*: they carry records, and may rightly take minutes.
The others are *small requests*. `object_store.py` explains why the two kinds have different time limits.
"""

import asyncio
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Final, NamedTuple

from ottla.common.health.waits import Waits
from ottla.server.cluster.errors import StoreSilent
from ottla.server.cluster.limits import Limits
from ottla.server.cluster.store.transfers import TransferQueue

PART_BYTES: Final = 8 << 20
"""The part size of multipart uploads."""


class StoredObject(NamedTuple):
    key: str
    size_bytes: int


class Store(ABC):
    """Immutable objects. Every request raises `StoreError` if it fails."""

    is_in_database = False
    """Whether every copy of the database has its own copy of the store."""

    def __init__(self, name: str, address: str, limits: Limits) -> None:
        self.name = name
        self.address = address
        """`name` with the host or endpoint that it is relative to."""
        self.ambiguity: str | None = None
        """Set if the URL names another server than the one that is used."""
        self.early_loss: str | None = None
        """Set once the store has lost its oldest object, since the records are likely to be next."""
        self.on_upload: Callable[[float], None] = lambda seconds: None
        self.requests: Counter[str] = Counter()
        """The number of operations so far: `put`, `get`, `list` and `delete`."""
        self.failure_count = 0
        """Rises whenever a request fails. The broker's probes then test the store with more bytes."""
        self.record_upload_count = 0
        """The number of successful uploads that producers waited for."""
        self.downloads = TransferQueue(limits.slow_transfer_seconds)
        self._limits = limits
        self._awaited_uploads = TransferQueue(limits.slow_transfer_seconds)
        self._other_uploads = TransferQueue(limits.slow_transfer_seconds)
        self.waits = Waits()
        """Shows an operator what hangs. A broker replaces this with the `Waits` that its health checks read."""
        self._limits_if_silent: dict[asyncio.Timeout, float] = {}
        """The blocks of `limit_if_silent` that have no deadline yet, with the deadline that each would get."""

    @property
    def is_slow(self) -> bool:
        """Whether a transfer has been running for some seconds."""
        return any(queue.is_slow for queue in self._queues)

    @property
    def _queues(self) -> tuple[TransferQueue, ...]:
        return self.downloads, self._awaited_uploads, self._other_uploads

    @asynccontextmanager
    async def limit_if_silent(self, seconds: float) -> AsyncIterator[None]:
        """Give a block a time limit that applies only if the store turns out to be silent.

        The block has no limit at first, so a slow store gets as long as it needs. Once any small request times out,
        the block is cancelled `seconds` after its start, or at once if that time has passed. It raises `StoreSilent`.
        """
        limit = asyncio.timeout(None)
        try:
            async with limit:
                self._limits_if_silent[limit] = asyncio.get_running_loop().time() + seconds
                yield
        except TimeoutError:
            raise StoreSilent(f"{self.name} did not respond within {seconds:g} s") from None
        finally:
            self._limits_if_silent.pop(limit, None)

    def _apply_limits_if_silent(self) -> None:
        """Give each block of `limit_if_silent` its deadline, because a small request has timed out."""
        while self._limits_if_silent:
            limit, deadline = self._limits_if_silent.popitem()
            limit.reschedule(deadline)

    @abstractmethod
    async def within[T](self, request: Awaitable[T], seconds: float | None) -> T:
        """Await a small request. Raise `StoreError` if it takes longer than `seconds`.

        The store in the database ignores `seconds`, because its sessions have their own limits.
        """

    @abstractmethod
    async def probe(self, key: str, size_bytes: int, seconds: float) -> None:
        """Send this much and receive it back, within `seconds` for each request. No other process may use the key."""

    @abstractmethod
    async def put(self, key: str, data: bytes | AsyncIterator[bytes], *, is_awaited: bool = False) -> None:
        """Store an object durably. An iterator is uploaded in parts, which bounds memory.

        An upload that `is_awaited` by clients does not queue behind those of background work.
        """

    @abstractmethod
    async def replace(self, key: str, data: bytes) -> None:
        """Store a small object that holds no records, and may therefore change."""

    @abstractmethod
    async def put_if_absent(self, key: str, data: bytes) -> None:
        """Store a small object unless its key exists."""

    @abstractmethod
    async def get(self, key: str) -> bytes:
        """Return a whole small object. Raises `MissingObject`."""

    @abstractmethod
    async def get_range(self, key: str, position: int, size_bytes: int) -> memoryview:
        """Return part of an object. Raises `MissingObject`, or `CorruptData` if the object is too short."""

    @abstractmethod
    def list(self, prefix: str) -> AsyncIterator[Sequence[StoredObject]]:
        """Yield the objects below a directory-like prefix, a page at a time."""

    @abstractmethod
    async def delete(self, keys: Sequence[str]) -> None:
        """Delete objects. Missing ones are ignored."""
