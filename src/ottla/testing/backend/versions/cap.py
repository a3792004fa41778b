"""Advertises and enforces lower API versions than the broker has."""

from collections.abc import Mapping
from copy import copy
from typing import Final

from ottla.common.protocol.apis import API, ApiKey
from ottla.common.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from ottla.server.dialects.kafka.admission import Exchange, Interceptor
from ottla.server.dialects.kafka.errors import unsupported_request
from ottla.server.dialects.kafka.responses import RequestContext
from ottla.server.dialects.kafka.router import Router
from ottla.server.dialects.kafka.served_apis import SERVED_APIS
from ottla.testing.backend.api_names import find_api
from ottla.testing.backend.versions.releases import release_versions

_ABSENT: Final = -1
_FEATURE_NEEDS: Final[Mapping[str, Mapping[int, int]]] = {
    "transaction.version": {ApiKey.PRODUCE: 12, ApiKey.END_TXN: 5, ApiKey.TXN_OFFSET_COMMIT: 5},
    "group.version": {ApiKey.CONSUMER_GROUP_HEARTBEAT: 0},
    "share.version": {ApiKey.SHARE_GROUP_HEARTBEAT: 1},
    "streams.version": {ApiKey.STREAMS_GROUP_HEARTBEAT: 0},
}
"""The API versions that a client assumes when it sees a feature."""


class VersionCap(Interceptor):
    """The limits of a Kafka release, with `max_versions` taking precedence. Raises `ValueError` for invalid ones."""

    def __init__(self, kafka_version: str | None, max_versions: Mapping[str, int | None]) -> None:
        self._limits = {key: API[key].announced[1] for key in SERVED_APIS}
        limits: dict[int, int | None] = {}
        if kafka_version is not None and (release := release_versions(kafka_version)) is not None:
            limits = {key: release.get(API[key].name) for key in SERVED_APIS}
        for name, limit in max_versions.items():
            key = find_api(name)
            lowest = API[key].min_version
            if key == ApiKey.API_VERSIONS if limit is None else limit < lowest:
                raise ValueError(f"max_versions[{name!r}] is {limit}; expected {lowest} to {self._limits[key]}")
            limits[key] = limit
        for number, limit in limits.items():
            self._limits[number] = (
                _ABSENT if limit is None or limit < API[number].min_version else min(limit, self._limits[number])
            )

    def install(self, router: Router) -> None:
        """ApiVersions is changed in its route, because no interceptor sees it before SASL authentication."""
        route = router.known[ApiKey.API_VERSIONS]

        def handle(request: ApiVersionsRequest, context: RequestContext) -> ApiVersionsResponse:
            response = route.handle(request, context)
            assert isinstance(response, ApiVersionsResponse)
            self._lower(response)
            return response

        router.known[ApiKey.API_VERSIONS] = route._replace(handle=handle, max_version=self._limits[ApiKey.API_VERSIONS])
        self._lower(router.unsupported_version)

    def on_request(self, exchange: Exchange) -> None:
        if exchange.header.api_version > self._limits[exchange.header.api_key]:
            raise unsupported_request(exchange.header)

    def _lower(self, response: ApiVersionsResponse) -> None:
        response.api_keys = [copy(api) for api in response.api_keys if self._limits[api.api_key] != _ABSENT]
        for api in response.api_keys:
            api.max_version = self._limits[api.api_key]
        response.supported_features = [one for one in response.supported_features if self._offers(one.name)]
        response.finalized_features = [one for one in response.finalized_features if self._offers(one.name)]

    def _offers(self, feature: str) -> bool:
        return all(self._limits[key] >= version for key, version in _FEATURE_NEEDS.get(feature, {}).items())
