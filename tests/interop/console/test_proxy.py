"""The console behind nginx with its default limits, under a path prefix."""

import re

import pytest
from playwright.sync_api import expect

from ottla.client import ClusterSettings, ConnectionSettings
from ottla.client.security import SaslScram
from ottla.client.sync import Admin, Producer
from tests.common.security.support import PASSWORD, SASL
from tests.interop.console.actions import column, follow, submit
from tests.interop.console.nginx import proxy
from tests.support.pages import ROOT, left_to
from tests.support.web import FREE, serve_with_http

PARTITIONS = 1000
LOGIN = ClusterSettings(connection=ConnectionSettings(authenticate=SaslScram("alice", PASSWORD)))


@pytest.fixture
def settings():
    return SASL | {"listeners": f"SASL_PLAINTEXT://{FREE}"}


def log_in(page):
    submit(page, "Log in", {"User name": "alice", "Password": PASSWORD, "Mechanism": "SCRAM-SHA-256"})


def test_a_refused_login_names_the_flag(page, tmp_path, settings):
    with serve_with_http(tmp_path / "data", settings=settings) as server, proxy(tmp_path, server.url) as url:
        page.goto(url)
        log_in(page)
        expect(page.locator("body")).to_contain_text(
            "'127.0.0.1' is your proxy, pass that name to `ottla serve --console-allow-host`"
        )


def test_a_path_prefix(page, console, tmp_path, settings):
    (documented,) = left_to(ROOT / "docs/data/console.md", "tests/interop/console/test_proxy.py::test_a_path_prefix")
    with proxy(tmp_path, console.url, documented.text) as url:  # the proxy must not open a console without logins
        assert page.goto(url).status == 403
        expect(page.locator("body")).to_contain_text("This console has no login")

    failures = []
    page.on("response", lambda response: response.status >= 400 and failures.append((response.status, response.url)))
    with (
        serve_with_http(tmp_path / "data", "--console-allow-host", "127.0.0.1", settings=settings) as server,
        proxy(tmp_path, server.url, documented.text) as url,
        Admin(server.address, cluster=LOGIN) as admin,
        Producer(server.address, cluster=LOGIN) as producer,
    ):

        async def fill(producer):
            for partition in range(PARTITIONS):
                await producer.enqueue("wide", b"x", partition=partition)
            await producer.flush()

        admin.create_topic("wide", partitions=PARTITIONS)
        producer.call(fill)
        page.goto(f"{url}/topics/wide?from=oldest")
        log_in(page)
        assert [cookie["path"] for cookie in page.context.cookies()] == ["/kafka"]
        first = column(page, 2).all_inner_texts()
        follow(page, "Newer records")
        assert len(page.url) < 200
        assert len({*first, *column(page, 2).all_inner_texts()}) == 2 * len(first) > 0
        column(page, 5).first.click()
        follow(page, "Resend or edit…")
        submit(page, "Resend record", {"Value": "edited"})
        expect(page.get_by_role("status")).to_contain_text("Produced to partition")
        with page.expect_download() as download:
            page.get_by_role("link", name="JSON Lines", exact=True).click()
        assert len(download.value.path().read_text().splitlines()) == PARTITIONS + 1
        with page.expect_response(re.compile("/tail.*cursor")):
            follow(page, "Live tail")
        producer.send("wide", b"live")
        expect(column(page, 5)).to_have_text(["live"])
        for path in ("", "topics", "topics/wide/settings", "topics/wide/produce", "groups", "brokers", "users", "acls"):
            page.goto(f"{url}/{path}")
            links = page.locator("[href], [src]").evaluate_all("all => all.map(one => one.href ?? one.src)")
            assert [link for link in links if not link.startswith(f"{url}/")] == []
        submit(page, "Log out")
        assert (page.url, page.context.cookies()) == (f"{url}/login", [])
    assert failures == []
