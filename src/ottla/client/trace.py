"""The request trace, logged at DEBUG to `ottla.client.trace`. It omits message bodies, which may hold secrets."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Iterator, Sequence

from ottla.client.logs import client_logger
from ottla.errors import error_for_code
from ottla.protocol.apis import API, ApiKey
from ottla.protocol.codec import Message
from ottla.protocol.schema import Struct

_log = client_logger(__name__)


def trace_request(
    address: str,
    api_key: ApiKey,
    version: int,
    correlation_id: int,
    buffers: Sequence[bytes | memoryview],
    response: asyncio.Future[Message] | None = None,
) -> None:
    """Log a request now, and its latency and error codes when `response` completes."""
    if not _log.isEnabledFor(logging.DEBUG):
        return
    label = f"{address} {API[api_key].name} v{version} #{correlation_id}"
    started = time.perf_counter()
    _log.debug("-> %s, %d bytes", label, sum(map(len, buffers)))

    def completed(future: asyncio.Future[Message]) -> None:
        if not future.cancelled():
            outcome = future.exception() or " ".join(sorted(set(_error_names(future.result())))) or "ok"
            _log.debug("<- %s, %.1f ms: %s", label, (time.perf_counter() - started) * 1000, outcome)

    if response is not None:
        response.add_done_callback(completed)


def _error_names(value: object) -> Iterator[str]:
    if isinstance(value, list | tuple):
        for item in value:
            yield from _error_names(item)
    elif isinstance(value, Struct):
        if (error := error_for_code(getattr(value, "error_code", 0), None)) is not None:
            yield error.name
        for field in type(value).SCHEMA.fields:
            yield from _error_names(getattr(value, field.name))
