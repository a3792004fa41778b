"""The brokers' problems on pages that refresh themselves, and on a narrow screen."""

from playwright.sync_api import expect

from ottla.client.sync import Admin, Producer
from ottla.testing import EmbeddedBroker
from tests.interop.console.actions import follow, row
from tests.support.web import serve_with_http, standalone_console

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


def test_the_tail_is_not_called_live_while_the_broker_is_away(page):
    with EmbeddedBroker() as broker, standalone_console(broker.address) as console:
        broker.create_topic("t", partitions=1)
        page.goto(f"{console.url}/topics/t/tail")
        badge = page.locator("#tail-state")
        expect(badge).to_have_text("Live")
        broker.stop()
        expect(badge).to_have_text("Interrupted")
        for button, text in (("Pause", "Paused"), ("Resume", "Interrupted")):
            page.get_by_role("button", name=button).click()
            assert (badge.inner_text(), "good" in badge.get_attribute("class")) == (text, False)
        broker.start()
        broker.produce("t", "back")
        expect(row(page, "back")).to_be_visible()
        expect(badge).to_have_text("Live")


def test_the_tail_is_not_called_live_while_its_request_hangs(page, console, producer, topic):
    page.clock.install()
    page.goto(f"{console.url}/topics/{topic}/tail")
    with page.expect_request("**/tail?*undecided*"):
        page.route("**/tail?*", lambda route: None)
    page.clock.run_for(6000)
    expect(page.locator("#tail-state")).to_have_text("Interrupted")
    expect(page.locator("#stale")).to_be_hidden()  # no request has failed yet
