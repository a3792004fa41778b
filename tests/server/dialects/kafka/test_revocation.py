"""A client that never pauses loses access when docs/security/ says: an ACL at once, and a login with its session."""

import asyncio
from base64 import b64encode

import jwt
import pytest

from ottla.acls import ANONYMOUS, Acl, Operation, Permission, Resource
from ottla.common.protocol.messages.fetch import FetchResponse
from ottla.common.protocol.messages.metadata import MetadataRequest
from ottla.common.protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from ottla.common.protocol.messages.sasl_handshake import SaslHandshakeRequest
from ottla.common.protocol.messages.share_fetch import ShareFetchRequest, ShareFetchResponse
from ottla.common.security.sasl.oauthbearer import client_message
from ottla.errors import SaslAuthenticationFailed, TopicAuthorizationFailed
from ottla.server.broker.metadata.alter_scram_users import CredentialUpsertion
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.broker.metadata.scram_users import ScramMechanism
from ottla.server.broker.runtime.time_slices import run_to_completion
from ottla.testing.clock import START_WALL_MS, ManualClock
from tests.common.security.support import SASL, UNSIGNED_JAAS, plain_login, scram_login
from tests.support import share
from tests.support.acls import AUTHORIZER, Needs, replace_acls
from tests.support.batches import batch
from tests.support.share import call
from tests.support.wire import fetch_request, on_broker, produce_request

SESSION_SECONDS = 20
LOGINS = SASL | {
    "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,OAUTHBEARER",
    "listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config": UNSIGNED_JAAS,
    "delegation.token.secret.key": "key",
}
BOUNDED = LOGINS | {"connections.max.reauth.ms": str(SESSION_SECONDS * 1000)}
REFUSED, DENIED = SaslAuthenticationFailed.code, TopicAuthorizationFailed.code


def on_manual_clock(settings):
    return on_broker(settings, clock=lambda: ManualClock(START_WALL_MS))


def topics(wire_broker, *names):
    wire_broker.running.broker.metadata.create_topics([TopicSpec(name) for name in names])
    return wire_broker.running.broker


async def write(broker, peer, *names):
    records = {name: {0: batch(b"v", timestamps=[broker.wall_ms()])} for name in names}
    response = await peer.request(produce_request(records), 12)
    return {topic.name: topic.partition_responses[0].error_code for topic in response.responses}


async def seconds_served(broker, peer, limit=3 * SESSION_SECONDS):
    """Produce every second, and return for how many the broker has accepted it before closing the connection."""
    partition = topics(broker, "t").partition("t", 0)
    start = partition.offsets().log_end_offset
    for second in range(limit):
        try:
            assert await write(broker, peer, "t") == {"t": 0}
        except asyncio.IncompleteReadError, ConnectionError:
            assert partition.offsets().log_end_offset == start + second
            return second
        broker.running.advance(1)
    return limit


async def bearer_login(broker, peer, seconds):
    token = jwt.encode({"sub": "alice", "exp": broker.wall_ms() // 1000 + seconds}, None, "none")
    await peer.request(SaslHandshakeRequest(mechanism="OAUTHBEARER"), 1)
    return await peer.request(SaslAuthenticateRequest(auth_bytes=client_message(token, {})), 2)


async def new_token(broker, **fields):
    """Return a token of bob's, and a function that logs a connection in with it."""
    await plain_login(broker.peer, "bob")
    token = await call(broker, "CREATE_DELEGATION_TOKEN", **fields)
    return token, lambda peer: scram_login(peer, token.token_id, b64encode(token.hmac).decode(), is_token=True)


@on_manual_clock(BOUNDED)
async def test_an_old_password_keeps_only_the_rest_of_an_open_session(broker):
    renewing = await broker.connect()
    for peer in (broker.peer, renewing):
        assert (await scram_login(peer)).error_code == 0
    assert await seconds_served(broker, broker.peer, 5) == 5
    changed = CredentialUpsertion("alice", ScramMechanism.SCRAM_SHA_256, 4096, b"salt", bytes(32))
    run_to_completion(broker.running.broker.administration.alter_scram_users([changed]))
    for peer in (renewing, await broker.connect()):
        assert (await scram_login(peer)).error_code == REFUSED
        assert await peer.is_ended()
    assert await seconds_served(broker, broker.peer) == SESSION_SECONDS - 5


@on_manual_clock(BOUNDED)
async def test_each_reauthentication_grants_one_session(broker):
    for _ in range(3):
        assert (await scram_login(broker.peer)).session_lifetime_ms == SESSION_SECONDS * 1000
        assert await seconds_served(broker, broker.peer, 15) == 15
    assert await seconds_served(broker, broker.peer) == SESSION_SECONDS - 15


@on_manual_clock(BOUNDED)
async def test_an_unfinished_reauthentication_ends_the_session(broker):
    await scram_login(broker.peer)
    await broker.request(SaslHandshakeRequest(mechanism="SCRAM-SHA-256"), 1)
    assert (await broker.request(MetadataRequest(topics=[]), 12)).brokers == []
    assert await broker.peer.is_ended()


@on_manual_clock(BOUNDED)
async def test_reauthentication_keeps_the_mechanism_and_the_principal(broker):
    other = await broker.connect()
    await scram_login(broker.peer)
    await plain_login(other)
    assert (await plain_login(broker.peer)).error_code == (await plain_login(other, "bob")).error_code == REFUSED


@pytest.mark.parametrize("seconds", [SESSION_SECONDS - 10, SESSION_SECONDS + 10])
@on_manual_clock(BOUNDED)
async def test_a_session_ends_with_its_bearer_token_or_its_limit(broker, seconds):
    await bearer_login(broker, broker.peer, seconds)
    assert await seconds_served(broker, broker.peer) == min(seconds, SESSION_SECONDS)


@on_manual_clock(LOGINS)
async def test_a_session_without_a_limit_ends_with_its_delegation_token(broker):
    (_, log_in), holder = await new_token(broker, max_lifetime_ms=10_000), await broker.connect()
    await log_in(holder)
    assert await seconds_served(broker, holder) == 10


@on_manual_clock(BOUNDED)
async def test_a_revoked_delegation_token_keeps_only_the_rest_of_an_open_session(broker):
    (token, log_in), holder, renewing = await new_token(broker), await broker.connect(), await broker.connect()
    for peer in (holder, renewing):
        assert (await log_in(peer)).error_code == 0
    assert await seconds_served(broker, holder, 5) == 5
    assert (await call(broker, "EXPIRE_DELEGATION_TOKEN", hmac=token.hmac, expiry_time_period_ms=-1)).error_code == 0
    for peer in (renewing, await broker.connect()):
        assert (await log_in(peer)).error_code == REFUSED
    assert await seconds_served(broker, holder) == SESSION_SECONDS - 5


@on_manual_clock(LOGINS | AUTHORIZER)
async def test_a_denial_applies_at_once_to_a_login_and_to_its_delegation_token(broker):
    (_, log_in), holder = await new_token(broker), await broker.connect()
    await log_in(holder)
    state, grant = topics(broker, "t"), Acl("User:bob", Operation.WRITE, Resource.TOPIC, "t")
    for acls, code in (([grant], 0), ([grant, grant._replace(permission=Permission.DENY)], DENIED)):
        replace_acls(state, acls)
        for peer in (broker.peer, holder) * 3:
            assert await write(broker, peer, "t") == {"t": code}


@pytest.mark.parametrize("requests", [[["a"]], [["a"], ["b"]], [["a", "b"], ["b", "a"]]], ids=str)
@on_manual_clock(AUTHORIZER)
async def test_a_busy_producer_writes_only_where_it_still_may(broker, requests):
    """A connection remembers its last permitted topic, and the fast path its last request."""
    state, written = topics(broker, "a", "b"), {"a": 0, "b": 0}
    for allowed in ("ab", "b", "ab", "a", "", "a"):
        replace_acls(state, [Acl(ANONYMOUS, Operation.WRITE, Resource.TOPIC, name) for name in allowed])
        for names in requests * 3:
            assert await write(broker, broker.peer, *names) == {one: 0 if one in allowed else DENIED for one in names}
            written |= {name: written[name] + 1 for name in names if name in allowed}
    assert {name: state.partition(name, 0).offsets().log_end_offset for name in written} == written


@on_manual_clock(AUTHORIZER)
async def test_an_idle_fetch_session_and_a_waiting_fetch_lose_a_revoked_topic(broker):
    state, waiting = topics(broker, "t"), await broker.connect()
    writer, reader = (Acl(ANONYMOUS, one, Resource.TOPIC, "t") for one in (Operation.WRITE, Operation.READ))
    replace_acls(state, [writer, reader])
    request = fetch_request({"t": {0: 0}}, session=(0, 0))
    request.session_id, request.topics = (await broker.request(request, 12)).session_id, []

    async def changes():
        request.session_epoch += 1
        return [row.error_code for topic in (await broker.request(request, 12)).responses for row in topic.partitions]

    await waiting.request(MetadataRequest(), 12)
    correlation_id = waiting.send(fetch_request({"t": {0: 0}}, max_wait_ms=60_000), 12)
    assert [await changes() for _ in range(3)] == [[], [], []]
    replace_acls(state, [writer])
    assert await changes() == [DENIED]
    await write(broker, broker.peer, "t")
    (row,) = (await waiting.receive_response(FetchResponse, 12, correlation_id)).responses[0].partitions
    assert (row.error_code, bytes(row.records)) == (DENIED, b"")


@on_manual_clock(LOGINS | AUTHORIZER)
async def test_a_fetch_session_carries_no_permission_to_another_user(broker):
    state, other = topics(broker, "t"), await broker.connect()
    replace_acls(state, [Acl("User:alice", Operation.READ, Resource.TOPIC, "t")])
    await plain_login(broker.peer)
    await plain_login(other, "bob")
    session_id = (await broker.request(fetch_request({"t": {0: 0}}, session=(0, 0)), 12)).session_id
    assert (await broker.request(fetch_request({}, session=(session_id, 1)), 12)).responses == []
    response = await other.request(fetch_request({}, session=(session_id, 2)), 12)
    assert response.responses[0].partitions[0].error_code == DENIED


@on_manual_clock(AUTHORIZER | share.SETTINGS)
async def test_a_waiting_share_fetch_loses_a_revoked_topic(broker):
    needs = Needs("READ topic", ANONYMOUS, {Resource.TOPIC: "q"})
    ((denial, *everything),) = needs.insufficient()
    replace_acls(broker.running.broker, everything)
    worker = await (await share.Queue.create(broker)).worker()
    assert await worker.fetch() == []
    wanted = {"group_id": "q", "member_id": "a", "share_session_epoch": 1, "min_bytes": 1, "max_bytes": 1000}
    waiting = worker.peer.send(ShareFetchRequest(**wanted, max_records=1, max_wait_ms=60_000), 2)
    await broker.request(MetadataRequest(), 12)
    replace_acls(broker.running.broker, [denial, *everything])
    await write(broker, broker.peer, "q")
    (row,) = (await worker.peer.receive_response(ShareFetchResponse, 2, waiting)).responses[0].partitions
    assert (row.error_code, bytes(row.records)) == (DENIED, b"")
