"""The brokers' problems on pages that refresh themselves, and on a narrow screen."""

from playwright.sync_api import expect

from ottla.client.sync import Admin, Producer
from tests.interop.console.actions import follow, row
from tests.support.web import serve_with_http

FREQUENT_CHECKS = {"log.retention.check.interval.ms": 500, "log.initial.task.delay.ms": 0}


def test_a_problem_appears_without_a_reload_and_leads_to_its_group(page, tmp_path):
    with serve_with_http(tmp_path, settings=FREQUENT_CHECKS) as server, Admin(server.address) as admin:
        admin.create_topic("orders", configs={"ottla.required.groups": "billing"})
        page.goto(server.url)
        expect(page.locator("#health")).to_have_text("The broker reports no problems.")
        with Producer(server.address) as producer:
            producer.send("orders", b"expired", timestamp_ms=1)
        expect(page.get_by_role("heading", name="A required group keeps expired records")).to_be_visible()

        follow(page, "Group billing")
        expect(row(page, "orders")).to_contain_text("no commit; holds up to 1 record")
        remedy = page.get_by_text("Run the group's consumers")
        expect(remedy).to_be_hidden()
        page.locator("#findings > summary").click()
        page.locator("#health").evaluate("element => element.dataset.old = ''")
        expect(page.locator("#health[data-old]")).to_have_count(0)
        expect(remedy).to_be_visible()

        admin.delete_topic("orders")
        expect(page.locator("#findings")).to_have_count(0)


def test_all_sections_are_in_view_on_a_narrow_screen(page, console):
    page.set_viewport_size({"width": 400, "height": 800})
    page.goto(console.url)
    links = page.get_by_role("navigation", name="Sections").get_by_role("link")
    expect(links).to_have_count(9)
    for link in links.all():
        expect(link).to_be_in_viewport(ratio=1)
    assert page.evaluate("document.documentElement.scrollWidth") == 400
