"""The interface of a cluster's store, and its implementation for S3-compatible buckets and shared folders."""

from __future__ import annotations

import asyncio
import os
import random
import re
import socket
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from functools import partial
from hashlib import md5
from itertools import cycle
from pathlib import Path
from time import perf_counter
from typing import Any, Final, Literal, NamedTuple, TypeVar
from urllib.parse import parse_qsl, unquote

from obstore.exceptions import AlreadyExistsError, BaseError
from obstore.store import LocalStore, S3Store

from ottla.client.runtime.threads import THREAD_PER_CALL
from ottla.cluster.errors import ClusterError, CorruptData, MissingObject, StoreError, StoreRefused, StoreSilent
from ottla.cluster.limits import COMMAND_LIMITS, Limits
from ottla.cluster.store.hedging import hedged, sample_link
from ottla.cluster.store.transfers import Lane, Patience
from ottla.health.waits import OutsideWait, Waits
from ottla.storage.fs.files import LocalFileSystem
from ottla.system.timeouts import timeout_after

T = TypeVar("T")

PART_BYTES: Final = 8 << 20
"""The part size of multipart uploads."""
CONCURRENT_PARTS: Final = 2
FOLDER_THREADS: Final = 16
CONFIRMING_BYTES: Final = 64
SAMPLE_KEYS: Final = 16
"""How many keys a process uses in turn for its samples (see `hedging.py`). Nothing reads those objects.

GCS and R2 accept one write a second to a key. After an outage, all hung uploads of all brokers send their two samples
at the same moment, so with a shared key only one upload would pass in each round.
"""
KEY_WRITE_ATTEMPTS: Final = 20
"""Each starting broker writes a claim, so about this many can start at once."""

_S3_URL: Final = r"(?P<name>s3://(?P<bucket>[A-Za-z0-9._-]+)(?P<prefix>/[^?#@\s]*)?)(?:\?(?P<query>[^#@]*))?"
_ENDPOINT: Final = r"https?://(?:\[[0-9a-fA-F:]+\]|[A-Za-z0-9._-]+)(?::(?P<port>[0-9]{1,5}))?(?:/[A-Za-z0-9._/-]*)?"
_IP_ENDPOINT: Final = r"https?://(?:\[|[0-9.]+(?:[:/]|$))"
_NAME_SERVER_SECONDS: Final = 5
"""How long a resolver waits by default before it asks the next name server."""
_OVERRIDING_VARIABLE: Final = "AWS_ENDPOINT_URL_S3"
_ENDPOINT_VARIABLES: Final = ("AWS_ENDPOINT_URL", "AWS_ENDPOINT")
_HEADER_VARIABLES: Final = ("AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION")
_TOO_LARGE: Final = (
    "the object is too large (413); remove the limit on the size of requests from the store or from a proxy before it, "
    "in nginx with client_max_body_size 0"
)
_UNTRUSTED: Final = "the server's certificate is not trusted"
_REASONS: Final = {
    "NoSuchBucket": "the bucket does not exist",
    "InvalidAccessKeyId": "the access key is unknown; check AWS_ACCESS_KEY_ID",
    "SignatureDoesNotMatch": "the secret key is wrong; check AWS_SECRET_ACCESS_KEY",
    "ExpiredToken": "the credentials have expired",
    "AccessDenied": "access denied; the credentials must allow reading, writing, listing and deleting",
    "status code: 413": _TOO_LARGE,
    "EntityTooLarge": _TOO_LARGE,
    "latest/api/token": "found no credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
    "redirect without LOCATION": "the bucket is in another region; check AWS_REGION",
    "ConnectionRefused": "connection refused",
    "dns error": "the host name cannot be resolved",
    "UnknownIssuer": f"{_UNTRUSTED}; name its CA's file in SSL_CERT_FILE, which is read at startup",
    "ExpiredContext": f"{_UNTRUSTED}, because it has expired",
    "NotValidYet": f"{_UNTRUSTED}, because it is not valid yet; check this host's clock",
    "NotValidForName": f"{_UNTRUSTED}, because it does not name the endpoint's host",
    "CaUsedAsEndEntity": f"{_UNTRUSTED}, because it is a CA's own; issue one for the server from that CA",
    "InvalidCertificate": _UNTRUSTED,
    "TimedOut": "timed out",
}
"""Fragments of obstore's messages. These are never shown whole, because S3 echoes keys and tokens in its errors."""
_NO_TIMEOUT: Final = timedelta(days=1)
"""obstore has one limit for all requests, whatever their size. Its `read_timeout` would also end a slow upload."""
_BEYOND_END: Final = re.compile(r"status code: 416|InvalidRange|StartTooLarge|NotPartial")
_NO_SUCH: Final = re.compile(r"NoSuchKey|NoSuchBucket")
_TOO_FREQUENT: Final = re.compile(r"status code: 429")
_REFUSED: Final = re.compile(r"status code: (?:4(?!08|29)\d\d|507)|No space left|[Qq]uota exceeded|File too large")
_DAMAGED: Final = re.compile(r"<Code>(?:RequestTimeout|IncompleteBody|BadDigest|XAmzContentSHA256Mismatch)<")
"""S3 responds with status 400 if a request arrives late, incomplete or changed. That is a fault of the link."""


class StoredObject(NamedTuple):
    key: str
    size_bytes: int


class _TooFrequent(StoreError):
    """The store asks for fewer requests."""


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
        self.on_upload: Callable[[float], None] = lambda seconds: None
        self.requests: Counter[str] = Counter()
        """The number of operations so far: `put`, `get`, `list` and `delete`."""
        self.failure_count = 0
        self.record_upload_count = 0
        """The number of successful uploads that producers waited for."""
        self.downloads = Lane(limits.slow_transfer_seconds)
        self._limits = limits
        self._awaited_uploads = Lane(limits.slow_transfer_seconds)
        self._other_uploads = Lane(limits.slow_transfer_seconds)
        self.waits = Waits()
        """A broker replaces this with its own."""
        self._limits_if_silent: dict[asyncio.Timeout, float] = {}
        """With the deadlines that they get when a small request times out."""

    @property
    def is_slow(self) -> bool:
        """Whether a transfer has been running for some seconds."""
        return any(lane.is_slow for lane in self._lanes)

    @property
    def _lanes(self) -> tuple[Lane, ...]:
        return self.downloads, self._awaited_uploads, self._other_uploads

    @asynccontextmanager
    async def limit_if_silent(self, seconds: float) -> AsyncIterator[None]:
        """Raise `StoreSilent` after this long if a small request times out meanwhile. A slow store gets any time."""
        limit = timeout_after(None)
        try:
            async with limit:
                self._limits_if_silent[limit] = asyncio.get_running_loop().time() + seconds
                yield
        except TimeoutError:
            raise StoreSilent(f"{self.name} did not respond within {seconds:g} s") from None
        finally:
            self._limits_if_silent.pop(limit, None)

    @abstractmethod
    async def within(self, request: Awaitable[T], seconds: float | None) -> T:
        """Raise `StoreError` if a small request shows no progress for this long."""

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


class ObjectStore(Store):
    """The objects under one prefix of a bucket, or in a folder."""

    def __init__(self, url: str, limits: Limits = COMMAND_LIMITS) -> None:
        """Parse `s3://BUCKET/PREFIX[?endpoint=URL&region=NAME]` or `file:///PATH`. Raises `ClusterError`."""
        self._marker: tuple[Path, bytes] | None = None
        self._folder: Path | None = None
        self._store: LocalStore | S3Store
        self._request_seconds: float | None = limits.request_seconds
        if url.startswith("file:///"):
            super().__init__(url, f"{url} on {socket.gethostname()}", limits)
            self._folder = Path(unquote(url.removeprefix("file://")))
            if not self._folder.is_dir():  # not created here: a share that is not mounted must be noticed
                raise ClusterError(f"ottla.cluster.store: the folder {str(self._folder)!r} does not exist")
            self._store = LocalStore(self._folder)
            self._request_seconds = None  # a call that hangs would keep its thread, and a retry would take another
        elif match := re.fullmatch(_S3_URL, url):
            options = dict(parse_qsl(match["query"] or ""))
            super().__init__(match["name"], f"{match['name']} at {_endpoint(options) or 'AWS'}", limits)
            self._store = _open_bucket(match["bucket"], match["prefix"] or "", options, limits)
            if options.get("endpoint", _endpoint(options)).rstrip("/") != _endpoint(options).rstrip("/"):
                self.ambiguity = f"{_OVERRIDING_VARIABLE} overrides the URL's endpoint; remove one of the two"
        else:
            raise ClusterError(
                "ottla.cluster.store is not a valid URL; expected database, file:///PATH, or s3://BUCKET/PREFIX with "
                "credentials in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            )
        limit_seconds = limits.transfer_seconds if self._folder is None else None
        self._patience = {lane: Patience(limit_seconds, limits.slow_transfer_seconds) for lane in self._lanes}
        self._timed_out_keys: set[str] = set()
        process_name = os.urandom(4).hex()
        self._sample_keys = cycle(f"probe-{process_name}-{number}" for number in range(SAMPLE_KEYS))
        self._folder_threads = asyncio.Semaphore(FOLDER_THREADS)

    async def within(self, request: Awaitable[T], seconds: float | None) -> T:
        try:
            async with timeout_after(seconds):
                return await request
        except TimeoutError:
            self.failure_count += 1
            for patience in self._patience.values():
                patience.note_outage()
            while self._limits_if_silent:
                limit, deadline = self._limits_if_silent.popitem()
                limit.reschedule(deadline)
            raise StoreError(f"{self.name} did not respond within {seconds:g} s") from None

    def require_marker(self, key: str, content: bytes) -> None:
        """Fail a folder's requests while it lacks this object: a bare mount point accepts files and then hides them."""
        if self._folder is not None:
            self._marker = self._folder / key, content

    async def ignores_ranges(self, key: str) -> bool:
        """Return whether a bucket responds with status 200 instead of 206 if asked for part of this object."""
        if self._folder is None:
            try:
                async with timeout_after(self._request_seconds):
                    await self._store.get_range_async(key, start=0, length=1)
            except (BaseError, OSError) as error:
                return "NotPartial" in str(error)  # it only serves a warning, so any other failure means no
        return False

    async def probe(self, key: str, size_bytes: int, seconds: float) -> None:
        async def send() -> None:
            async with self._request("put", key):
                await self._write(key, bytes(size_bytes))

        await self.within(send(), seconds)
        with suppress(MissingObject):
            await self.within(self._read(key), seconds)
        with suppress(StoreError, TimeoutError):  # no client waits for deletions
            async with timeout_after(seconds):
                await self.delete([key])

    async def put(self, key: str, data: bytes | AsyncIterator[bytes], *, is_awaited: bool = False) -> None:
        started_at = perf_counter()
        lane = self._awaited_uploads if is_awaited else self._other_uploads
        size_bytes = len(data) if isinstance(data, bytes) else CONCURRENT_PARTS * PART_BYTES
        async with self._request("put", key) as wait, self._transfer(lane, size_bytes, wait) as advance:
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

    async def replace(self, key: str, data: bytes) -> None:
        await self._change("put", key, partial(self._write, key, data))

    async def put_if_absent(self, key: str, data: bytes) -> None:
        async def create() -> None:
            with suppress(AlreadyExistsError):
                await self._write(key, data, "create")

        await self._change("put", key, create)

    async def get(self, key: str) -> bytes:
        return await self.within(self._read(key), self._request_seconds)

    async def get_range(self, key: str, position: int, size_bytes: int) -> memoryview:
        if not size_bytes:
            return memoryview(b"")
        async with self._request("get", key) as wait:
            data = await self._download(key, position, size_bytes, wait)
        if len(data) != size_bytes:
            raise CorruptData(f"{self.name}/{key} has {position + len(data)} bytes (expected {position + size_bytes})")
        return data

    async def list(self, prefix: str) -> AsyncIterator[Sequence[StoredObject]]:
        async with self._request("list", prefix) as wait:
            pages = aiter(self._store.list(prefix, chunk_size=1000))
            while page := await self.within(anext(pages, None), self._request_seconds):
                wait.note_progress()
                yield [StoredObject(found["path"], found["size"]) for found in page]

    async def delete(self, keys: Sequence[str]) -> None:
        # A folder stops at the first missing file.
        for batch in [keys] if self._folder is None and keys else [[key] for key in keys]:
            with suppress(MissingObject):
                await self._change("delete", batch[0], partial(self._store.delete_async, batch))

    async def _change(self, operation: str, key: str, request: Callable[[], Awaitable[object]]) -> None:
        """Make a small change. Other brokers may write the same key, so wait for a turn if the store says so."""

        async def attempt() -> None:
            async with self._request(operation, key):
                await request()

        for _ in range(KEY_WRITE_ATTEMPTS - 1):
            with suppress(_TooFrequent):
                return await self.within(attempt(), self._request_seconds)
            await asyncio.sleep(self._limits.retry_seconds * (1 + random.random()))
        await self.within(attempt(), self._request_seconds)

    async def _put_confirmed(self, key: str, data: bytes) -> None:
        """Any web page passes for the response to a PUT, unlike the XML that ends an upload in parts.

        So require the content's MD5 as the ETag. Some buckets have other ETags, such as those encrypted with KMS, and
        must return the object's end instead.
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
            if not isinstance(error, FileNotFoundError) and not _BEYOND_END.search(str(error)):
                raise
        self.failure_count += 1
        raise StoreError(f"{self.name} accepted an upload but does not return it; does a proxy respond in its place?")

    async def _put_sample(self, size_bytes: int) -> None:
        self.requests["put"] += 1
        await self._write(next(self._sample_keys), bytes(size_bytes))

    async def _write(self, key: str, data: bytes, mode: Literal["create", "overwrite"] = "overwrite") -> None:
        await self._store.put_async(key, data, mode=mode)
        await self._sync(key)

    async def _read(self, key: str) -> bytes:
        async with self._request("get", key):
            return bytes(await (await self._store.get_async(key)).bytes_async())

    async def _read_range(self, key: str, position: int, size_bytes: int) -> memoryview:
        """A proxy's response must not pass for a missing or empty object, whose records `accept-loss` gives up."""
        try:
            return memoryview(await self._store.get_range_async(key, start=position, length=size_bytes))
        except FileNotFoundError as error:
            if self._folder is not None or _NO_SUCH.search(str(error)):
                raise
            reason = "the server responded with 404, but not with NoSuchKey; does a proxy respond in the store's place?"
        except BaseError as error:
            if "NotPartial" not in str(error) or (await self._store.get_async(key)).meta["size"] == 0:
                raise
            reason = "the server ignored the header Range; the store and any proxy must respond to it with status 206"
        self.failure_count += 1
        raise StoreError(f"cannot get objects in {self.name}: {reason}")

    async def _download(self, key: str, position: int, size_bytes: int, wait: OutsideWait) -> memoryview:
        """An object that has timed out must deliver one byte before it gets another turn.

        If the store hangs on that object, its ever longer attempts would otherwise hold up all other downloads.
        """
        if key in self._timed_out_keys:
            async with timeout_after(self._request_seconds):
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

    @asynccontextmanager
    async def _transfer(self, lane: Lane, size_bytes: int, wait: OutsideWait) -> AsyncIterator[Callable[[], None]]:
        """Yields a function to call whenever a transfer in several parts has advanced."""
        async with lane.turn(size_bytes), self._patience[lane].limit(size_bytes) as extend_limit:

            def advance() -> None:
                extend_limit()
                wait.note_progress()

            wait.note_progress()
            yield advance

    async def _sync(self, key: str) -> None:
        if self._folder is not None:  # obstore does not sync the files that it writes
            await self._on_thread(partial(_sync_path, self._folder, Path(key), self._marker))

    async def _check_mounted(self) -> None:
        if self._marker is not None:
            await self._on_thread(partial(_check_marker, *self._marker))

    async def _on_thread(self, call: Callable[[], None]) -> None:
        """A folder that hangs must not take the threads that the cache needs, or keep the process from exiting."""

        def on_done(ended: asyncio.Future[None]) -> None:
            self._folder_threads.release()
            ended.exception()  # nobody may be waiting any more

        await self._folder_threads.acquire()
        running = asyncio.get_running_loop().run_in_executor(THREAD_PER_CALL, call)
        running.add_done_callback(on_done)
        await asyncio.shield(running)

    @asynccontextmanager
    async def _request(self, operation: str, key: str) -> AsyncIterator[OutsideWait]:
        self.requests[operation] += 1
        wait = self.waits.begin(f"a request to {self.name}")  # a shared folder has no timeout
        try:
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
            if operation == "get" and _BEYOND_END.search(text):
                raise CorruptData(f"{self.name}/{key} is empty or truncated") from None
            self.failure_count += 1
            if isinstance(error, TimeoutError):
                reason = "timed out"
            else:
                reason = _describe(text) if self._folder is None else text.partition("\n")[0]
            raise _kind_of_error(operation, text)(f"cannot {operation} objects in {self.name}: {reason}") from None
        finally:
            wait.end()


async def _noting_progress(parts: AsyncIterator[bytes], advance: Callable[[], None]) -> AsyncIterator[bytes]:
    """obstore asks for more only while fewer than `CONCURRENT_PARTS` are on their way."""
    async for part in parts:
        advance()
        yield part
    advance()


def _open_bucket(bucket: str, prefix: str, options: dict[str, Any], limits: Limits) -> S3Store:
    """Validate what obstore would panic on, and create its client. It reads the AWS variables itself."""
    if options.keys() - {"endpoint", "region"}:
        raise ClusterError("ottla.cluster.store has an unknown parameter; expected only endpoint and region")
    endpoint = _endpoint(options)
    match = re.fullmatch(_ENDPOINT, endpoint)
    if endpoint and (match is None or int(match["port"] or 0) > 0xFFFF):
        raise ClusterError("the store's endpoint (AWS_ENDPOINT_URL) is not a valid URL; expected http(s)://HOST:PORT")
    for name, value in [*options.items(), *((name, os.environ.get(name, "")) for name in _HEADER_VARIABLES)]:
        if not re.fullmatch("[!-~]*", value):
            raise ClusterError(f"the store's {name} contains white space or characters outside ASCII")
    # obstore counts the lookup of a name as part of connecting, and a silent name server takes that long by itself.
    connect_seconds = limits.connect_seconds + (0 if re.match(_IP_ENDPOINT, endpoint) else _NAME_SERVER_SECONDS)
    try:
        return S3Store(
            bucket,
            prefix=prefix.strip("/") or None,
            client_options={
                "allow_http": endpoint.startswith("http://"),
                "timeout": _NO_TIMEOUT,
                "connect_timeout": timedelta(seconds=connect_seconds),
            },
            retry_config={"max_retries": 2, "retry_timeout": timedelta(seconds=5)},  # callers retry for longer
            **options,
        )
    except (BaseError, ValueError):
        raise ClusterError(
            f"cannot use s3://{bucket}{prefix}: check the prefix, and that the AWS variables are complete and valid"
        ) from None


def _endpoint(options: dict[str, str]) -> str:
    """Return the endpoint that obstore chooses. Of two general variables, it takes the later in the environment."""
    general = [value for name, value in os.environ.items() if name in _ENDPOINT_VARIABLES]
    return next(filter(None, (os.environ.get(_OVERRIDING_VARIABLE), options.get("endpoint"), *reversed(general))), "")


def _kind_of_error(operation: str, message: str) -> type[StoreError]:
    if _TOO_FREQUENT.search(message):
        return _TooFrequent
    is_refused = operation == "put" and _REFUSED.search(message) and not _DAMAGED.search(message)
    return StoreRefused if is_refused else StoreError


def _describe(message: str) -> str:
    for fragment, reason in _REASONS.items():
        if fragment in message:
            return reason
    found = re.search(r"<Code>(\w+)</Code>", message) or re.search(r"status code: (\d{3}[\w ]*)", message)
    return f"the server responded with {found[1]}" if found else "the connection failed"


def _check_marker(path: Path, content: bytes) -> None:
    with suppress(FileNotFoundError):
        if path.read_bytes().strip() == content:
            return
    raise OSError(f"the folder lacks this cluster's {path.name}; is the share mounted?")


def _sync_path(folder: Path, key: Path, marker: tuple[Path, bytes] | None) -> None:
    if marker is not None:  # if the share was mounted after the write, the sync will not find the file
        _check_marker(*marker)
    filesystem = LocalFileSystem()
    filesystem.sync_file(str(folder / key))
    for parent in key.parents:
        filesystem.sync_directory(str(folder / parent))
