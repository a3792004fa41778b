"""Maps exceptions to error codes."""

import logging
from typing import Final

from ottla.common.protocol.apis import API
from ottla.common.protocol.headers import RequestHeader
from ottla.errors import KafkaError, UnknownServerError

MAX_CLIENT_ID_CHARACTERS: Final = 255

_log = logging.getLogger(__name__)


class CloseConnection(Exception):
    """Raised where Kafka closes the connection instead of responding.

    The client sees only that it was disconnected, so the broker logs the message, if there is one.
    """


def unsupported_request(header: RequestHeader) -> CloseConnection:
    """Return the refusal of a request whose API or version is not served."""
    sender = f"client {header.client_id!r:.{MAX_CLIENT_ID_CHARACTERS}}"
    api = API[header.api_key]
    if header.api_version < api.min_version:
        reason = f"which Kafka 4 has removed; upgrade the client to one that sends version {api.min_version} or later"
    else:
        reason = "which this broker does not serve"
    return CloseConnection(f"{sender} sent {api.name} version {header.api_version}, {reason}")


def error_code(error: Exception) -> int:
    """Return the wire code. Anything but a `KafkaError` is logged and reported as UNKNOWN_SERVER_ERROR."""
    if isinstance(error, KafkaError):
        return error.code
    _log.error("internal error in a request", exc_info=error)
    return UnknownServerError.code
