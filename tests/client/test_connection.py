"""One connection: versions are negotiated, silence and nonsense end it with a reason."""

import asyncio
import ssl
from collections.abc import Awaitable, Callable

import pytest

from ottla.client.errors import ConnectionLost
from ottla.client.network.connection import Connection
from ottla.client.network.connection_settings import ConnectionSettings
from ottla.client.network.dialer import open_connection
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.codec import encode
from ottla.common.protocol.messages.api_versions import ApiVersion, ApiVersionsResponse
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataResponse
from ottla.errors import UnsupportedVersion

Peer = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]
SETTINGS = ConnectionSettings(request_timeout_ms=50)


def against(peer: Peer, work: Callable[[Connection], Awaitable[None]] | None = None, settings=SETTINGS) -> None:
    """Connect to a peer that behaves as scripted, and do some work."""

    async def main() -> None:
        server = await asyncio.start_server(peer, "127.0.0.1", 0)
        async with server:
            host, port = server.sockets[0].getsockname()
            connection = await open_connection(host, port, settings)
            if work is not None:
                await work(connection)
            await connection.close()

    asyncio.run(main())


async def read_request(reader: asyncio.StreamReader) -> tuple[int, int, bytes]:
    """Return api key, version and the correlation id's bytes."""
    frame = await reader.readexactly(int.from_bytes(await reader.readexactly(4), "big"))
    return int.from_bytes(frame[:2], "big"), int.from_bytes(frame[2:4], "big"), frame[4:8]


def respond(writer: asyncio.StreamWriter, correlation_id: bytes, body: bytes) -> None:
    writer.write((len(body) + 4).to_bytes(4, "big") + correlation_id + body)


async def old_broker(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Knows ApiVersions up to 2 and Metadata up to 1, and never responds to Metadata."""
    keys = [
        ApiVersion(api_key=ApiKey.API_VERSIONS, min_version=0, max_version=2),
        ApiVersion(api_key=ApiKey.METADATA, min_version=0, max_version=1),
    ]
    _, version, correlation_id = await read_request(reader)
    assert version == 4
    respond(writer, correlation_id, encode(ApiVersionsResponse(error_code=35, api_keys=keys[:1]), 0))
    _, version, correlation_id = await read_request(reader)
    assert version == 2
    respond(writer, correlation_id, encode(ApiVersionsResponse(api_keys=keys), 2))
    await reader.read()
    writer.close()


def test_api_versions_falls_back_to_the_version_of_an_old_broker() -> None:
    async def work(connection: Connection) -> None:
        assert connection.version_for(ApiKey.METADATA) == 1
        with pytest.raises(UnsupportedVersion, match=r"cannot send Fetch to 127\.0\.0\.1:\d+, which does not support"):
            connection.version_for(ApiKey.FETCH)
        with pytest.raises(UnsupportedVersion, match="supports only versions 0 to 2"):
            connection.version_for(ApiKey.API_VERSIONS, at_most=-1)

    against(old_broker, work)


def test_a_request_timeout_closes_the_connection() -> None:
    async def work(connection: Connection) -> None:
        with pytest.raises(ConnectionLost, match=r"no response to Metadata within 0.05 s"):
            await connection.call(ApiKey.METADATA, MetadataRequest(topics=[]), MetadataResponse)
        assert not connection.is_open

    against(old_broker, work)


def test_a_call_and_a_close_can_run_as_tasks() -> None:
    async def work(connection: Connection) -> None:
        call = asyncio.create_task(connection.call(ApiKey.METADATA, MetadataRequest(topics=[]), MetadataResponse))
        await asyncio.create_task(connection.close())
        with pytest.raises(ConnectionLost):
            await call

    against(old_broker, work)


def test_a_login_that_raises_at_once_in_a_reauthentication_closes_the_connection() -> None:
    tokens = ["the only one"]

    def authenticate(connection: Connection) -> Awaitable[None]:
        tokens.pop()
        return asyncio.sleep(0)

    async def work(connection: Connection) -> None:
        connection.set_session_lifetime(1)
        await asyncio.sleep(0.005)
        with pytest.raises(ConnectionLost, match="re-authentication failed: pop from empty list"):
            await connection.call(ApiKey.METADATA, MetadataRequest(topics=[]), MetadataResponse)

    against(old_broker, work, ConnectionSettings(authenticate=authenticate))


def test_a_read_that_is_interrupted_by_a_base_exception_fails_the_requests() -> None:
    class Interruption(BaseException):
        pass

    async def work(connection: Connection) -> None:
        response = connection.send(ApiKey.METADATA, MetadataRequest(topics=[]), 1)
        connection._transport._force_close(Interruption())  # as asyncio does if a protocol's callback raises
        with pytest.raises(ConnectionLost, match="Interruption"):
            await asyncio.wait_for(response, 10)

    against(old_broker, work, ConnectionSettings())


def test_a_peer_with_another_protocol_is_reported_as_such() -> None:
    async def web_server(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n")
        await reader.read()
        writer.close()

    with pytest.raises(ConnectionLost, match="not in the Kafka protocol"):
        against(web_server)


def test_a_peer_that_closes_the_connection_is_reported_as_such() -> None:
    async def mute(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.close()

    with pytest.raises(ConnectionLost, match=r"the broker closed the connection|reset"):
        against(mute)


@pytest.mark.parametrize(
    ("host", "port", "reason"),
    [
        ("a..b", 9092, "invalid host name"),
        ("h" * 300, 9092, "invalid host name"),
        ("\udcff", 9092, "invalid host name"),
        ("local\0host", 9092, "invalid address"),
        ("127.0.0.1", 70_000, "invalid address"),
    ],
)
def test_an_invalid_address_raises_connection_lost(host: str, port: int, reason: str) -> None:
    """Brokers advertise whatever their settings say."""

    async def work() -> None:
        with pytest.raises(ConnectionLost, match=reason):
            await open_connection(host, port, SETTINGS)

    asyncio.run(work())


def test_a_connection_that_is_closed_at_once_may_have_met_a_limit() -> None:
    async def full(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_request(reader)
        writer.close()

    with pytest.raises(ConnectionLost, match="require TLS, or have too many connections"):
        against(full, settings=ConnectionSettings())


def test_a_refused_address_is_followed_by_the_next(monkeypatch):
    monkeypatch.setattr("ottla.client.network.dialer.hosts_to_try", lambda host: ("::1", host))

    async def check(connection):
        assert connection.is_open

    against(old_broker, check, ConnectionSettings())


def test_a_failed_handshake_is_reported_rather_than_an_earlier_refusal(monkeypatch):
    monkeypatch.setattr("ottla.client.network.dialer.hosts_to_try", lambda host: ("::1", host))

    async def plaintext(reader, writer):
        await reader.read(1)
        writer.close()

    with pytest.raises(ConnectionLost, match="TLS"):
        against(plaintext, settings=ConnectionSettings(ssl=ssl.create_default_context()))
