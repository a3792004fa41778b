"""A user with few permissions works behind nginx, while the broker restarts and the password changes."""

from contextlib import ExitStack
from itertools import count

import pytest
from playwright.sync_api import expect

from ottla.acls import Acl, Operation, Permission, Resource
from ottla.client import ClusterSettings, ConnectionSettings, TopicPartition
from ottla.client.security import SaslScram
from ottla.client.sync import Admin, Producer
from tests.common.security.support import PASSWORD, SASL
from tests.interop.console.actions import HTML, column, follow, main, submit
from tests.interop.console.nginx import proxy
from tests.support.acls import AUTHORIZER
from tests.support.ports import find_free_port
from tests.support.web import serve_with_http

ALICE = ClusterSettings(connection=ConnectionSettings(authenticate=SaslScram("alice", PASSWORD)))


class Site:
    """A broker that keeps its ports. Its super user is alice, and the browser logs in as ann."""

    def __init__(self, directory):
        self.address, self._http = (f"127.0.0.1:{find_free_port()}" for _ in range(2))
        self.url = f"http://{self._http}"
        self.running = ExitStack()
        self._directory = directory
        self._passwords = (f"password-{number}" for number in count())

    def restart(self):
        self.running.close()
        settings = SASL | AUTHORIZER | {"listeners": f"SASL_PLAINTEXT://{self.address}", "super.users": "User:alice"}
        flags = ("--http", self._http, "--console-allow-host", "127.0.0.1")
        self.running.enter_context(serve_with_http(self._directory, *flags, settings=settings))
        self.admin = self.running.enter_context(Admin(self.address, cluster=ALICE))
        self.producer = self.running.enter_context(Producer(self.address, cluster=ALICE))

    def change_password(self):
        self.password = next(self._passwords)
        self.admin.users.set_password("ann", self.password)

    def create(self, topic, *operations):
        self.admin.create_topic(topic, partitions=1)
        self.admin.acls.create([Acl("User:ann", operation, Resource.TOPIC, topic) for operation in operations])

    def produce(self, topic, *values):
        for value in values:
            self.producer.send_and_wait(topic, value.encode())

    def log_in(self, page, user="ann"):
        password = self.password if user == "ann" else PASSWORD
        submit(page, "Log in", {"User name": user, "Password": password, "Mechanism": "SCRAM-SHA-256"})


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    site = Site(tmp_path_factory.mktemp("data"))
    with site.running, proxy(tmp_path_factory.mktemp("nginx"), site.url) as site.url:
        site.restart()
        site.change_password()
        yield site


def test_a_live_tail_continues_after_a_restart_and_after_back(page, site, topic):
    site.create(topic, Operation.READ)
    page.goto(f"{site.url}/topics/{topic}/tail")
    site.log_in(page)
    site.produce(topic, "1", "2", "3")
    expect(column(page, 5)).to_have_text(["3", "2", "1"])

    site.restart()
    site.produce(topic, "4", "5")
    expect(main(page)).to_contain_text("Your login has ended. The live tail was interrupted.")
    site.log_in(page)
    expect(column(page, 5)).to_have_text(["5", "4"])
    expect(page.locator("#tail-counts")).to_have_text("2 received · 0 skipped")

    follow(page, "Partitions")
    site.produce(topic, "6")
    page.go_back()
    expect(column(page, 5).first).to_have_text("6")


@pytest.mark.parametrize("user", ["ann", pytest.param("alice", marks=pytest.mark.soak)])
def test_a_record_that_was_not_sent_is_shown_again_only_to_its_user(page, site, topic, user):
    site.create(topic, Operation.WRITE)
    value = f"{HTML}\nsecond line"
    page.goto(f"{site.url}/topics/{topic}/produce")
    site.log_in(page)
    site.change_password()
    submit(page, "Produce record", {"Key": "k", "Value": value})
    expect(main(page)).to_contain_text("Your login has ended. The form was not sent")
    site.log_in(page, user)
    expect(page.get_by_role("status")).to_contain_text("The form was not sent")
    expect(page.get_by_label("Value", exact=True)).to_have_value(value if user == "ann" else "")
    assert site.admin.groups.lag("nobody", [TopicPartition(topic, 0)])[0].high_watermark == 0

    submit(page, "Produce record")
    expect(page.get_by_role("status")).to_contain_text("at offset 0")
    page.goto(f"{site.url}/topics/{topic}/produce")
    expect(page.get_by_label("Value", exact=True)).to_have_value("")


@pytest.mark.soak
def test_a_form_outlives_a_new_login_in_another_tab(page, site, topic):
    site.create(topic, Operation.WRITE)
    page.goto(f"{site.url}/topics/{topic}/produce")
    site.log_in(page)
    site.change_password()
    other = page.context.new_page()
    other.goto(f"{site.url}/topics")
    site.log_in(other)
    submit(page, "Produce record", {"Value": "typed"})
    expect(page.get_by_role("alert")).to_contain_text("The form was not sent")
    follow(page, "Try again")
    expect(page.get_by_label("Value", exact=True)).to_have_value("typed")


@pytest.mark.soak
def test_a_download_saves_neither_the_login_page_nor_a_refusal(page, site, topic):
    site.create(topic, Operation.READ)
    site.produce(topic, "v")
    downloads = []
    page.on("download", lambda download: downloads.append(download.suggested_filename))
    page.goto(place := f"{site.url}/topics/{topic}?q=v")
    site.log_in(page)
    site.change_password()
    follow(page, "CSV")
    expect(main(page)).to_contain_text("Your login has ended. Nothing was downloaded.")
    site.log_in(page)
    with page.expect_download():
        page.get_by_role("link", name="CSV").click()
    assert page.url == place

    site.admin.acls.create([Acl("User:ann", Operation.READ, Resource.TOPIC, topic, permission=Permission.DENY)])
    follow(page, "CSV")
    expect(page.locator("h1")).to_have_text("No access")
    assert downloads == [f"{topic}.csv"]


@pytest.mark.soak
def test_a_loss_is_not_too_low_for_a_user_who_sees_neither_sizes_nor_groups(page, site, topic):
    site.create(topic, Operation.ALTER_CONFIGS, Operation.DESCRIBE)
    site.produce(topic, "1", "2", "3")
    site.admin.groups.commit("hidden", {TopicPartition(topic, 0): 1})
    page.goto(f"{site.url}/topics/{topic}/settings/retention.bytes")
    site.log_in(page)
    submit(page, "Change setting", {"retention.bytes": "2000000"})
    expect(page.get_by_role("alert")).to_contain_text(
        f"up to 3 records of {topic}. There may be groups that could not be checked."
    )
    assert "'hidden'" not in main(page).inner_text()
