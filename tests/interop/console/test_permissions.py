"""A user with few permissions is offered what works, and does not break another topic's readers by mistake."""

from types import SimpleNamespace

import pytest
from playwright.sync_api import expect

from ottla.acls import CLUSTER_NAME, Acl, AclFilter, Operation, Resource
from ottla.client import ClientProperties, ProducerSettings, TopicPartition
from ottla.client.registry import RegistryClient, RegistrySettings, Schema
from ottla.client.sync import Admin, Consumer, Producer
from ottla.common.schemas.wire import frame
from ottla.common.security.development import create_setup
from tests.interop.console.actions import follow, main, submit
from tests.support.polling import wait_until
from tests.support.registry import CITY, WEIGHT, avro
from tests.support.web import FREE, serve_with_http

pytestmark = pytest.mark.soak

PASSWORD = "hidden-password"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    setup = create_setup(tmp_path_factory.mktemp("keys"), port=0, password="secret")
    with serve_with_http(tmp_path_factory.mktemp("data"), "--registry", FREE, settings=setup.server) as server:
        url = server.wait_for_output(r"registry on (\S+)\n")[1]
        registry = RegistryClient(url, settings=RegistrySettings(username="admin", password="secret"))
        cluster = ClientProperties(setup.client, {"bootstrap.servers": server.address}).cluster_settings()
        with Admin(server.address, cluster=cluster) as admin, Producer(server.address, cluster=cluster) as producer:
            admin.users.set_password("ann", PASSWORD)

            def register(subject, name, field):
                return admin.call(lambda _: registry.register(subject, Schema(avro(name, field)["schema"])))

            def connect(client, **options):
                return client(server.address, cluster=cluster, **options)

            yield SimpleNamespace(url=server.url, admin=admin, producer=producer, register=register, connect=connect)


@pytest.fixture
def grant(site, topic):
    """The test's topic exists, and ann starts without permissions."""
    site.admin.create_topic(topic, partitions=1)
    site.admin.acls.delete([AclFilter(principal="User:ann")])

    def grant(resource, name, *operations):
        site.admin.acls.create([Acl("User:ann", Operation[one], resource, name) for one in operations])

    return grant


def log_in(page, site, path):
    page.goto(site.url + path)
    submit(page, "Log in", {"User name": "ann", "Password": PASSWORD})


def stored(site, topic):
    return site.admin.groups.lag("nobody", [TopicPartition(topic, 0)])[0].high_watermark


def test_a_reader_is_offered_only_what_is_not_reported_as_forbidden(page, site, grant, topic):
    site.producer.send_and_wait(topic, b"v")
    site.admin.groups.commit(topic, {TopicPartition(topic, 0): 0})
    grant(Resource.TOPIC, topic, "READ")
    grant(Resource.GROUP, topic, "DESCRIBE")
    actions = {
        f"/topics/{topic}": ["Delete topic", "Empty topic", "Add partitions", "Produce record", "Settings", "Resend…"],
        f"/topics/{topic}/records/0/0": ["Resend or edit…"],
        f"/groups/offsets?id={topic}": ["Delete group", "Delete offsets", "Reset offsets"],
    }

    def offered():
        found = []
        for path, names in actions.items():
            page.goto(site.url + path)
            found += [name for name in names if page.get_by_role("link", name=name, exact=True).count()]
        return found

    log_in(page, site, "/topics")
    expect(page.get_by_role("link", name="Create topic")).to_be_visible()
    expect(page.locator("aside nav a")).to_contain_text(["Overview", "Topics", "Schemas", "Groups", "Trans", "Brokers"])
    expect(page.locator("aside nav a")).to_have_count(6)
    assert offered() == []

    site.admin.create_topic(f"{topic}-copies")
    grant(Resource.TOPIC, f"{topic}-copies", "WRITE")
    assert offered() == ["Resend…", "Resend or edit…"]
    grant(Resource.TOPIC, topic, "ALL")
    grant(Resource.GROUP, topic, "ALL")
    assert offered() == [name for names in actions.values() for name in names]


def test_changes_of_users_acls_and_settings_need_more_than_describe(page, site, grant, topic):
    grant(Resource.TOPIC, topic, "DESCRIBE", "DESCRIBE_CONFIGS")
    grant(Resource.CLUSTER, CLUSTER_NAME, "DESCRIBE")
    log_in(page, site, "/topics")
    follow(page, topic)
    expect(page.locator(".tabs a")).to_have_text(["Partitions", "Consumers", "Settings"])
    links = {"Settings": "Edit", "Users": "Create user", "ACLs": "Delete", "Brokers": "Broker 1"}
    for name, link in links.items():
        page.get_by_role("link", name=name).first.click()
        expect(page.locator("[aria-current]").last).to_contain_text(name)
        expect(main(page).get_by_role("link", name=link)).to_have_count(0)

    grant(Resource.CLUSTER, CLUSTER_NAME, "ALL")
    page.goto(f"{site.url}/users")
    expect(page.get_by_role("link", name="Create user")).to_be_visible()
    page.goto(f"{site.url}/topics/{topic}/partitions")
    follow(page, "Delete topic")
    submit(page, "Delete topic", {"Type the topic's name to confirm": topic})
    expect(page.get_by_role("status")).to_contain_text("Deleted topic")


def test_the_overview_is_not_green_while_a_group_waits_for_a_transaction_of_unknown_age(page, site, grant, topic):
    for resource in (Resource.TOPIC, Resource.GROUP):
        grant(resource, topic, "DESCRIBE")
    grant(Resource.CLUSTER, CLUSTER_NAME, "DESCRIBE_CONFIGS")
    settings = ProducerSettings(transactional_id=topic, transaction_timeout_ms=600_000)
    with (
        site.connect(Producer, settings=settings) as writer,
        site.connect(Consumer, group=topic, enable_auto_commit=False) as reader,
    ):
        reader.subscribe(topic)
        wait_until(lambda: reader.next_batch(100) or reader.assignment)
        log_in(page, site, "/")
        expect(page.locator(".message.good")).to_have_count(1)
        with writer.transaction():
            writer.send_and_wait(topic, b"open")
            expect(main(page)).to_contain_text(f"An open transaction may hold back {topic}.")
            expect(page.locator(".message.good")).to_have_count(0)


@pytest.mark.parametrize("part", ["key", "value"])
def test_a_resend_stops_at_a_topic_with_another_schema(page, site, grant, topic, part):
    other = f"{topic}-other"
    site.admin.create_topic(other, partitions=1)
    data = frame(site.register(f"{topic}-{part}", "Parcel", WEIGHT), b"\x02")
    site.register(f"{other}-{part}", "Address", CITY)
    site.producer.send_and_wait(topic, data, key=data)
    for name in (topic, other):
        grant(Resource.TOPIC, name, "READ", "WRITE")
    warning = f"Likely mistake: the consumers of {other} may fail on 1 {part}"

    log_in(page, site, f"/topics/{topic}/records/0/0/resend")
    submit(page, "Resend record", {"Send to topic": other})
    expect(page.get_by_role("alert")).to_contain_text(warning)
    page.goto(f"{site.url}/topics/{topic}/resend")
    submit(page, "Preview resend", {"Send to topic": other})
    submit(page, "Resend 1 record")
    expect(page.get_by_role("alert")).to_contain_text(warning)
    assert stored(site, other) == 0
    submit(page, "Resend 1 record", {"Continue anyway": True})
    expect(page.get_by_role("status")).to_contain_text("All matches were sent")

    page.goto(f"{site.url}/topics/{topic}/records/0/0/resend")
    submit(page, "Resend record")
    expect(page.get_by_role("status")).to_contain_text("at offset 1")


def test_the_topics_subject_is_offered_although_its_latest_record_has_a_forbidden_schema(page, site, grant, topic):
    site.register(f"{topic}-value", "Parcel", WEIGHT)
    site.producer.send_and_wait(topic, frame(site.register("private-value", "Secret", CITY), b"\x00"))
    grant(Resource.TOPIC, topic, "READ", "WRITE")
    log_in(page, site, f"/topics/{topic}/produce")
    expect(page.get_by_label("Value schema").locator(":checked")).to_contain_text(f"{topic}-value, version 1")
    submit(page, "Produce record", {"Value": '{"weight": 7}'})
    expect(page.locator(".record").first).to_contain_text('{"weight": 7}')


def test_a_form_keeps_what_was_typed_after_no_access(page, site, grant, topic):
    grant(Resource.TOPIC, topic, "WRITE")
    log_in(page, site, f"/topics/{topic}/produce")
    site.admin.acls.delete([AclFilter(principal="User:ann")])
    submit(page, "Produce record", {"Value": "typed"})
    follow(page, "Try again")
    expect(page.locator("h1")).to_have_text("No access")
    grant(Resource.TOPIC, topic, "WRITE")
    page.reload()
    expect(page.get_by_label("Value", exact=True)).to_have_value("typed")

    submit(page, "Produce record")  # the topic's page then says "No access", but the form has been sent
    page.goto(f"{site.url}/topics/{topic}/produce")
    expect(page.get_by_label("Value", exact=True)).to_have_value("")
    assert stored(site, topic) == 1
