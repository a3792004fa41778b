"""Mutated JAAS text, SASL messages and login conversations are rejected cleanly and never authenticate."""

import asyncio
import json
import logging
import ssl
from contextlib import AsyncExitStack, suppress
from types import SimpleNamespace

import pytest
from hypothesis import strategies as st
from jwt.utils import base64url_encode

from ottla.common.config.values import ConfigError
from ottla.common.protocol.messages.api_versions import ApiVersionsRequest
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla.common.protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from ottla.common.protocol.messages.sasl_handshake import SaslHandshakeRequest
from ottla.common.security.sasl import jaas, oauthbearer, scram
from ottla.common.security.sasl.jwt_validation import UnsignedTokenValidator
from ottla.common.security.sasl.plain import PlainServer
from ottla.common.security.tls.contexts import client_context
from ottla.errors import SaslAuthenticationFailed
from ottla.testing.clock import START_WALL_MS, ManualClock
from ottla.testing.cluster import running_broker
from tests.common.security.support import PASSWORD, SASL, TLS, TLS_CLIENT, TRUST, login, principal
from tests.fuzz.mutation import fuzz, mutated
from tests.support.batches import batch
from tests.support.wire import Peer, frame, produce_request, sized

pytestmark = pytest.mark.slow

MESSAGES = [
    b"alice\0alice\0wrong",
    b"n,a=alice,n=alice,r=nonce,tokenauth=false",
    b"c=biws,r=nonce,x=y,p=" + b"A" * 43 + b"=",
    b"n,a=a=2C,\x01auth=Bearer eyJhbGciOiJub25lIn0.e30.\x01key=value\x01\x01",
    b"\x01",
]


def test_jaas_text_is_parsed_or_refused_without_quoting_it():
    entry = f"a.B required x=y /* c */ p=\"{PASSWORD}\\101\" q='{PASSWORD}'; // d\n"
    file = f"KafkaServer {{ {entry} {entry} }};"
    assert jaas.parse_jaas_config("setting", entry).options["q"] == PASSWORD
    assert jaas.parse_jaas_file("setting", file)

    def check(data):
        for parse in (jaas.parse_jaas_config, jaas.parse_jaas_file):
            try:
                parse("setting", data.decode("latin-1"))
            except ConfigError as error:
                assert PASSWORD not in str(error)

    fuzz(mutated([entry.encode(), file.encode()]), check)


def test_any_jaas_options_survive_formatting():
    def check(options):
        assert jaas.parse_jaas_config("setting", jaas.format_jaas_config("PLAIN", options)).options == options

    fuzz(st.dictionaries(st.text(), st.text(), max_size=3), check)


def test_no_message_authenticates_without_the_secret():
    salted = scram.salt_password("SCRAM-SHA-256", PASSWORD, b"salt", 4096)
    credential = scram.derive_credential("SCRAM-SHA-256", salted, b"salt", 4096)
    store = SimpleNamespace(user=lambda mechanism, name: credential, token=lambda token_id: None)
    validator = UnsignedTokenValidator({}, ManualClock(START_WALL_MS))

    assert PlainServer({"alice": PASSWORD}).evaluate(f"\0alice\0{PASSWORD}".encode()).identity
    client, server = scram.ScramClient("SCRAM-SHA-256", "alice", PASSWORD), scram.ScramServer("SCRAM-SHA-256", store)
    assert server.evaluate(client.final_message(server.evaluate(client.first_message()).message)).identity

    def check(messages):
        started = scram.ScramServer("SCRAM-SHA-256", store)
        nonce = started.evaluate(MESSAGES[1]).message.split(b",")[0]
        fresh = PlainServer({"alice": PASSWORD}), scram.ScramServer("SCRAM-SHA-256", store)
        for server in (started, *fresh, oauthbearer.OAuthBearerServer(validator)):
            with suppress(SaslAuthenticationFailed):
                for message in messages:
                    reply = server.evaluate(message.replace(b"r=nonce", nonce))
                    assert (reply() if callable(reply) else reply).identity is None

    fuzz(st.lists(mutated(MESSAGES), min_size=1, max_size=3), check)


def test_any_claims_give_an_identity_or_an_invalid_token():
    clock = ManualClock(START_WALL_MS)
    validate = UnsignedTokenValidator({"unsecuredValidatorRequiredScope": "a"}, clock)
    values = st.recursive(st.none() | st.booleans() | st.integers() | st.floats() | st.text(), st.lists, max_leaves=3)

    def is_accepted(changes):
        parts = {"alg": "none"} | changes, {"sub": "a", "exp": 2**32, "scope": "a"} | changes
        token = b"".join(base64url_encode(json.dumps(part).encode()) + b"." for part in parts).decode()
        try:
            assert clock.wall_ms() < validate(token).expires_at_ms < 2**63
        except oauthbearer.InvalidToken:
            return False
        return True

    assert is_accepted({})
    names = st.sampled_from(["alg", "kid", "crit", "b64", "sub", "exp", "iat", "nbf", "scope"])
    fuzz(st.dictionaries(names, values, max_size=2), is_accepted)


def sasl_conversations():
    requests = [
        frame(ApiVersionsRequest(), 0),
        frame(MetadataRequest(topics=[MetadataRequestTopic(name="t")]), 9),
        frame(produce_request({"t": {0: batch(b"x")}}), 9),
        *(frame(SaslAuthenticateRequest(auth_bytes=message), 2) for message in MESSAGES),
        *map(sized, MESSAGES),
    ]
    handshakes = [
        frame(SaslHandshakeRequest(mechanism=name), version) for name in jaas.LOGIN_MODULES for version in (0, 1)
    ]
    frames = mutated([one[4:] for one in requests + handshakes]).map(sized) | mutated(requests)
    return st.tuples(st.sampled_from([b"", *handshakes]), frames, frames, st.just(requests[1])).map(b"".join)


def client_hellos():
    outgoing = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        client_context(TRUST).wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="localhost").do_handshake()
    return mutated([outgoing.read()])


@pytest.mark.parametrize(
    ("settings", "inputs", "client"),
    [(SASL, sasl_conversations, login()), (SASL | TLS, client_hellos, TLS_CLIENT)],
    ids=["sasl", "tls"],
)
def test_nothing_is_served_before_authentication(settings, inputs, client, caplog):
    async def converse(data):
        peer = await Peer.connect(running.address)
        peer.write(data)
        with suppress(OSError):
            peer.writer.write_eof()
            assert running.broker.cluster_id.encode() not in await peer.reader.read()
        await peer.close()
        assert running.broker.metadata.view.topic("t") is None
        assert not [record for record in caplog.records if record.levelno >= logging.ERROR]

    stack = AsyncExitStack()
    with asyncio.Runner() as runner:
        running = runner.run(stack.enter_async_context(running_broker(settings)))
        try:
            fuzz(inputs(), lambda data: runner.run(converse(data)))
            assert runner.run(principal(running, client))
        finally:
            runner.run(stack.aclose())
