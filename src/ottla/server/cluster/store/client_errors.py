"""Interprets the errors of obstore, the client for buckets and folders.

obstore raises the same class for most failures, so they can be told apart only by fragments of their messages. A
bucket's message is never shown whole, because S3 echoes access keys and session tokens in its errors.
"""

import re
from typing import Final

from ottla.server.cluster.errors import StoreError, StoreRefused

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
"""Fragments of obstore's messages, with the text that the operator sees instead. The first that matches counts."""
_BEYOND_END: Final = re.compile(r"status code: 416|InvalidRange|StartTooLarge|NotPartial")
"""`NotPartial` is here because some servers respond with the whole object if it is empty."""
_NO_SUCH: Final = re.compile(r"NoSuchKey|NoSuchBucket")
_TOO_FREQUENT: Final = re.compile(r"status code: 429")
_REFUSED: Final = re.compile(r"status code: (?:4(?!08|29)\d\d|507)|No space left|[Qq]uota exceeded|File too large")
_DAMAGED: Final = re.compile(r"<Code>(?:RequestTimeout|IncompleteBody|BadDigest|XAmzContentSHA256Mismatch)<")
"""S3 responds with status 400 if a request arrives late, incomplete or changed. That is a fault of the link."""


class TooFrequent(StoreError):
    """The store asks for fewer requests."""


def is_beyond_end(message: str) -> bool:
    """Whether a read has failed because the object ends before the range that was asked for."""
    return _BEYOND_END.search(message) is not None


def is_whole_object(message: str) -> bool:
    """Whether a read has failed because the server responded with the whole object instead of a range of it."""
    return "NotPartial" in message


def is_404_of_bucket(message: str) -> bool:
    """Whether a response with status 404 has one of S3's error codes, which a proxy's error page lacks."""
    return _NO_SUCH.search(message) is not None


def kind_of_error(operation: str, message: str) -> type[StoreError]:
    """Return the class to raise, which tells the caller whether a retry can help."""
    if _TOO_FREQUENT.search(message):
        return TooFrequent
    is_refused = operation == "put" and _REFUSED.search(message) and not _DAMAGED.search(message)
    return StoreRefused if is_refused else StoreError


def describe(message: str) -> str:
    """Return why a request to a bucket has failed, in words that contain no credentials."""
    for fragment, reason in _REASONS.items():
        if fragment in message:
            return reason
    found = re.search(r"<Code>(\w+)</Code>", message) or re.search(r"status code: (\d{3}[\w ]*)", message)
    return f"the server responded with {found[1]}" if found else "the connection failed"
