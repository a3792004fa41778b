"""Finds the handler of each API in `served_apis`.

To keep startup short, a handler is imported on first use. The rest are imported once the broker has run for a while, so
that serving them later depends neither on a free file descriptor nor on files that an upgrade may have replaced.
"""

from functools import partial
from importlib import import_module
from typing import NamedTuple

from ottla.common.protocol.apis import API, ApiKey
from ottla.common.protocol.codec import Message
from ottla.common.protocol.messages.api_versions import ApiVersionsResponse
from ottla.server.dialects.kafka.admission import Admission
from ottla.server.dialects.kafka.group_requests import handle_when_loaded, names_groups
from ottla.server.dialects.kafka.handlers import api_versions
from ottla.server.dialects.kafka.responses import Handler
from ottla.server.dialects.kafka.served_apis import SERVED_APIS


class Route(NamedTuple):
    """How one API is handled. With `is_pipelined` several of its requests may be in progress on a connection."""

    request: type[Message]
    min_version: int
    max_version: int
    handle: Handler
    is_pipelined: bool


class Router:
    """The routes and the admission point that all Kafka connections of a broker share."""

    __slots__ = ("admission", "known", "pipelines_all", "unsupported_version")

    def __init__(self, admission: Admission | None = None) -> None:
        self.admission = admission or Admission()
        self.pipelines_all = False
        self.known: dict[int, Route] = {}
        """The routes whose handlers have been imported."""
        self.find(ApiKey.API_VERSIONS)
        self.unsupported_version: ApiVersionsResponse = api_versions.unsupported_version()

    def find(self, api_key: int) -> Route | None:
        """Return an API's route, importing its handler if necessary; None if the API is unsupported."""
        if api_key not in self.known and api_key in SERVED_APIS:
            api, served = API[api_key], SERVED_APIS[api_key]
            module, _, function = served.handler_name.rpartition(".")
            handle = getattr(import_module(module), function)
            self.known[api_key] = Route(
                api.request,
                api.min_version,
                min(api.max_version, api.announced[1]),
                partial(handle_when_loaded, handle) if names_groups(api.request) else handle,
                served.is_pipelined or self.pipelines_all,
            )
        return self.known.get(api_key)

    def import_next(self) -> bool:
        """Import one more handler. Returns False if all were imported already."""
        missing = next((key for key in SERVED_APIS if key not in self.known), None)
        if missing is not None:
            self.find(missing)
        return missing is not None

    def served(self) -> dict[int, Route]:
        """Import all handlers and return their routes."""
        return {key: route for key in sorted(SERVED_APIS) if (route := self.find(key)) is not None}
