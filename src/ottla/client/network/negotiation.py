"""The first request on a connection: ApiVersions (KIP-35, KIP-511), which may name the intended broker (KIP-1242)."""

from collections.abc import Awaitable
from typing import Final, NamedTuple, Protocol

from ottla._version import __version__
from ottla.client.errors import ConnectionLost, raise_error
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.codec import Message
from ottla.common.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from ottla.errors import RebootstrapRequired, UnsupportedVersion

SOFTWARE_NAME: Final = "ottla-python"
API_VERSIONS_AT_MOST: Final = 4
"""Version 5 carries the cluster's id and the node's, which a bootstrapping client does not know."""
IDENTITY_FROM: Final = 5
"""The first version of ApiVersions that names the intended cluster and broker."""


class ExpectedBroker(NamedTuple):
    """The broker that a connection must reach. An advertised address may lead elsewhere, as behind a remapped port."""

    cluster_id: str
    node_id: int
    is_checked_by_broker: bool
    """Whether the cluster has `Connection.checks_identity`, which needs no further request and precedes the login."""


class NewConnection(Protocol):
    """The part of a `Connection` that the negotiation uses and fills in."""

    address: str
    api_versions: ApiVersionsResponse
    versions: dict[int, tuple[int, int]]

    def send(self, api_key: ApiKey, request: Message, api_version: int, timeout_ms: int) -> Awaitable[Message]: ...


async def negotiate_versions(connection: NewConnection, identity: ExpectedBroker | None, timeout_ms: int) -> None:
    """Negotiate API versions, retrying once if the broker does not support our ApiVersions version."""
    version = API_VERSIONS_AT_MOST if identity is None else IDENTITY_FROM
    response = await _request_versions(connection, version, identity, timeout_ms)
    if identity is not None and response.error_code == RebootstrapRequired.code:
        expected = f"broker {identity.node_id} of cluster {identity.cluster_id}"
        raise ConnectionLost(connection.address, f"it leads to another cluster or broker, not to {expected}")
    if response.error_code == UnsupportedVersion.code:
        version = min(_ranges(response).get(ApiKey.API_VERSIONS, (0, 0))[1], version)
        response = await _request_versions(connection, version, None, timeout_ms)
    raise_error(response.error_code)
    connection.api_versions = response
    connection.versions = _ranges(response)


async def _request_versions(
    connection: NewConnection, version: int, identity: ExpectedBroker | None, timeout_ms: int
) -> ApiVersionsResponse:
    request = ApiVersionsRequest()
    if identity is not None:
        request.cluster_id, request.node_id = identity.cluster_id, identity.node_id
    if version >= 3:
        request.client_software_name = SOFTWARE_NAME
        request.client_software_version = __version__
    response = await connection.send(ApiKey.API_VERSIONS, request, version, timeout_ms)
    assert isinstance(response, ApiVersionsResponse)
    return response


def _ranges(response: ApiVersionsResponse) -> dict[int, tuple[int, int]]:
    return {row.api_key: (row.min_version, row.max_version) for row in response.api_keys}
