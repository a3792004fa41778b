"""Who can log in to a broker's console, and which changes it refuses."""

import re
from urllib.parse import urljoin

import pytest

from ottla.common.security.sasl.jaas import format_jaas_config
from tests.common.security.support import PASSWORD, SASL, TLS, UNSIGNED_JAAS
from tests.support.acls import AUTHORIZER
from tests.support.web import FREE, csrf_token, request, serve_with_http

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    settings = {
        "listeners": f"FIRST://{FREE},SASL_PLAINTEXT://{FREE}",
        "listener.security.protocol.map": "FIRST:SASL_PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT",
        "listener.name.first.sasl.enabled.mechanisms": "PLAIN,OAUTHBEARER",
        "listener.name.first.plain.sasl.jaas.config": format_jaas_config("PLAIN", {"user_broker": PASSWORD}),
        "listener.name.first.oauthbearer.sasl.jaas.config": UNSIGNED_JAAS,
        "super.users": "User:alice",
    }
    with serve_with_http(tmp_path_factory.mktemp("data"), settings=SASL | AUTHORIZER | settings) as server:
        yield server


def log_in(server, user, password=PASSWORD, mechanism="SCRAM-SHA-256"):
    form = {"user": user, "password": password, "mechanism": mechanism, "csrf": csrf_token(server, "/login")}
    return request(server, "/login", form).headers.get("Set-Cookie", "").partition(";")[0]


@pytest.fixture(scope="module")
def submit(server):
    cookie = log_in(server, "alice")
    token = csrf_token(server, Cookie=cookie)
    return lambda path, **form: request(server, path, form | {"csrf": token}, Cookie=cookie)


def test_the_users_of_every_listener_can_log_in_but_not_with_unsigned_tokens(server):
    assert log_in(server, "broker", mechanism="PLAIN")
    assert log_in(server, "bob", mechanism="PLAIN")
    assert not log_in(server, "bob", "wrong", "PLAIN")
    assert "OAUTHBEARER" not in request(server, "/login").text


@pytest.mark.parametrize("action", ["set", "delete"])
def test_a_replaced_or_deleted_password_ends_logins_under_both_mechanisms(server, submit, action):
    submit("/users/delete?name=ann")
    submit("/users/set", name="ann", password="old")
    cookies = [log_in(server, "ann", "old", f"SCRAM-SHA-{bits}") for bits in (256, 512)]
    assert [request(server, "/topics", Cookie=cookie).status for cookie in cookies] == [200, 200]
    submit(f"/users/{action}?name=ann", password="new")
    assert [request(server, "/topics", Cookie=cookie).status for cookie in cookies] == [303, 303]


def test_likely_mistakes_are_refused(submit):
    denial = {"permission": "DENY", "operation": "ALL", "resource": "TOPIC", "pattern": "LITERAL", "host": "*"}
    assert "never match" in submit("/acls/create", principal="ann", name="pay*", **denial).text
    assert submit("/acls/create", principal="ann", name="pay", **denial).status == 303
    assert "stray spaces" in submit("/users/set", name="ann ", password="new").text
    for topic, loss in (("__consumer_offsets", "committed offsets"), ("_schemas", "the registry")):
        submit("/topics-create", name=topic, settings="cleanup.policy=compact")
        for action in ("grow", "delete", "settings/cleanup.policy"):
            form = {"total": "9", "confirm": topic, "value": "delete"}
            assert f"can lose {loss}" in submit(f"/topics/{topic}/{action}", **form).text


def test_exports_and_resends_follow_the_visitors_acls(server, submit):
    for topic in ("dead", "live"):
        submit("/topics-create", name=topic, partitions=1)
    submit("/topics/dead/produce", value="secret", encoding="text")
    cookie = log_in(server, "bob", mechanism="PLAIN")
    token = csrf_token(server, Cookie=cookie)

    def as_bob(path, **form):
        """Return the page to which a request leads, once no job is running."""
        page = request(server, path, form | {"csrf": token} if form else None, Cookie=cookie)
        path = urljoin(path, page.headers.get("Location", ""))
        while page.status == 303 or re.search('data-phase="(searching|sending)"', page.text):
            page = request(server, path, Cookie=cookie)
        page.path = path
        return page

    def allow(operation, topic):
        acl = {"principal": "User:bob", "resource": "TOPIC", "name": topic, "operation": operation}
        assert submit("/acls/create", permission="ALLOW", pattern="LITERAL", host="*", **acl).status == 303

    allow("DESCRIBE", "*")
    for page in (as_bob("/topics/dead/export"), as_bob("/topics/dead/records/0/0/resend", target="live")):
        assert (page.status, "secret" in page.text) == (403, False)
    preview = as_bob("/topics/dead/resend", target="live")
    assert ('data-phase="abandoned"' in preview.text, "secret" in preview.text) == (True, False)

    allow("READ", "*")
    assert '"value":"secret"' in as_bob("/topics/dead/export").text
    assert as_bob("/topics/dead/records/0/0/resend", target="live").status == 403
    job = as_bob("/topics/dead/resend", target="live").path
    assert submit(job, action="send").status == 404
    assert 'data-phase="stopped"' in as_bob(job, action="send").text
    assert as_bob("/topics/live/export").text == ""

    allow("WRITE", "live")
    assert "All matches were sent" in as_bob(job, action="send").text
    assert as_bob("/topics/live/export").text.count("secret") == 1


def test_required_certificates_do_not_make_the_console_anonymous(tmp_path):
    settings = {
        "listeners": f"SASL_SSL://{FREE},PLAINTEXT://{FREE}",
        "sasl.enabled.mechanisms": "SCRAM-SHA-256",
        "listener.name.sasl_ssl.ssl.client.auth": "required",
    }
    with serve_with_http(tmp_path, settings=TLS | settings) as server:
        assert request(server, "/users").status == 403
