"""Settings, certificates and logins shared by the security tests."""

import asyncio
import functools
from contextlib import asynccontextmanager

from ottla.client.config.properties import ClientProperties
from ottla.client.network.dialer import open_connection
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.create_delegation_token import (
    CreateDelegationTokenRequest,
    CreateDelegationTokenResponse,
)
from ottla.common.protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from ottla.common.protocol.messages.sasl_handshake import SaslHandshakeRequest
from ottla.common.security.sasl.jaas import format_jaas_config
from ottla.common.security.sasl.scram import ScramClient
from ottla.common.security.tls.certificates import create_authority, issue_certificate
from ottla.common.system.addresses import LOCAL_HOSTS

PASSWORD = "hunter2-secret"
CA = create_authority()
BROKER = issue_certificate(CA, "broker", LOCAL_HOSTS)
TRUST = {"ssl.truststore.certificates": CA.certificate}
TLS_CLIENT = {"security.protocol": "SSL", **TRUST}
PLAIN_JAAS = "listener.name.sasl_plaintext.plain.sasl.jaas.config"
UNSIGNED_JAAS = format_jaas_config("OAUTHBEARER", {"unsecuredLoginStringClaim_sub": "broker"})
SASL = {
    "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
    "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
    PLAIN_JAAS: format_jaas_config("PLAIN", {"user_alice": PASSWORD, "user_bob": PASSWORD}),
    "ottla.scram.initial.users": ",".join(f"SCRAM-SHA-{bits}=[name=alice,password={PASSWORD}]" for bits in (256, 512)),
    "connection.failed.authentication.delay.ms": "0",
}


def key_store(pair):
    return {"ssl.keystore.key": pair.key, "ssl.keystore.certificate.chain": pair.certificate}


TLS_LISTENER = {"listeners": "SSL://127.0.0.1:0", **TRUST}
TLS = TLS_LISTENER | key_store(BROKER)


def asynchronous(test):
    @functools.wraps(test)
    def run(*args, **kwargs):
        asyncio.run(test(*args, **kwargs))

    return run


def login(mechanism="PLAIN", username="alice", password=PASSWORD, **options):
    jaas = format_jaas_config(mechanism, {"username": username, "password": password, **options})
    return {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": mechanism, "sasl.jaas.config": jaas}


@asynccontextmanager
async def connected(running, properties):
    settings = (
        ClientProperties(properties).cluster_settings().connection if isinstance(properties, dict) else properties
    )
    host, port = running.address.split(":")
    connection = await open_connection(host, int(port), settings)
    try:
        yield connection
    finally:
        await connection.close()


async def create_token(connection):
    request = CreateDelegationTokenRequest()
    return await connection.call(ApiKey.CREATE_DELEGATION_TOKEN, request, CreateDelegationTokenResponse)


async def principal(running, properties):
    """Connect and return the user name that the broker sees. CreateDelegationToken reports it even in a refusal."""
    async with connected(running, properties) as connection:
        return (await create_token(connection)).principal_name


async def plain_login(peer, username="alice", password=PASSWORD, authorization_id=""):
    assert (await peer.request(SaslHandshakeRequest(mechanism="PLAIN"), 1)).error_code == 0
    message = f"{authorization_id}\0{username}\0{password}".encode()
    return await peer.request(SaslAuthenticateRequest(auth_bytes=message), 2)


async def scram_login(peer, username="alice", password=PASSWORD, *, is_token=False, mechanism="SCRAM-SHA-256"):
    """Return the last response, which has an error if any step has failed."""
    client = ScramClient(mechanism, username, password, is_delegation_token=is_token)
    assert (await peer.request(SaslHandshakeRequest(mechanism=mechanism), 1)).error_code == 0
    first = await peer.request(SaslAuthenticateRequest(auth_bytes=client.first_message()), 2)
    if first.error_code:
        return first
    return await peer.request(SaslAuthenticateRequest(auth_bytes=client.final_message(bytes(first.auth_bytes))), 2)
