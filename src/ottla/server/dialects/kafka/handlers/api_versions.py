"""ApiVersions: the supported APIs, from `served_apis`, and the enabled features.

For an unsupported version the session responds in version 0, with the range that the client can retry with (KIP-511).
"""

import re
from typing import Final

from ottla.common.protocol.apis import API, ApiKey
from ottla.common.protocol.messages.api_versions import (
    ApiVersion,
    ApiVersionsRequest,
    ApiVersionsResponse,
    FinalizedFeatureKey,
    SupportedFeatureKey,
)
from ottla.errors import InvalidRequest, RebootstrapRequired, UnsupportedVersion
from ottla.server.broker.metadata.features import SUPPORTED_FEATURES
from ottla.server.dialects.kafka.responses import RequestContext
from ottla.server.dialects.kafka.served_apis import SERVED_APIS

SOFTWARE_FROM_VERSION: Final = 3
CLUSTER_FROM_VERSION: Final = 5
ZERO_LEVELS_FROM_VERSION: Final = 4
"""Older clients reject a minimum level of 0, so such features are omitted for them."""

_SOFTWARE: Final = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9\-.]*[a-zA-Z0-9])?")
_ADVERTISED: Final = [
    ApiVersion(api_key=key, min_version=API[key].announced[0], max_version=API[key].announced[1])
    for key in sorted(SERVED_APIS)
    if SERVED_APIS[key].is_advertised
]


def handle(request: ApiVersionsRequest, context: RequestContext) -> ApiVersionsResponse:
    version = context.api_version
    if version >= SOFTWARE_FROM_VERSION and not _names_its_software(request):
        return ApiVersionsResponse(error_code=InvalidRequest.code)
    if version >= CLUSTER_FROM_VERSION:
        error_code = _check_address(request, context)
        if error_code:
            return ApiVersionsResponse(error_code=error_code)
    response = ApiVersionsResponse(api_keys=list(_ADVERTISED))
    if version >= SOFTWARE_FROM_VERSION:
        context.client_software = request.client_software_name
        _add_features(response, context)
    return response


def unsupported_version() -> ApiVersionsResponse:
    """Return the response to an unsupported version, which lists only the range of ApiVersions."""
    api = API[ApiKey.API_VERSIONS]
    row = ApiVersion(api_key=api.key, min_version=api.min_version, max_version=api.max_version)
    return ApiVersionsResponse(error_code=UnsupportedVersion.code, api_keys=[row])


def _names_its_software(request: ApiVersionsRequest) -> bool:
    return bool(
        _SOFTWARE.fullmatch(request.client_software_name) and _SOFTWARE.fullmatch(request.client_software_version)
    )


def _check_address(request: ApiVersionsRequest, context: RequestContext) -> int:
    """Return an error code if the client meant to reach another cluster or node, else 0."""
    broker = context.broker
    if request.cluster_id is None:
        return InvalidRequest.code if request.node_id != -1 else 0
    is_this = request.cluster_id == broker.cluster_id and request.node_id in (-1, broker.node_id)
    return 0 if is_this else RebootstrapRequired.code


def _add_features(response: ApiVersionsResponse, context: RequestContext) -> None:
    for name, (low, high) in SUPPORTED_FEATURES.items():
        if low > 0 or context.api_version >= ZERO_LEVELS_FROM_VERSION:
            response.supported_features.append(SupportedFeatureKey(name=name, min_version=low, max_version=high))
    for name, level in context.broker.metadata.features.items():
        response.finalized_features.append(
            FinalizedFeatureKey(name=name, min_version_level=level, max_version_level=level)
        )
    response.finalized_features_epoch = context.broker.metadata.features_epoch
