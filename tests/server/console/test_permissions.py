"""The permissions of each page. Each is tried with them, without any one of them, and without a login."""

import html
import logging
import re
from collections import defaultdict
from typing import NamedTuple

import pytest

from ottla.acls import Resource
from ottla.client import Producer, ProducerSettings
from ottla.model import TopicPartition
from ottla.server.console.app import ACTIONS
from ottla.toolkit.manage.offset_reset import plan_reset
from ottla.toolkit.manage.positions import START
from tests.common.security.support import asynchronous
from tests.support.acls import Needs, replace_acls, stored
from tests.support.registry import WEIGHT, avro
from tests.support.secured import ANN, secured

TOPIC, GROUP, TRANSACTION, VALUE, CLIENT = (f"guarded-{one}" for one in ("topic", "group", "id", "value", "client"))
NAMES = {Resource.TOPIC: TOPIC, Resource.GROUP: GROUP, Resource.TRANSACTIONAL_ID: TRANSACTION}
PARAMETERS = {"topic": TOPIC, "partition": 0, "offset": 0, "node": 1, "name": "retention.ms"}
ACL = "principal=User:x&permission=ALLOW&operation=READ&resource=TOPIC&name=x&pattern=LITERAL&host=*"
DESCRIBE_GROUP, SUBJECT = "DESCRIBE group, DESCRIBE topic", f"name={TOPIC}-value"


class Row(NamedTuple):
    """`needs` is in the notation of `Needs`. A row that `reveals` no text is a form that changes the cluster."""

    path: str
    needs: str
    query: str = ""
    reveals: str = ""

    def __str__(self):
        return f"{self.path} {self.needs}"


TABLE = [
    Row("/", "DESCRIBE topic", reveals=TOPIC),
    Row("/topics", "DESCRIBE topic", reveals=TOPIC),
    Row("/topics/{topic}", "READ topic", reveals=VALUE),
    Row("/topics/{topic}/tail", "READ topic", "topic_id=0", VALUE),
    Row("/topics/{topic}/records/{partition}/{offset}", "READ topic", reveals=VALUE),
    Row("/topics/{topic}/export", "READ topic", reveals=VALUE),
    Row("/topics/{topic}/partitions", "DESCRIBE topic", reveals="Leader"),
    Row("/topics/{topic}/consumers", "DESCRIBE topic, DESCRIBE group | DESCRIBE cluster", reveals=GROUP),
    Row("/topics/{topic}/settings", "DESCRIBE topic, DESCRIBE_CONFIGS topic", reveals="retention.ms"),
    Row("/schemas", "DESCRIBE topic", reveals=TOPIC),
    Row("/schemas/subject", "DESCRIBE topic", SUBJECT, "weight"),
    Row("/schemas/differences", "DESCRIBE topic", SUBJECT, "weight"),
    Row("/schemas/id", "DESCRIBE topic", "id=2", "weight"),
    Row("/groups", "DESCRIBE group | DESCRIBE cluster", reveals=GROUP),
    Row("/groups/offsets", DESCRIBE_GROUP, f"id={GROUP}", TOPIC),
    Row("/groups/members", "DESCRIBE group", f"id={GROUP}", "No consumer of this group"),
    Row("/transactions", "DESCRIBE transactional_id", reveals=TRANSACTION),
    Row("/brokers", "DESCRIBE cluster", reveals="ottla-test-"),  # the log directory
    Row("/brokers/{node}", "DESCRIBE_CONFIGS cluster", reveals="num.partitions"),
    Row("/clients", "DESCRIBE cluster", reveals=CLIENT),
    Row("/users", "DESCRIBE cluster", reveals="root"),
    Row("/acls", "DESCRIBE cluster", reveals=ANN),
    Row("/topics-create", "CREATE topic:new | CREATE cluster", "name=new"),
    Row("/topics/{topic}/produce", "WRITE topic", "value=v&encoding=text"),
    Row("/topics/{topic}/records/{partition}/{offset}/resend", "READ topic, WRITE topic:other", "target=other"),
    Row("/topics/{topic}/resend", "READ topic, DESCRIBE topic:other", "target=other", VALUE),
    Row("/resends", "READ topic, WRITE topic:other", "action=send"),
    Row("/topics/{topic}/settings/{name}", "ALTER_CONFIGS topic", "value=999999999"),
    Row("/topics/{topic}/grow", "ALTER topic", "total=2"),
    Row("/topics/{topic}/empty", "DELETE topic", f"confirm={TOPIC}"),
    Row("/topics/{topic}/delete", "DELETE topic | DELETE cluster", f"confirm={TOPIC}"),
    Row("/groups/reset", "READ group, READ topic", f"id={GROUP}&plan={{digest}} 0 {TOPIC}-0:0"),
    Row("/groups/forget", "DELETE group, READ topic", f"id={GROUP}&topic={TOPIC}"),
    Row("/groups/delete", "DELETE group", f"id={GROUP}"),
    Row("/transactions/abort", "WRITE transactional_id", f"id={TRANSACTION}&started={{started}}"),
    Row("/users/set", "ALTER cluster", "name=new&password=a-long-password"),
    Row("/users/delete", "ALTER cluster", "name=root"),
    Row("/acls/create", "ALTER cluster", ACL),
    Row("/acls/delete", "ALTER cluster", f"principal={ANN}&permission=ALLOW&operation=ALTER&resource=CLUSTER"
                                         "&name=kafka-cluster&pattern=LITERAL&host=*"),
]  # fmt: skip
WITHOUT_PERMISSIONS = {"/static", "/login", "/logout", "/{path}"}


async def list_clients():
    names = dict.fromkeys(("client_id", "principal", "host", "software"), CLIENT)
    return [defaultdict(int, names, failures=[], disconnected_ms=None)]


async def prepare(services, row):
    """Give the cluster what the row's page shows or changes, and return its console and the page's query."""
    admin, registry_url, started, digest = services.admin, None, None, None
    for topic in (TOPIC, "other"):
        await admin.create_topic(topic)
    settings = ProducerSettings(transactional_id=TRANSACTION if "transaction" in row.path else None)
    producer = Producer(services.running.address, cluster=admin.cluster.settings, settings=settings)
    await services.stack.enter_async_context(producer)
    if settings.transactional_id:
        await producer.begin_transaction()
    await producer.send_and_wait(TOPIC, VALUE.encode())
    if settings.transactional_id:
        started = (await admin.transactions.describe(TRANSACTION)).start_time_ms
    if "group" in row.needs:
        await admin.groups.commit(GROUP, {TopicPartition(TOPIC, 0): 1})
        digest = (await plan_reset(admin, GROUP, START, [], [])).positions.digest
    if row.path.startswith("/schemas"):
        registry = services.registry()
        registry_url, root = services.serve(registry), services.caller(registry, "root")
        for schema in (avro("A"), avro("A", WEIGHT | {"default": 0})):
            (await root.post(f"/subjects/{TOPIC}-value/versions", json=schema)).raise_for_status()
    return await services.console(registry_url, list_clients=list_clients), row.query.format(
        started=started, digest=digest
    )


async def visit(services, visitor, row, query):
    """Return whether the page has revealed the row's text, or has changed the cluster."""
    services.running.advance(1)  # the overview keeps a sample for 0.9 s
    path, form = row.path.format_map(PARAMETERS), {"csrf": visitor.csrf}
    if row.path == "/resends":
        preview = await visitor.post(f"/topics/{TOPIC}/resend?target=other", data=form)
        query, form = preview.headers.get("Location", "").partition("?")[2], form | {"action": "send"}
    before = stored(services.broker)
    if row.path in ACTIONS:
        form |= dict(pair.split("=") for pair in query.split("&") if pair)
        response = await visitor.post(path, data=form, follow_redirects=bool(row.reveals))
    else:
        response = await visitor.get(f"{path}?{query}")
    assert response.status_code < 500, response.text
    if row.reveals:
        return row.reveals in response.text
    after = stored(services.broker)
    if row.path.endswith(("produce", "resend", "resends")):  # even a refused producer may have been given an id
        return after[1] != before[1]
    return after != before


@asynchronous
async def test_every_route_is_in_the_table():
    async with secured() as services:
        routes = (await services.console())._app._app.routes
    paths = {re.sub(r":path", "", route.path) for route in routes}
    assert paths == {row.path for row in TABLE} | WITHOUT_PERMISSIONS
    assert {row.path for row in TABLE if not row.reveals} <= ACTIONS.keys(), "a read-only console would allow it"


@pytest.mark.parametrize("row", TABLE, ids=str)
@asynchronous
async def test_a_page_needs_exactly_its_permissions(row):
    async with secured() as services:
        console, query = await prepare(services, row)
        ann, needs = await services.visitor(console, "ann"), Needs(row.needs, ANN, NAMES)

        async def check_refusals():
            for acls in needs.insufficient():
                replace_acls(services.broker, acls)
                assert not await visit(services, ann, row, query), acls[0]

        await check_refusals()
        for acls in needs.sufficient()[: None if row.reveals else 1]:  # a change can be made only once
            replace_acls(services.broker, acls)
            assert await visit(services, ann, row, query), acls
        await check_refusals()  # the session keeps nothing that it has seen


@asynchronous
async def test_no_link_leads_a_reader_to_a_refusal():
    async with secured() as services:
        origins = (TOPIC, "described", "hidden")
        async with Producer(services.running.address, cluster=services.admin.cluster.settings) as producer:
            for topic in origins:
                await services.admin.create_topic(topic)
                await producer.send_and_wait(TOPIC, b"v", headers=[("ottla.dead.origin", f"{topic}-0@0".encode())])
        await services.admin.groups.commit(GROUP, {TopicPartition(topic, 0): 0 for topic in origins})
        needs = Needs("READ topic, DESCRIBE topic:described, DESCRIBE group", ANN, NAMES)
        replace_acls(services.broker, needs.sufficient()[0])
        ann = await services.visitor(await services.console(), "ann")
        links, seen = ["/"], set()
        while links:
            page = await ann.get(links.pop())
            assert page.status_code != 403, page.url
            for href in re.findall(r'<a [^>]*href="([^"#]+)"', page.text):
                link = page.url.join(html.unescape(href))
                if link.path not in seen:
                    seen.add(link.path)
                    links.append(link)
        assert {f"/topics/{TOPIC}/records/0/2", "/topics/described/partitions", "/groups/members"} <= seen


@asynchronous
async def test_looking_up_the_permissions_on_the_cluster_logs_no_denial(caplog):
    async with secured() as services:
        console = await services.console()
        with caplog.at_level(logging.INFO, "ottla.server.broker.security.authorizer"):
            ann = await services.visitor(console, "ann")
            assert "ACLs" not in (await ann.get("/topics")).text
        assert "access denied" not in caplog.messages


@asynchronous
async def test_every_page_needs_a_login():
    async with secured() as services:
        console = await services.console()
        await services.visitor(console, "root")
        for cookie in ("", "invented"):
            stranger = services.client(console)
            stranger.cookies["ottla_session_None"] = cookie
            for row in TABLE:
                for method in ("GET", "POST") if row.path in ACTIONS else ("GET",):
                    response = await stranger.request(method, row.path.format_map(PARAMETERS))
                    assert "/login" in response.headers["Location"], row


@asynchronous
async def test_every_change_needs_the_sessions_own_token_and_origin():
    async with secured() as services:
        console = await services.console()
        root, ann = await services.visitor(console, "root"), await services.visitor(console, "ann")
        for path in (*ACTIONS, "/logout"):
            for token, headers in (("", {}), (ann.csrf, {}), (root.csrf, {"Origin": "http://localhost:1"})):
                response = await root.post(path.format_map(PARAMETERS), data={"csrf": token}, headers=headers)
                assert response.status_code == 403, path
        assert (await root.get("/users", headers={"Host": "other.example"})).status_code == 403
        before = stored(services.broker)
        await root.get("/topics-create", params={"name": "new", "csrf": root.csrf})
        assert stored(services.broker) == before


@asynchronous
async def test_a_read_only_console_refuses_every_change_even_by_a_super_user():
    async with secured() as services:
        root = await services.visitor(await services.console(is_read_only=True), "root")
        for path in ACTIONS:
            response = await root.post(path.format_map(PARAMETERS), data={"csrf": root.csrf})
            assert "This console is read-only" in response.text, path


@asynchronous
async def test_a_login_leads_to_no_other_site():
    async with secured() as services:
        ann = await services.visitor(await services.console(), "ann")
        own = ["/topics", "/topics/a..b", "/groups/offsets?id=//../x"]
        hosts = ["//other.example", "/\\other.example", "/\t/other.example", "http://other.example", "other.example"]
        parents = ["/../other", "/topics/../../other", "/%2e%2E/other", "/a/..\\..\\other", "/..", "/..#", "/..?a"]
        for target in own + hosts + parents:
            response = await ann.get("/login", params={"next": target})
            assert response.headers["Location"] == (f".{target}" if target in own else "./")
