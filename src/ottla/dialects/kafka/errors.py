"""Maps exceptions to error codes."""

from __future__ import annotations

import logging

from ottla.errors import KafkaError, UnknownServerError

_log = logging.getLogger(__name__)


class CloseConnection(Exception):
    """Raised where Kafka closes the connection instead of responding."""


def error_code(error: Exception) -> int:
    """Return the wire code. Anything but a `KafkaError` is logged and reported as UNKNOWN_SERVER_ERROR."""
    if isinstance(error, KafkaError):
        return error.code
    _log.error("internal error in a request", exc_info=error)
    return UnknownServerError.code
