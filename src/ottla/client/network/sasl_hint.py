"""Finds out whether a broker has closed a connection because the client did not log in.

A listener that requires SASL answers ApiVersions, and closes the connection at the next request without a message. A
cluster's broker that has lost its database does exactly the same. So the client asks on a new connection: only a
listener without SASL answers a SaslHandshake with ILLEGAL_SASL_STATE.
"""

import asyncio
from typing import Final

from ottla.client.errors import ConnectionLost
from ottla.client.network.connection import Connection
from ottla.client.network.connection_settings import ConnectionSettings
from ottla.client.network.dialer import open_connection
from ottla.client.network.metadata import parse_bootstrap
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.codec import Message
from ottla.common.protocol.messages.sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from ottla.errors import IllegalSaslState, KafkaError

PROBE_SECONDS: Final = 2.0


async def call_with_sasl_hint[M: Message](
    connection: Connection, settings: ConnectionSettings, api_key: ApiKey, request: Message, response_type: type[M]
) -> M:
    """Like `Connection.call`, but the error of a disconnect says if a missing login is its cause."""
    try:
        return await connection.call(api_key, request, response_type)
    except ConnectionLost as error:
        if connection.may_lack_login and await _expects_login(connection.address, settings):
            raise ConnectionLost(error.address, f"{error.reason} (does it require SASL?)") from None
        raise


async def _expects_login(address: str, settings: ConnectionSettings) -> bool:
    """Return whether a listener takes SASL, or False if it does not say."""
    try:
        ((host, port),) = parse_bootstrap([address])
        async with asyncio.timeout(PROBE_SECONDS):
            probe = await open_connection(host, port, settings)
            try:
                request = SaslHandshakeRequest(mechanism="PLAIN")
                response = await probe.call(ApiKey.SASL_HANDSHAKE, request, SaslHandshakeResponse)
            finally:
                probe.abandon()
    except KafkaError, TimeoutError, ValueError:
        return False
    return response.error_code != IllegalSaslState.code
