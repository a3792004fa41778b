"""Logins and ACLs."""

import asyncio
import re
from contextlib import aclosing

import jwt
import pytest

from ottla.acls import Acl, AclFilter, Operation, Resource
from ottla.client.admin.users import ScramMechanism
from ottla.client.errors import ClientClosed
from ottla.client.registry import RegistryClient
from ottla.client.registry.serializers import subject_of
from ottla.client.sync import Admin
from ottla.server.registry.access import IDLE_SECONDS, VERIFY_SECONDS, Logins, topic_of
from ottla.server.registry.errors import ApiError
from ottla.server.web.logins import LoginListener
from ottla.testing import EmbeddedBroker
from ottla.testing.clock import ManualClock
from tests.support.acls import AUTHORIZER
from tests.support.registry import CITY, CITY_WITH_DEFAULT, WEIGHT, Api, avro, basic, serve_with_registry

UNSIGNED_TOKENS = (
    "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required "
    'unsecuredLoginStringClaim_sub="broker";'
)
ORDER, SECRET = avro("Order", WEIGHT), avro("Secret", CITY)


@pytest.fixture(scope="module")
def secured():
    with EmbeddedBroker(secure=True) as broker:
        root = Api(
            broker.registry_url, Authorization=basic(*broker.registry_config()["basic.auth.user.info"].split(":"))
        )
        assert [root.register("orders-value", ORDER), root.register("secret-value", SECRET)] == [1, 2]
        with Admin(**broker.client_config("ottla")) as broker.admin:
            broker.admin.users.set_scram_password("ann", "pass:wörd", ScramMechanism.SHA_256)
            yield broker


@pytest.fixture
def ann(secured):
    """A user without permissions, and a function that gives her some."""
    secured.admin.acls.delete([AclFilter()])
    api = Api(secured.registry_url, Authorization=basic("ann", "pass:wörd"))
    api.grant = lambda name, topic: secured.admin.acls.create([Acl("User:ann", Operation[name], Resource.TOPIC, topic)])
    return api


@pytest.mark.parametrize(
    ("subject", "topic"),
    [
        ("a-key", "a"),
        (":.x:a-value-value", "a-value"),
        ("a", "_schemas"),
        ("a b-value", "_schemas"),
        ("..-key", "_schemas"),
        ("", "_schemas"),
    ],
)
def test_a_subject_follows_its_topic(subject, topic):
    assert topic_of(subject) == topic


@pytest.mark.slow
@pytest.mark.parametrize(
    "header", ["", "Basic !", "Basic /w==", basic("ann", ""), basic("ann", "wrong"), "Bearer a.b."]
)
def test_requests_need_valid_credentials(secured, header):
    assert Api(secured.registry_url, Authorization=header).error("GET", "/schemas/ids/1") == 40101


def test_a_reader_sees_only_the_subjects_of_her_topics(ann):
    assert ann.get("/subjects") == ann.get("/schemas") == []
    ann.grant("READ", "orders")
    assert ann.get("/subjects") == ["orders-value"]
    assert [one["id"] for one in ann.get("/schemas")] == [1]
    assert "Order" in ann.get("/schemas/ids/1")["schema"]
    assert ann.get("/config") == {"compatibilityLevel": "BACKWARD"}
    paths = [
        "/schemas/ids/2",
        "/schemas/ids/2/schema",
        "/schemas/ids/2/versions",
        "/schemas/ids/2?subject=orders-value",
    ]
    paths += [f"/{kind}/{name}" for kind in ("config", "mode") for name in ("secret-value", "missing-value")]
    paths += [f"/subjects/secret-value/versions{rest}" for rest in ("", "/1", "/1/schema", "/1/referencedby")]
    assert {ann.error("GET", path) for path in paths} == {40301}
    for path in ("/subjects/secret-value", "/compatibility/subjects/secret-value/versions"):
        assert ann.error("POST", path, SECRET) == 40301


def test_each_change_needs_its_permission(ann):
    ann.grant("READ", "new")
    changes = [
        ("WRITE", "POST", "/subjects/new-key/versions", ORDER),
        ("ALTER_CONFIGS", "PUT", "/config/new-key", {"compatibility": "NONE"}),
        ("DELETE", "DELETE", "/subjects/new-key/versions/1", None),
    ]
    assert ann.error("PUT", "/mode/new-key", {"mode": "READONLY"}) == ann.error("DELETE", "/subjects/new-key") == 40301
    for operation, *request in changes:
        assert ann.error(*request, saying=f"{operation} permission on the topic 'new'") == 40301
        ann.grant(operation, "new")
        ann.ok(*request)
    assert ann.get("/schemas/ids/1/subjects?deleted=true") == ["new-key"]
    ann.set_mode("new-key", "IMPORT")
    for request in (
        ("PUT", "/config", {"compatibility": "NONE"}),
        ("POST", "/subjects/shared/versions", ORDER),
        ("POST", "/subjects/new-key/versions", ORDER | {"id": 99}),
    ):
        assert ann.error(*request, saying="'_schemas'") == 40301
    references = [{"name": "Secret", "subject": "secret-value", "version": 1}]
    body = {"schema": '["null","Secret"]', "references": references}
    assert ann.error("POST", "/subjects/new-value/versions", body, saying="'secret'") == 40301


def test_deletions_are_logged_with_their_caller(tmp_path):
    with serve_with_registry(tmp_path) as server:
        for schema in (ORDER, avro("Order", WEIGHT, CITY_WITH_DEFAULT)):
            server.api.register("s", schema)
        assert server.api.error("DELETE", "/subjects/s?permanent=true")
        server.api.ok("DELETE", "/subjects/s/versions/1")
        server.api.purge("s")
        server.wait_for_output("permanently deleted")
        assert re.findall(r"INFO \S+ (.*deleted) by an anonymous user from 127.0.0.1", server.printed) == [
            "version 1 of subject 's' soft-deleted",
            "subject 's' with 1 versions soft-deleted",
            "subject 's' with 2 versions permanently deleted",
        ]


def test_request_faults_and_the_request_log_skip_the_registry(secured, ann):
    secured.clear_requests()
    with secured.faults.disconnect("*"):
        assert ann.get("/subjects") == []
    assert secured.requests() == []


def test_a_login_ends_with_its_user_and_when_idle(secured):
    async def check():
        clock, config = ManualClock(), secured.client_config("ottla")
        listener = LoginListener(config["bootstrap"], config["cluster"], ["SCRAM-SHA-256"])
        async with aclosing(Logins([listener], clock)) as logins:
            first = await logins.identify(basic("bob", "secret"))
            assert first.name == "user 'bob'"
            clock.advance(IDLE_SECONDS + 1)
            await logins.close_unused()
            with pytest.raises(ClientClosed):
                await first.allowed(Operation.DESCRIBE, ["s"])
            await logins.identify(basic("bob", "secret"))
            await asyncio.to_thread(secured.admin.users.delete, "bob")
            clock.advance(VERIFY_SECONDS + 1)
            with pytest.raises(ApiError, match="rejected the credentials"):
                await logins.identify(basic("bob", "secret"))

    secured.admin.users.set_password("bob", "secret")
    asyncio.run(check())


def test_a_bearer_token_logs_in():
    def token(user):
        return jwt.encode({"sub": user, "exp": 2**32}, None, "none")

    settings = {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "OAUTHBEARER",
        "listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config": UNSIGNED_TOKENS,
    }
    with EmbeddedBroker(settings | AUTHORIZER | {"super.users": "User:root"}) as broker:
        root, other = (Api(broker.registry_url, Authorization=f"Bearer {token(name)}") for name in ("root", "other"))
        assert root.register("s", ORDER) == 1
        assert other.error("GET", "/schemas/ids/1") == 40301


def test_without_sasl_the_acls_of_the_anonymous_user_apply():
    with EmbeddedBroker(AUTHORIZER) as broker:
        assert Api(broker.registry_url).error("POST", "/subjects/s-value/versions", ORDER) == 40301


def test_a_reader_of_one_topic_finds_a_records_subject_although_she_may_not_see_those_of_other_strategies(secured, ann):
    ann.grant("READ", "secret")
    registry = RegistryClient(secured.registry_url.replace("//", "//ann:pass%3Aw%C3%B6rd@"))
    schema = asyncio.run(registry.schema(2))
    assert asyncio.run(subject_of(registry, schema, "secret", is_key=True)) == "secret-key"
