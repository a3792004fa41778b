"""What each mechanism's server refuses, without a broker."""

import re

import jwt
import pytest

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.security.sasl import scram
from ottla.common.security.sasl.exchange import Identity, Reply
from ottla.common.security.sasl.jwt_validation import UnsignedTokenValidator
from ottla.common.security.sasl.oauthbearer import InvalidToken, OAuthBearerServer, client_message
from ottla.common.security.sasl.server import checks_signatures
from ottla.errors import SaslAuthenticationFailed
from ottla.testing.clock import ManualClock

MECHANISM, ANN, OWNER = "SCRAM-SHA-256", Identity("User:ann"), Identity("User:owner", 1, is_delegation_token=True)


class Store:
    """The user ann and the token t, both with the password `secret`."""

    def user(self, mechanism, name):
        salted = scram.salt_password(mechanism, "secret", b"salt", scram.MIN_ITERATIONS)
        return scram.derive_credential(mechanism, salted, b"salt", scram.MIN_ITERATIONS) if name == "ann" else None

    def token(self, token_id):
        return (OWNER, "secret") if token_id == "t" else None


def evaluate(server, message):
    reply = server.evaluate(message)
    return reply if isinstance(reply, Reply) else reply()


def begin(name="ann", password="secret", **options):
    """Return a client, and a server with its challenge."""
    client, server = scram.ScramClient(MECHANISM, name, password, **options), scram.ScramServer(MECHANISM, Store())
    challenge = evaluate(server, client.first_message())
    assert challenge.identity is None
    return client, server, challenge.message


def scram_identity(*arguments, **options):
    try:
        client, server, challenge = begin(*arguments, **options)
        return evaluate(server, client.final_message(challenge)).identity
    except SaslAuthenticationFailed:
        return None


def test_scram_needs_the_password_and_keeps_users_and_tokens_apart():
    assert [scram_identity(name) for name in ("ann", "t")] == [ANN, None]
    assert [scram_identity(name, is_delegation_token=True) for name in ("ann", "t")] == [None, OWNER]
    assert scram_identity("ann", "wrong") is scram_identity("t", "wrong", is_delegation_token=True) is None


def test_a_scram_proof_is_valid_only_for_its_own_exchange():
    (client, _, challenge), second = begin(), scram.ScramServer(MECHANISM, Store())
    evaluate(second, client.first_message())
    with pytest.raises(SaslAuthenticationFailed):
        evaluate(second, client.final_message(challenge))


def test_a_scram_proof_must_repeat_the_servers_nonce(monkeypatch):
    """The client's proof is right for what it sends, so only the comparison of the nonces refuses it."""
    (client, server, challenge), parse = begin(), scram._parse

    def with_other_nonce(pattern, message):
        match = parse(pattern, message)
        return match.groupdict() | {0: match[0], "nonce": match["nonce"] + "x"}

    with monkeypatch.context() as patch:
        patch.setattr(scram, "_parse", with_other_nonce)
        final = client.final_message(challenge)
    with pytest.raises(SaslAuthenticationFailed, match="invalid credentials"):
        evaluate(server, final)


def unsigned(**claims):
    return jwt.encode({"sub": "ann", "exp": 2**32, **claims}, None, "none")


def bearer_server():
    return OAuthBearerServer(UnsignedTokenValidator({}, ManualClock()))


@pytest.mark.parametrize(
    ("new_server", "message"),
    [(lambda: scram.ScramServer(MECHANISM, Store()), b"n,,n=ann,r=x"), (bearer_server, client_message(unsigned(), {}))],
    ids=["SCRAM", "OAUTHBEARER"],
)
def test_a_user_cannot_act_as_another(new_server, message):
    evaluate(new_server(), re.sub(b"^n,", b"n,a=ann", message))
    with pytest.raises(SaslAuthenticationFailed, match="authorization id"):
        evaluate(new_server(), re.sub(b"^n,", b"n,a=root", message))


def test_a_rejected_bearer_token_gets_no_second_attempt():
    server = bearer_server()
    assert evaluate(server, client_message(unsigned(exp=1), {})).identity is None
    with pytest.raises(SaslAuthenticationFailed):
        evaluate(server, client_message(unsigned(), {}))


def test_an_unsigned_token_needs_every_required_scope():
    validate = UnsignedTokenValidator({"unsecuredValidatorRequiredScope": "a b"}, ManualClock())
    assert validate(unsigned(scope=["b", "a", "c"])).principal == ANN.principal
    for scope in (["a"], "ab", None):
        with pytest.raises(InvalidToken, match="scope"):
            validate(unsigned(scope=scope))


@pytest.mark.parametrize("name", ["jwks.endpoint.url", "expected.issuer", "expected.audience"])
def test_any_validation_setting_rules_out_unsigned_tokens(name):
    assert not checks_signatures(BrokerConfig.from_properties({}))
    assert checks_signatures(BrokerConfig.from_properties({f"sasl.oauthbearer.{name}": "file:///keys"}))
