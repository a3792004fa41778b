"""Logins, ACLs, the list of clients, share groups and outages."""

import json

import pytest
from playwright.sync_api import expect

from ottla.client import ClientProperties
from ottla.client.registry import RegistryClient, RegistrySettings, Schema
from ottla.client.sync import Admin, Producer, ShareConsumer
from ottla.common.schemas.wire import frame
from ottla.common.security.development import create_setup
from ottla.errors import TopicAuthorizationFailed
from tests.interop.console.actions import HTML, apply_reset, column, follow, row, submit
from tests.support.web import FREE, serve_with_http, standalone_console


def client_settings(server, properties):
    return ClientProperties(properties, {"bootstrap.servers": server.address}).cluster_settings()


def test_logins_acls_and_failed_requests(page, tmp_path):
    setup = create_setup(tmp_path / "keys", port=0, password="secret")
    as_ann = setup.librdkafka | {"sasl.username": "ann", "sasl.password": "hidden-password", "client.id": "<b>stuck"}
    with serve_with_http(tmp_path / "data", settings=setup.server) as server, page.context.browser.new_page() as ann:
        with Admin(server.address, cluster=client_settings(server, setup.client)) as admin:
            admin.create_topic("public")
            admin.create_topic("private")
        page.goto(f"{server.url}/users/set")
        submit(page, "Log in", {"User name": "admin", "Password": "wrong"})
        expect(page.get_by_role("alert")).to_contain_text("Login failed")
        submit(page, "Log in", {"Password": "secret"})
        submit(page, "Create user", {"User name": "ann", "Password": "hidden-password"})
        page.goto(f"{server.url}/acls/create")
        submit(page, "Create ACL", {"Principal": "User:ann", "Resource name": "pub", "Pattern": "PREFIXED"})

        ann.goto(f"{server.url}/topics")
        submit(ann, "Log in", {"User name": "ann", "Password": "hidden-password"})
        expect(ann.locator("td")).to_have_text(["public", "–", "–", "1", "0", "–"])
        statuses = {"/": 200, "/brokers": 200, "/topics/public": 200, "/topics/private": 403, "/clients": 403}
        assert {path: ann.request.get(server.url + path).status for path in statuses} == statuses
        ann.goto(f"{server.url}/topics/public/produce")
        submit(ann, "Produce record")
        expect(ann.get_by_role("alert")).to_contain_text("No access")

        follow(page, "Clients")
        with Producer(server.address, cluster=client_settings(server, as_ann)) as producer:
            with pytest.raises(TopicAuthorizationFailed):
                producer.send("private", b"hidden-payload")
            expect(row(page, "<b>stuck").first).to_contain_text("User:ann")
            expect(row(page, "TOPIC_AUTHORIZATION_FAILED").first).to_contain_text("private")
        assert "hidden-p" not in page.content()

        follow(page, "ACLs")
        follow(page, "Delete")
        submit(page, "Delete ACL")
        assert ann.request.get(f"{server.url}/topics/public").status == 403
        page.goto(f"{server.url}/users/delete?name=ann")
        expect(page.locator("main")).to_contain_text("Ottla closes the user's open connections.")
        submit(page, "Delete user")
        expect(column(page, 1)).to_have_text(["admin"])
        submit(page, "Log out")
        expect(page.locator("h1")).to_have_text("Log in")


def test_schemas_and_decoded_records_follow_the_visitors_acls(page, tmp_path):
    setup = create_setup(tmp_path / "keys", port=0, password="secret")
    fields = [{"name": "name", "type": "string"}, {"name": "age", "type": "int", "default": 0, "doc": HTML}]
    with serve_with_http(tmp_path / "data", "--registry", FREE, settings=setup.server) as server:
        url = server.wait_for_output(r"registry on (\S+)\n")[1]
        registry = RegistryClient(url, settings=RegistrySettings(username="admin", password="secret"))
        with Producer(server.address, cluster=client_settings(server, setup.client)) as producer:
            for subject, count in (("people-value", 1), ("people-value", 2), ("private-value", 1)):
                schema = Schema(json.dumps({"type": "record", "name": "Person", "fields": fields[:count]}))
                producer.call(lambda _, new=(subject, schema): registry.register(*new))
            producer.send("people", frame(2, b"\x0eM\xc3\xbcller\x54"))
        page.goto(f"{server.url}/users/set")
        submit(page, "Log in", {"User name": "admin", "Password": "secret"})
        submit(page, "Create user", {"User name": "ann", "Password": "hidden-password"})
        page.goto(f"{server.url}/acls/create")
        submit(page, "Create ACL", {"Principal": "User:ann", "Resource name": "people"})
        page.context.clear_cookies()

        page.goto(f"{server.url}/topics/people?where=age>40")
        submit(page, "Log in", {"User name": "ann", "Password": "hidden-password"})
        page.get_by_text('{"name": "Müller", "age": 42}').click()
        follow(page, "schema 2")
        follow(page, "people-value")
        follow(page, "Differences")
        expect(page.locator("ins", has_text="injected")).to_be_visible()
        expect(page.locator("#injected")).to_have_count(0)
        page.goto(f"{server.url}/schemas")
        expect(column(page, 1)).to_have_text(["people-value"])


def test_share_group_lag_and_reset(page, console, admin, topic):
    with Producer(console.address) as producer:
        producer.send_many(topic, [b"job"] * 5)
        (partition,) = producer.call(lambda it: it.partitions_of(topic))
    admin.call(lambda it: it.share_groups.alter_offsets("workers", {partition: 3}))
    page.goto(f"{console.url}/groups?q=workers")
    expect(page.locator("td")).to_have_text(["workers", "Empty", "share", topic, "2"])
    page.goto(f"{console.url}/groups/reset?id=workers&to=back&at=2")
    apply_reset(page)
    expect(column(page, 6)).to_have_text(["4"])
    with ShareConsumer(console.address, group="workers") as consumer:
        consumer.subscribe(topic)
        assert consumer.next_record().offset == 1


def test_pages_recover_when_the_broker_returns(page, start_broker):
    broker = start_broker()
    with standalone_console(broker.address) as console:
        page.goto(console.url)
        broker.kill()
        expect(page.get_by_role("alert")).to_contain_text("Cannot reach the cluster. The data below is out of date")
        follow(page, "Topics")
        expect(page.locator("h1")).to_have_text("Cannot reach the cluster")
        broker.start()
        expect(page.get_by_text("No topics")).to_be_visible()
        follow(page, "Overview")
    expect(page.get_by_role("alert")).to_contain_text("Cannot reach the console")


def test_a_refresh_keeps_the_scroll_position_and_the_focus(page, tmp_path):
    with serve_with_http(tmp_path) as server:
        with Admin(server.address) as admin:
            admin.create_topic("orders")
        page.set_viewport_size({"width": 420, "height": 800})
        page.goto(f"{server.url}/topics/orders/partitions")
        table = page.locator("#live table")
        region = page.get_by_role("region", name="Table of partitions")
        region.focus()
        table.evaluate("it => { it.parentElement.scrollLeft = 100; it.id = 'replaced'; }")
        expect(page.locator("#replaced")).to_have_count(0, timeout=30_000)
        assert table.evaluate("it => it.parentElement.scrollLeft") == 100
        expect(region).to_be_focused()
