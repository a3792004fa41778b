"""Logins, re-authentication, delegation tokens, and what a connection may do before it authenticates."""

import asyncio
import logging
from base64 import b64encode

import pytest

from ottla.client import Admin, ClusterSettings, Producer
from ottla.client.config.properties import ClientProperties
from ottla.client.errors import ConnectionLost
from ottla.common.protocol.apis import API, ApiKey
from ottla.common.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    ScramCredentialDeletion,
)
from ottla.common.protocol.messages.api_versions import ApiVersionsRequest
from ottla.common.protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResource
from ottla.common.protocol.messages.metadata import MetadataRequest
from ottla.common.protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from ottla.common.protocol.messages.sasl_handshake import SaslHandshakeRequest
from ottla.common.security.sasl import scram
from ottla.errors import IllegalSaslState, SaslAuthenticationFailed, UnsupportedSaslMechanism
from ottla.server.broker.metadata.alter_scram_users import CredentialDeletion
from ottla.server.broker.runtime.time_slices import run_to_completion
from ottla.testing.clock import START_WALL_MS, ManualClock
from ottla.testing.cluster import running_broker
from tests.common.security.support import (
    PASSWORD,
    SASL,
    asynchronous,
    connected,
    create_token,
    login,
    plain_login,
    principal,
    scram_login,
)
from tests.support.acls import delete_user
from tests.support.batches import batch
from tests.support.polling import until
from tests.support.wire import frame, on_broker, produce_request

METADATA = MetadataRequest(topics=[])
REAUTH = SASL | {"connections.max.reauth.ms": "60000"}


def failures(broker):
    return broker.running.server.secure_listeners.sasl["SASL_PLAINTEXT"].failures


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
@on_broker(SASL)
async def test_an_unknown_user_and_a_wrong_password_get_the_same_error(broker, mechanism):
    assert await principal(broker, login(mechanism)) == "alice"
    messages = set()
    for wrong in (login(mechanism, password="wrong"), login(mechanism, "nobody")):
        with pytest.raises(SaslAuthenticationFailed) as caught:
            await principal(broker, wrong)
        messages.add(str(caught.value))
    assert len(messages) == 1


@on_broker(SASL | {"ottla.scram.initial.users": 'SCRAM-SHA-256=[name="a,b=c",password="Ⅸ],x",iterations=8192]'})
async def test_scram_escapes_names_and_does_not_normalize_passwords(broker):
    assert await principal(broker, login("SCRAM-SHA-256", "a,b=c", "Ⅸ],x")) == "a,b=c"
    with pytest.raises(SaslAuthenticationFailed):
        await principal(broker, login("SCRAM-SHA-256", "a,b=c", "IX],x"))  # equal under SASLprep


def test_the_scram_client_rejects_an_impostor():
    client = scram.ScramClient("SCRAM-SHA-256", "alice", PASSWORD)
    nonce = client.first_message().rpartition(b",")[2]
    for challenge in (b"r=other,s=AAAA,i=4096", nonce + b"x,s=AAAA,i=1", nonce + b"x,s=AAAA,i=2000000000"):
        with pytest.raises(SaslAuthenticationFailed):
            client.final_message(challenge)
    client.final_message(nonce + b"x,s=AAAA,i=4096")
    with pytest.raises(SaslAuthenticationFailed, match="signature"):
        client.verify(b"v=" + b64encode(bytes(32)))


@on_broker(SASL)
async def test_a_user_cannot_act_as_another(broker):
    assert (await plain_login(broker.peer, "bob", authorization_id="alice")).error_code == SaslAuthenticationFailed.code
    assert await broker.peer.is_ended()


@on_broker(SASL)
async def test_no_api_is_served_before_authentication(broker):
    for key in API.keys() - {ApiKey.API_VERSIONS, ApiKey.SASL_HANDSHAKE}:
        peer = await broker.connect()
        peer.send(API[key].request(), API[key].max_version)
        assert await peer.is_ended(), API[key].name


@on_broker(SASL)
async def test_a_produce_pipelined_behind_an_incomplete_or_failed_login_is_not_appended(broker):
    await plain_login(broker.peer)
    await broker.create("t")
    await broker.append("t", b"first")
    steps = [frame(SaslHandshakeRequest(mechanism="PLAIN"), 1), frame(SaslAuthenticateRequest(auth_bytes=b"\0a\0b"), 2)]
    for count in range(3):
        peer = await broker.connect()
        peer.write(b"".join(steps[:count]) + frame(produce_request({"t": {0: batch(b"x")}}), 9))
        await peer.reader.read()
    assert await broker.bounds("t") == (0, 1)


@pytest.mark.slow
@on_broker(SASL | {"connection.failed.authentication.delay.ms": "500"}, clock=ManualClock)
async def test_failures_are_delayed_without_delaying_others(broker):
    attempts = [
        asyncio.create_task(plain_login(await broker.connect(), name, "x")) for name in ["alice", "nobody"] * 100
    ]
    await until(lambda: failures(broker) == 200)
    broker.running.advance(0.49)
    assert await principal(broker, login()) == "alice"
    assert not any(attempt.done() for attempt in attempts)
    broker.running.advance(0.02)
    assert {response.error_code for response in await asyncio.gather(*attempts)} == {SaslAuthenticationFailed.code}


@on_broker(SASL, clock=ManualClock)
async def test_activity_does_not_extend_the_login_deadline(broker):
    other = await broker.connect()
    await plain_login(other)
    broker.running.advance(9)
    await broker.request(ApiVersionsRequest(), 0)
    await broker.request(SaslHandshakeRequest(mechanism="PLAIN"), 1)
    broker.running.advance(1.1)
    assert await broker.peer.is_ended()
    assert (await other.request(METADATA, 9)).brokers


@on_broker(SASL | {"sasl.server.max.receive.size": "100"}, clock=ManualClock)
async def test_the_frame_limit_applies_until_authentication(broker):
    early = await broker.connect()
    early.write((101).to_bytes(4, "big"))
    assert await early.is_ended()
    await plain_login(broker.peer)
    await broker.create("t")
    assert await broker.append("t", bytes(10_000), timestamps=[broker.wall_ms()]) == 0


@on_broker(REAUTH, clock=ManualClock)
async def test_an_expired_session_cannot_use_the_produce_fast_path(broker):
    assert (await plain_login(broker.peer)).session_lifetime_ms == 60_000
    await broker.create("t")
    await broker.append("t", b"x", timestamps=[broker.wall_ms()])
    broker.running.advance(61)
    broker.peer.send(produce_request({"t": {0: batch(b"x", timestamps=[broker.wall_ms()])}}), 9)
    assert await broker.peer.is_ended()


@on_broker(REAUTH)
async def test_reauthentication_cannot_change_the_principal(broker):
    await plain_login(broker.peer)
    assert "Cannot change principals" in (await plain_login(broker.peer, "bob")).error_message
    assert await broker.peer.is_ended()


@on_broker(REAUTH, clock=ManualClock)
async def test_the_client_reauthenticates_between_pipelined_requests(broker, monkeypatch):
    loop = asyncio.get_running_loop()
    real_time, skipped = loop.time, 0
    monkeypatch.setattr(loop, "time", lambda: real_time() + skipped)
    async with connected(broker, login("SCRAM-SHA-256") | {"request.timeout.ms": 600_000}) as connection:
        for _ in range(3):
            requests = [connection.send(ApiKey.METADATA, METADATA, 9)]
            skipped += 55
            broker.running.advance(55)
            requests += [connection.send(ApiKey.METADATA, METADATA, 9) for _ in range(3)]
            assert all(response.brokers for response in await asyncio.gather(*requests))
        skipped += 55
        postponed = connection.send(ApiKey.METADATA, METADATA, 9)
        connection.abandon()
        with pytest.raises(ConnectionLost):
            await postponed


@on_broker(SASL)
async def test_clients_do_not_retry_a_wrong_password(broker):
    cluster = ClientProperties(login(password="wrong")).cluster_settings()
    with pytest.raises(SaslAuthenticationFailed):
        async with Admin(broker.address, cluster=cluster) as admin:
            await admin.list_topics()
    with pytest.raises(SaslAuthenticationFailed):
        async with Producer(broker.address, cluster=cluster) as producer:
            await producer.send("t", b"x")
    assert failures(broker) == 2


@asynchronous
async def test_the_client_explains_a_protocol_mismatch():
    async with running_broker(SASL | {"sasl.enabled.mechanisms": "SCRAM-SHA-512"}) as running:
        with pytest.raises(UnsupportedSaslMechanism, match="to SCRAM-SHA-512"):
            await principal(running, login())
        with pytest.raises(ConnectionLost, match="require SASL"):
            async with Admin(running.address, cluster=ClusterSettings(api_timeout_ms=0)):
                pass
    async with running_broker() as running:
        with pytest.raises(IllegalSaslState, match="does not expect SASL"):
            await principal(running, login())


@asynchronous
async def test_initial_users_do_not_replace_stored_ones(tmp_path):
    for change in ({}, {"ottla.scram.initial.users": "SCRAM-SHA-256=[name=alice,password=other]"}):
        async with running_broker(SASL | {"log.dirs": str(tmp_path)} | change) as running:
            assert await principal(running, login("SCRAM-SHA-256")) == "alice"


@asynchronous
async def test_a_delegation_token_survives_restarts_until_it_expires(tmp_path):
    clock, stored = ManualClock(START_WALL_MS), SASL | {"log.dirs": str(tmp_path)}
    settings = stored | {"delegation.token.secret.key": "k", "delegation.token.expiry.time.ms": "60000"}
    async with (
        running_broker(settings, clock=clock) as running,
        connected(running, login("PLAIN", "bob")) as connection,
    ):
        token = await create_token(connection)
        running.broker.metadata.snapshot()
    by_token = login("SCRAM-SHA-512", token.token_id, b64encode(token.hmac).decode(), tokenauth="true")
    async with running_broker(stored, clock=clock) as running:
        with pytest.raises(SaslAuthenticationFailed):
            await principal(running, by_token)
    async with running_broker(settings, clock=clock) as running:
        assert await principal(running, by_token) == "bob"
        running.advance(61)
        with pytest.raises(SaslAuthenticationFailed):
            await principal(running, by_token)
        assert running.broker.metadata.view.delegation_tokens
        running.advance(3600)
        assert not running.broker.metadata.view.delegation_tokens


@on_broker(SASL | {"delegation.token.secret.key": PASSWORD})
async def test_secrets_appear_in_no_log_description_or_repr(broker, caplog):
    caplog.set_level(logging.DEBUG, "ottla")
    async with connected(broker, login()) as connection:
        token = await create_token(connection)
    with pytest.raises(SaslAuthenticationFailed):
        await principal(broker, login(username=PASSWORD))
    await plain_login(broker.peer)
    shown = [token, ClientProperties(login()).cluster_settings(), SaslAuthenticateRequest(auth_bytes=PASSWORD.encode())]
    for keys in (None, list(SASL)):
        resource = DescribeConfigsResource(resource_type=4, resource_name="1", configuration_keys=keys)
        shown.append(await broker.request(DescribeConfigsRequest(resources=[resource], include_synonyms=True), 4))
    text = caplog.text + repr(shown) + repr(broker.running.broker.metadata.settings.layers)
    assert "sasl.jaas.config" in text and "authentication failed" in text
    assert PASSWORD not in text and repr(token.hmac) not in text


@on_broker(SASL | {"delegation.token.secret.key": "k"}, clock=ManualClock)
async def test_the_admin_client_manages_tokens(broker):
    async with Admin(broker.address, cluster=ClientProperties(login()).cluster_settings()) as admin:
        token = await admin.tokens.create(owner="bob", renewers=["carol"], max_lifetime_ms=5000)
        assert await admin.tokens.describe() == [token]
        assert await admin.tokens.renew(token.hmac, 1000) == broker.wall_ms() + 1000
        assert await admin.tokens.renew(token.hmac) == token.max_timestamp_ms == broker.wall_ms() + 5000
        await admin.tokens.expire(token.hmac)
        assert await admin.tokens.describe() == []


@on_broker(SASL)
async def test_deleting_a_user_closes_only_the_connections_that_used_its_stored_password(broker):
    by_plain = await broker.connect()
    await plain_login(by_plain)
    await scram_login(broker.peer)
    delete_user(broker.running.server.broker, "alice")
    assert await broker.peer.is_ended()
    assert (await by_plain.request(METADATA, 9)).brokers


@on_broker(SASL)
async def test_a_user_who_deletes_its_own_password_gets_the_response_first(broker):
    await scram_login(broker.peer)
    request = AlterUserScramCredentialsRequest(deletions=[ScramCredentialDeletion(name="alice", mechanism=1)])
    assert [row.error_code for row in (await broker.peer.request(request, 0)).results] == [0]
    assert await broker.peer.is_ended()


@pytest.mark.parametrize("mechanism", scram.HASHES)
@asynchronous
async def test_a_user_who_deletes_itself_keeps_no_password(mechanism):
    async with running_broker(SASL) as running:
        async with Admin(running.address, cluster=ClientProperties(login(mechanism)).cluster_settings()) as admin:
            await admin.users.delete("alice")
        assert not running.broker.image.scram_users.of("alice")


@on_broker(SASL | {"delegation.token.secret.key": "k"})
async def test_a_delegation_token_and_its_connections_end_with_the_last_password_of_its_owner(broker):
    served = broker.running.server.broker
    async with Admin(broker.address, cluster=ClientProperties(login()).cluster_settings()) as admin:
        token, of_bob = await admin.tokens.create(), await admin.tokens.create(owner="bob")
    await scram_login(broker.peer, token.token_id, token.hmac, is_token=True)
    run_to_completion(served.administration.alter_scram_users([CredentialDeletion("alice", 1)]))
    assert (await broker.peer.request(METADATA, 9)).brokers
    assert len(served.image.delegation_tokens) == 2
    delete_user(served, "alice")
    assert list(served.image.delegation_tokens) == [of_bob.token_id]
    assert await broker.peer.is_ended()


@pytest.mark.parametrize("is_token", [False, True])
@on_broker(SASL | {"delegation.token.secret.key": "k"})
async def test_a_login_fails_if_its_user_is_deleted_halfway(broker, is_token):
    name, password = "alice", PASSWORD
    if is_token:
        async with Admin(broker.address, cluster=ClientProperties(login()).cluster_settings()) as admin:
            token = await admin.tokens.create()
        name, password = token.token_id, token.hmac
    client = scram.ScramClient("SCRAM-SHA-256", name, password, is_delegation_token=is_token)
    await broker.peer.request(SaslHandshakeRequest(mechanism="SCRAM-SHA-256"), 1)
    challenge = await broker.peer.request(SaslAuthenticateRequest(auth_bytes=client.first_message()), 2)
    delete_user(broker.running.server.broker, "alice")
    proof = SaslAuthenticateRequest(auth_bytes=client.final_message(bytes(challenge.auth_bytes)))
    assert (await broker.peer.request(proof, 2)).error_code == SaslAuthenticationFailed.code
