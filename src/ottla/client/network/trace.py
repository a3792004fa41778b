"""The request trace, logged at DEBUG to `ottla.client.trace`. It omits message bodies, which may hold secrets."""

import logging
import time
from collections.abc import Callable, Iterator, Sequence

from ottla.client.runtime.logs import client_logger
from ottla.common.protocol.apis import API, ApiKey
from ottla.common.protocol.codec import Message
from ottla.common.protocol.schema import Struct
from ottla.errors import error_for_code

_log = client_logger("ottla.client.trace")


def trace_request(
    address: str,
    api_key: ApiKey,
    version: int,
    correlation_id: int,
    buffers: Sequence[bytes | memoryview],
    receive: Callable[[Message | Exception], None],
) -> Callable[[Message | Exception], None]:
    """Log a request. Return a receiver that logs its latency and error codes, and then calls `receive`."""
    if not _log.isEnabledFor(logging.DEBUG):
        return receive
    label = f"{address} {API[api_key].name} v{version} #{correlation_id}"
    started = time.perf_counter()
    _log.debug("-> %s, %d bytes", label, sum(map(len, buffers)))

    def log_and_receive(result: Message | Exception) -> None:
        outcome = result if isinstance(result, Exception) else " ".join(sorted(set(_error_names(result)))) or "ok"
        _log.debug("<- %s, %.1f ms: %s", label, (time.perf_counter() - started) * 1000, outcome)
        receive(result)

    return log_and_receive


def _error_names(value: object) -> Iterator[str]:
    if isinstance(value, list | tuple):
        for item in value:
            yield from _error_names(item)
    elif isinstance(value, Struct):
        if (error := error_for_code(getattr(value, "error_code", 0), None)) is not None:
            yield error.name
        for field in type(value).SCHEMA.fields:
            yield from _error_names(getattr(value, field.name))
