"""The store in an S3-compatible bucket or a shared folder. The library obstore makes the requests to both.

## Slow or silent

A request that has not returned can mean two things, and they need opposite treatment:

* The store is *slow*. An upload of 8 MiB takes over a minute on a link of 1 Mbit/s. If the broker gave it up after
  20 s and tried again, no attempt would ever complete.
* The store is *silent*: it is down, or packets to it vanish. Waiting achieves nothing, and the records' producers
  should soon get an error.

obstore does not show how far a request has come, so a large request alone cannot tell the two apart. But a small one
can, because it passes even a slow link in time. So there are two kinds of request, here with their default limits:

| Kind | Methods | Time limit |
| --- | --- | --- |
| Transfer | `put`, `get_range` | 20 s at first. Each slow transfer raises the limit of the next (`transfers.py`) |
| Small request | All others | Fixed, at 20 s or what the caller passes to `within` |

Only the timeout of a small request shows that the store is silent. A broker's probes make small requests all the time.
Suppose that a broker uploads records, which it does in a block of `limit_if_silent(30)`:

* On a slow link, the first attempt times out after 20 s, and the caller retries. The next attempt gets 80 s. Small
  requests still pass, so the limit of 30 s never applies, and the upload completes. (If 80 s are too few as well,
  `data/uploader.py` gives these records up, and their producers retry. The next upload gets 320 s.)
* If the store falls silent during that second attempt, a probe times out, and `within` does two things. It cuts the
  limit of each running transfer back to 20 s from its start. And it applies the limit of 30 s, which counts from the
  start of the block, so the block raises `StoreSilent`.
* If only the second attempt's own connection dies, small requests still pass, so the store looks slow. To save the
  wait, another attempt is made beside one that has run for 20 s, if a small *sample* shows that the link is fast
  (`hedging.py`).

Requests to a folder have no time limit, unless the caller passes one to `within` or `probe`. A call that hangs keeps
its thread even after a timeout, so each retry would only take another thread. If a folder hangs, the broker's probe
still times out, so a block of `limit_if_silent` ends as it does with a bucket.

## A request that fails

A failed request raises `StoreError` with a reason for the operator, such as a wrong access key, and its caller retries.
If the store has refused an upload and would refuse it again, the error is the subclass `StoreRefused`.
`client_errors.py` tells the two apart.

## A proxy that responds in the store's place

A misconfigured proxy may respond with a page of its own, and obstore looks only at its status. If a page with status
200 passed for a stored upload, the broker would acknowledge records that are nowhere. If a page with status 404 passed
for a missing object, an operator might give up records that still exist. `_put_confirmed` and `_read_range` therefore
ask for more evidence, and otherwise raise `StoreError`, which callers retry. An unmounted folder can deceive the broker
in the same two ways, which `folder.py` prevents.
"""

import asyncio
import os
import random
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from hashlib import md5
from itertools import cycle
from pathlib import Path
from time import perf_counter
from typing import Final, Literal
from urllib.parse import unquote

from obstore.exceptions import AlreadyExistsError, BaseError
from obstore.store import LocalStore, S3Store

from ottla.common.health.waits import OutsideWait
from ottla.server.cluster.errors import ClusterError, CorruptData, MissingObject, StoreError
from ottla.server.cluster.limits import COMMAND_LIMITS, Limits
from ottla.server.cluster.store.bucket import open_bucket
from ottla.server.cluster.store.client_errors import (
    TooFrequent,
    describe,
    is_404_of_bucket,
    is_beyond_end,
    is_whole_object,
    kind_of_error,
)
from ottla.server.cluster.store.folder import Folder
from ottla.server.cluster.store.hedging import hedged, sample_link
from ottla.server.cluster.store.interface import PART_BYTES, Store, StoredObject
from ottla.server.cluster.store.transfers import TransferQueue, TransferTimeouts

CONCURRENT_PARTS: Final = 2
CONFIRMING_BYTES: Final = 64
"""How much of an upload is read back if its ETag does not confirm it."""
SAMPLE_KEYS: Final = 16
"""How many keys a process uses in turn for its samples (see `hedging.py`). Nothing reads those objects.

GCS and R2 accept one write a second to a key. After an outage, all hung uploads of all brokers send their two samples
at the same moment, so with a shared key only one upload would pass in each round.
"""
KEY_WRITE_ATTEMPTS: Final = 20
"""Each starting broker writes a claim, so about this many can start at once."""


class ObjectStore(Store):
    """The objects under one prefix of a bucket, or in a folder."""

    def __init__(self, url: str, limits: Limits = COMMAND_LIMITS) -> None:
        """Parse `s3://BUCKET/PREFIX[?endpoint=URL&region=NAME]` or `file:///PATH`. Raises `ClusterError`."""
        self._store: LocalStore | S3Store
        self._folder: Folder | None = None
        """None for a bucket."""
        if url.startswith("file:///"):
            super().__init__(url, f"{url} on {socket.gethostname()}", limits)
            self._folder = Folder(Path(unquote(url.removeprefix("file://"))))
            self._store = LocalStore(self._folder.path)
        elif bucket := open_bucket(url, limits):
            super().__init__(bucket.name, bucket.address, limits)
            self.ambiguity = bucket.ambiguity
            self._store = bucket.client
        else:
            raise ClusterError(
                "ottla.cluster.store is not a valid URL; expected database, file:///PATH, or s3://BUCKET/PREFIX with "
                "credentials in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            )
        self._request_seconds = limits.request_seconds if self._folder is None else None
        transfer_seconds = limits.transfer_seconds if self._folder is None else None
        self._timeouts = {one: TransferTimeouts(transfer_seconds, limits.slow_transfer_seconds) for one in self._queues}
        self._timed_out_keys: set[str] = set()  # see `_download`
        process_name = os.urandom(4).hex()
        self._sample_keys = cycle(f"probe-{process_name}-{number}" for number in range(SAMPLE_KEYS))

    def require_marker(self, key: str, content: bytes) -> None:
        """Fail a folder's requests while it lacks this object. See `folder.py`."""
        if self._folder is not None:
            self._folder.require_marker(key, content)

    # -- small requests ---------------------------------------------------------------------------------------------

    async def within[T](self, request: Awaitable[T], seconds: float | None) -> T:
        try:
            async with asyncio.timeout(seconds):
                return await request
        except TimeoutError:
            self.failure_count += 1
            # The store is silent, not slow. So transfers lose the extra time that a slow link has earned them.
            for timeouts in self._timeouts.values():
                timeouts.note_outage()
            self._apply_limits_if_silent()
            raise StoreError(f"{self.name} did not respond within {seconds:g} s") from None

    async def ignores_ranges(self, key: str) -> bool:
        """Return whether a bucket responds with status 200 instead of 206 if asked for part of this object."""
        if self._folder is None:
            try:
                async with asyncio.timeout(self._request_seconds):
                    await self._store.get_range_async(key, start=0, length=1)
            except (BaseError, OSError) as error:
                return is_whole_object(str(error))  # any other failure may pass, and is left to the probes
        return False

    async def probe(self, key: str, size_bytes: int, seconds: float) -> None:
        async def send() -> None:
            async with self._request("put", key):
                await self._write(key, bytes(size_bytes))

        await self.within(send(), seconds)
        with suppress(MissingObject):
            await self.within(self._read(key), seconds)
        with suppress(StoreError, TimeoutError):  # no client waits for deletions
            async with asyncio.timeout(seconds):
                await self.delete([key])

    async def replace(self, key: str, data: bytes) -> None:
        await self._change("put", key, partial(self._write, key, data))

    async def put_if_absent(self, key: str, data: bytes) -> None:
        async def create() -> None:
            with suppress(AlreadyExistsError):
                await self._write(key, data, "create")

        await self._change("put", key, create)

    async def get(self, key: str) -> bytes:
        return await self.within(self._read(key), self._request_seconds)

    async def list(self, prefix: str) -> AsyncIterator[Sequence[StoredObject]]:
        async with self._request("list", prefix) as wait:
            pages = aiter(self._store.list(prefix, chunk_size=1000))
            while page := await self.within(anext(pages, None), self._request_seconds):
                wait.note_progress()
                yield [StoredObject(found["path"], found["size"]) for found in page]

    async def delete(self, keys: Sequence[str]) -> None:
        # A bucket deletes all keys in one request. In a folder, obstore would stop at the first file that is missing.
        batches = [keys] if self._folder is None and keys else [[key] for key in keys]
        for batch in batches:
            with suppress(MissingObject):
                await self._change("delete", batch[0], partial(self._store.delete_async, batch))

    async def _change(self, operation: str, key: str, request: Callable[[], Awaitable[object]]) -> None:
        """Make a small change. Other brokers may write the same key, so wait for a turn if the store says so."""

        async def attempt() -> None:
            async with self._request(operation, key):
                await request()

        for _ in range(KEY_WRITE_ATTEMPTS - 1):
            with suppress(TooFrequent):
                return await self.within(attempt(), self._request_seconds)
            await asyncio.sleep(self._limits.retry_seconds * (1 + random.random()))
        await self.within(attempt(), self._request_seconds)

    async def _write(self, key: str, data: bytes, mode: Literal["create", "overwrite"] = "overwrite") -> None:
        await self._store.put_async(key, data, mode=mode)
        await self._sync(key)

    async def _read(self, key: str) -> bytes:
        async with self._request("get", key):
            return bytes(await (await self._store.get_async(key)).bytes_async())

    # -- transfers --------------------------------------------------------------------------------------------------

    async def put(self, key: str, data: bytes | AsyncIterator[bytes], *, is_awaited: bool = False) -> None:
        started_at = perf_counter()
        queue = self._awaited_uploads if is_awaited else self._other_uploads
        size_bytes = len(data) if isinstance(data, bytes) else CONCURRENT_PARTS * PART_BYTES
        async with self._request("put", key) as wait, self._transfer(queue, size_bytes, wait) as advance:
            if not isinstance(data, bytes):
                parts = _noting_progress(data, advance)
                await self._store.put_async(
                    key, parts, use_multipart=True, chunk_size=PART_BYTES, max_concurrency=CONCURRENT_PARTS
                )
            elif self._folder is None:
                sample = partial(sample_link, self._put_sample, size_bytes, self._limits)
                await hedged(partial(self._put_confirmed, key, data), sample, self._limits)
            else:
                await self._store.put_async(key, data, use_multipart=False)
            await self._sync(key)
        self.on_upload(perf_counter() - started_at)

    async def _put_confirmed(self, key: str, data: bytes) -> None:
        """Upload an object in one request, and make sure that it was the bucket that responded.

        obstore takes any page with status 200 for a success. So the response must have the content's MD5 as its ETag.
        Some buckets have other ETags, such as those encrypted with KMS. They must return the object's last bytes.
        An upload in parts needs no such check, because obstore has to parse the XML of its last response.
        """
        digest = md5(usedforsecurity=False)
        hashing = asyncio.get_running_loop().run_in_executor(None, partial(digest.update, data))
        result = await self._store.put_async(key, data, use_multipart=False)
        await hashing
        if not data or (result["e_tag"] or "").strip('"').lower() == digest.hexdigest():
            return
        end = data[-CONFIRMING_BYTES:]
        self.requests["get"] += 1
        try:
            if bytes(await self._store.get_range_async(key, start=len(data) - len(end), length=len(end))) == end:
                return
        except (BaseError, FileNotFoundError) as error:
            if not isinstance(error, FileNotFoundError) and not is_beyond_end(str(error)):
                raise
        self.failure_count += 1
        raise StoreError(f"{self.name} accepted an upload but does not return it; does a proxy respond in its place?")

    async def _put_sample(self, size_bytes: int) -> None:
        self.requests["put"] += 1
        await self._write(next(self._sample_keys), bytes(size_bytes))

    async def get_range(self, key: str, position: int, size_bytes: int) -> memoryview:
        if not size_bytes:
            return memoryview(b"")
        async with self._request("get", key) as wait:
            data = await self._download(key, position, size_bytes, wait)
        if len(data) != size_bytes:
            raise CorruptData(f"{self.name}/{key} has {position + len(data)} bytes (expected {position + size_bytes})")
        return data

    async def _download(self, key: str, position: int, size_bytes: int, wait: OutsideWait) -> memoryview:
        """Read part of an object as a transfer.

        The store may hang on one particular object. Each retry of that download would get a longer limit, and all other
        downloads would wait behind it. So an object that has timed out must deliver one byte to get another turn.
        """
        if key in self._timed_out_keys:
            async with asyncio.timeout(self._request_seconds):
                await self._read_range(key, position + size_bytes - 1, 1)
            self._timed_out_keys.discard(key)
        try:
            async with self._transfer(self.downloads, size_bytes, wait):
                read = partial(self._read_range, key, position)
                if self._folder is not None:  # each attempt that hangs would keep a thread
                    return await read(size_bytes)
                sample = partial(sample_link, read, size_bytes, self._limits)
                return await hedged(partial(read, size_bytes), sample, self._limits)
        except TimeoutError:
            self._timed_out_keys.add(key)
            raise

    async def _read_range(self, key: str, position: int, size_bytes: int) -> memoryview:
        """Read part of an object. Let an error mean "missing" or "empty" only if the store itself has said so.

        `ottla cluster accept-loss` gives up the records of such an object, so a proxy's page must not look the same.
        """
        try:
            return memoryview(await self._store.get_range_async(key, start=position, length=size_bytes))
        except FileNotFoundError as error:
            if self._folder is not None or is_404_of_bucket(str(error)):
                raise
            reason = "the server responded with 404, but not with NoSuchKey; does a proxy respond in the store's place?"
        except BaseError as error:
            if not is_whole_object(str(error)) or (await self._store.get_async(key)).meta["size"] == 0:
                raise
            reason = "the server ignored the header Range; the store and any proxy must respond to it with status 206"
        self.failure_count += 1
        raise StoreError(f"cannot get objects in {self.name}: {reason}")

    @asynccontextmanager
    async def _transfer(
        self, queue: TransferQueue, size_bytes: int, wait: OutsideWait
    ) -> AsyncIterator[Callable[[], None]]:
        """Wait for a turn in the queue, and then give the block a transfer's time limit.

        Yields a function to call whenever a transfer in several parts has advanced, which restarts the limit.
        """
        async with queue.turn(size_bytes), self._timeouts[queue].limit(size_bytes) as extend_limit:

            def advance() -> None:
                extend_limit()
                wait.note_progress()

            wait.note_progress()
            yield advance

    # -- what all requests share ------------------------------------------------------------------------------------

    async def _sync(self, key: str) -> None:
        if self._folder is not None:
            await self._folder.sync(key)

    async def _check_mounted(self) -> None:
        if self._folder is not None:
            await self._folder.check_mounted()

    @asynccontextmanager
    async def _request(self, operation: str, key: str) -> AsyncIterator[OutsideWait]:
        """Count a request, show it to the operator while it runs, and translate obstore's errors."""
        self.requests[operation] += 1
        wait = self.waits.begin(f"a request to {self.name}")
        try:
            # A read that finds its file shows that the folder is mounted. So a read is checked only if it finds none.
            if operation != "get":
                await self._check_mounted()
            try:
                yield wait
            except FileNotFoundError:
                await self._check_mounted()
                raise
        except (BaseError, OSError) as error:
            text = str(error)
            if isinstance(error, FileNotFoundError) and operation in ("get", "delete") and "NoSuchBucket" not in text:
                raise MissingObject(f"{self.name}/{key} does not exist") from None
            if operation == "get" and is_beyond_end(text):
                raise CorruptData(f"{self.name}/{key} is empty or truncated") from None
            self.failure_count += 1
            if isinstance(error, TimeoutError):
                reason = "timed out"
            else:
                reason = describe(text) if self._folder is None else text.partition("\n")[0]
            raise kind_of_error(operation, text)(f"cannot {operation} objects in {self.name}: {reason}") from None
        finally:
            wait.end()


async def _noting_progress(parts: AsyncIterator[bytes], advance: Callable[[], None]) -> AsyncIterator[bytes]:
    """Call `advance` whenever obstore asks for another part.

    That is a sign of progress, because obstore asks only while fewer than `CONCURRENT_PARTS` are on their way.
    """
    async for part in parts:
        advance()
        yield part
    advance()
