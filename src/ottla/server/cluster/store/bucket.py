"""Reads the URL of an S3-compatible bucket, and creates the client for it. That client is the library obstore.

The server must support `If-None-Match`, and must answer a request that has a `Range` header with the status 206, which
`rclone serve s3` 1.73 does not. Garage answers "access denied" also when a bucket has reached its quota. obstore reads
`SSL_CERT_FILE` only when the client is created, so a new CA needs a restart.
"""

import os
import re
from datetime import timedelta
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qsl

from obstore.exceptions import BaseError
from obstore.store import S3Store

from ottla.server.cluster.errors import ClusterError
from ottla.server.cluster.limits import Limits

_S3_URL: Final = r"(?P<name>s3://(?P<bucket>[A-Za-z0-9._-]+)(?P<prefix>/[^?#@\s]*)?)(?:\?(?P<query>[^#@]*))?"
_ENDPOINT: Final = r"https?://(?:\[[0-9a-fA-F:]+\]|[A-Za-z0-9._-]+)(?::(?P<port>[0-9]{1,5}))?(?:/[A-Za-z0-9._/-]*)?"
_IP_ENDPOINT: Final = r"https?://(?:\[|[0-9.]+(?:[:/]|$))"
_NAME_SERVER_SECONDS: Final = 5
"""How long a resolver waits by default before it asks the next name server."""
_OVERRIDING_VARIABLE: Final = "AWS_ENDPOINT_URL_S3"
_ENDPOINT_VARIABLES: Final = ("AWS_ENDPOINT_URL", "AWS_ENDPOINT")
_HEADER_VARIABLES: Final = ("AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION")
_NO_TIMEOUT: Final = timedelta(days=1)
"""Turns obstore's time limit off in effect, because `object_store.py` sets its own for each request.

obstore has one limit for all requests, whatever their size. Its `read_timeout` would also end a slow upload.
"""


class Bucket(NamedTuple):
    """A bucket's client, with the attributes of the same names in `Store`."""

    client: S3Store
    name: str
    address: str
    ambiguity: str | None


def open_bucket(url: str, limits: Limits) -> Bucket | None:
    """Return the bucket of `s3://BUCKET/PREFIX[?endpoint=URL&region=NAME]`, or None if the URL has another form.

    Sends no request. Raises `ClusterError` for invalid parameters or AWS variables.
    """
    match = re.fullmatch(_S3_URL, url)
    if match is None:
        return None
    options = dict(parse_qsl(match["query"] or ""))
    client = _create_client(match["bucket"], match["prefix"] or "", options, limits)
    endpoint = _endpoint(options)
    ambiguity = None
    if options.get("endpoint", endpoint).rstrip("/") != endpoint.rstrip("/"):
        ambiguity = f"{_OVERRIDING_VARIABLE} overrides the URL's endpoint; remove one of the two"
    return Bucket(client, match["name"], f"{match['name']} at {endpoint or 'AWS'}", ambiguity)


def _create_client(bucket: str, prefix: str, options: dict[str, Any], limits: Limits) -> S3Store:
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
    except BaseError, ValueError:
        raise ClusterError(
            f"cannot use s3://{bucket}{prefix}: check the prefix, and that the AWS variables are complete and valid"
        ) from None


def _endpoint(options: dict[str, str]) -> str:
    """Return the endpoint that obstore chooses. Of two general variables, it takes the later in the environment."""
    general = [value for name, value in os.environ.items() if name in _ENDPOINT_VARIABLES]
    return next(filter(None, (os.environ.get(_OVERRIDING_VARIABLE), options.get("endpoint"), *reversed(general))), "")
