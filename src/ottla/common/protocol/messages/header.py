"""The headers before every request and response.

`ottla.common.protocol.headers` has faster, equivalent codecs, because every frame needs one.
"""

from ottla.common.protocol.schema import Message, int16, int32, string


class RequestHeader(Message, versions="1-2", flexible="2+"):
    """The API key, API version, correlation id and client id.

    Version 2 adds tagged fields; the client id keeps its plain form even there, so that a broker can read it before it
    has checked the version.
    """

    request_api_key: int = int16()
    request_api_version: int = int16()
    correlation_id: int = int32()
    client_id: str | None = string(nullable="0+", ignorable=True, not_compact="2+")


class ResponseHeader(Message, versions="0-1", flexible="1+"):
    """The request's correlation id. Version 1 adds tagged fields; ApiVersions never uses it."""

    correlation_id: int = int32()
