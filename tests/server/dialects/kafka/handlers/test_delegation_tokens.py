"""Who may use the token APIs, apart from ACLs."""

from base64 import b64encode

from ottla.errors import DelegationTokenOwnerMismatch, DelegationTokenRequestNotAllowed
from tests.common.security.support import SASL, plain_login, scram_login
from tests.support.acls import AUTHORIZER
from tests.support.share import call
from tests.support.wire import on_broker

KEY = {"delegation.token.secret.key": "key"}
APIS = [f"{verb}_DELEGATION_TOKEN" for verb in ("CREATE", "DESCRIBE", "RENEW", "EXPIRE")]


async def codes(peer, **fields):
    return {(await call(peer, api, **fields)).error_code for api in APIS}


@on_broker(KEY)
async def test_an_anonymous_client_cannot_manage_tokens(broker):
    assert await codes(broker) == {DelegationTokenRequestNotAllowed.code}


@on_broker(SASL | KEY)
async def test_a_tokens_holder_cannot_manage_tokens(broker):
    """It could otherwise outlast the token's lifetime."""
    await plain_login(broker.peer)
    token, holder = await call(broker, APIS[0]), await broker.connect()
    await scram_login(holder, token.token_id, b64encode(token.hmac).decode(), is_token=True)
    assert await codes(holder, hmac=token.hmac) == {DelegationTokenRequestNotAllowed.code}


@on_broker(SASL | KEY | AUTHORIZER)
async def test_only_those_with_a_part_in_a_token_see_and_change_it(broker):
    bob = await broker.connect()
    await plain_login(broker.peer)
    await plain_login(bob, "bob")
    own = await call(broker, APIS[0])
    shared = await call(broker, APIS[0], renewers=[{"principal_type": "User", "principal_name": "bob"}])
    for owners in (None, [{"principal_type": "User", "principal_name": "alice"}]):
        assert [one.token_id for one in (await call(bob, APIS[1], owners=owners)).tokens] == [shared.token_id]
    for api in APIS[2:]:
        assert (await call(bob, api, hmac=own.hmac)).error_code == DelegationTokenOwnerMismatch.code
        assert (await call(bob, api, hmac=shared.hmac)).error_code == 0
