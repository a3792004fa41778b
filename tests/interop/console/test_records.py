"""Reading records: rows that expand, long searches, transactions in the live tail, and small screens."""

import json
import sys

import pytest
from playwright.sync_api import expect

from ottla.client import ProducerSettings
from ottla.client.admin.configs import ConfigResource
from ottla.client.sync import Producer
from tests.interop.console.actions import HTML, column, submit
from tests.support.process import launched
from tests.support.web import FREE

pytestmark = pytest.mark.soak

SLOW_CONSOLE = """
from ottla.cli.main import main
from ottla.server.console.pages import records
records.PROGRESS_SECONDS = 0
main()
"""
"""Searches one offset per request, however fast the machine is."""


def is_within_screen(locator):
    return locator.evaluate("it => it.getBoundingClientRect().right <= innerWidth && it.getBoundingClientRect().width")


def test_rows_expand_in_place_and_fit_a_small_screen(page, console, producer, topic):
    value = {"name": "Müller", "note": HTML + "x" * 300}
    producer.send(topic, json.dumps(value).encode(), key=b"order-1", headers=[("trace", b"abc")])
    page.set_viewport_size({"width": 420, "height": 800})
    page.goto(f"{console.url}/topics/{topic}")
    submit(page, "Apply", {"Filter": "müller", "Field": "key = order-1"})
    address, details = page.url, page.locator(".details")
    expect(column(page, 5)).to_contain_text('{"name": "Müller"')
    assert all(is_within_screen(column(page, number).locator("code")) for number in (4, 5))
    column(page, 5).click()
    expect(details.locator("pre")).to_have_text(["order-1", json.dumps(value, indent=2, ensure_ascii=False), "abc"])
    assert all(map(is_within_screen, details.locator("pre").all()))
    assert (page.url, page.locator("#injected").count()) == (address, 0)
    page.keyboard.type("j ")
    expect(details).to_have_count(0)
    page.get_by_role("button", name="Details of offset 0", expanded=False).click()
    expect(details).to_contain_text("trace")


def test_a_search_runs_to_the_end_and_can_be_stopped(page, console, producer, topic):
    producer.send_many(topic, [b"needle" if offset in (0, 20, 39) else b"hay" for offset in range(40)])
    with launched([sys.executable, "-c", SLOW_CONSOLE, "console", "-b", console.address, "--listen", FREE]) as slow:
        url = slow.wait_for_output(r"console on (\S+)\n")[1]
        page.route("**/*cursor=0:16", lambda route: None, times=1)  # never responds
        with page.expect_request("**/*cursor=0:16"):
            page.goto(f"{url}/topics/{topic}?q=needle")
        expect(page.locator("#search-count")).to_have_text("24 of 40 offsets searched")
        expect(column(page, 1)).to_have_text(["39", "20"])
        page.get_by_role("button", name="Stop").click()
        expect(page.get_by_role("status")).to_have_text("Stopped")
        page.get_by_role("button", name="Continue").click()
        expect(page.get_by_role("status")).to_have_text("Search complete")
        expect(column(page, 1)).to_have_text(["39", "20", "0"])
        expect(page.locator("#results footer")).to_have_text("3 shown, newest first")


def test_warnings_add_up_over_the_requests_of_a_search(page, console, producer, topic):
    producer.send_many(topic, [b'{"early": 0}', b'{"at": 1}', b'{"at": 2}', b'{"late": 0}'])
    with launched([sys.executable, "-c", SLOW_CONSOLE, "console", "-b", console.address, "--listen", FREE]) as slow:
        url = slow.wait_for_output(r"console on (\S+)\n")[1]
        page.goto(f"{url}/topics/{topic}?where=at>2026-01-01 or early=1 or late=1 or never=1")
        expect(page.get_by_role("status")).to_have_text("Search complete")
        expect(page.locator("#unexamined")).to_contain_text("2 records could not be examined")
        expect(page.locator("#unexamined a")).to_have_text("partition 0, offset 2")
        expect(page.locator("#absent code")).to_have_text(["never"])
        expect(page.locator("#absent")).to_be_visible()
        page.goto(f"{url}/topics/{topic}/tail?where=at>2026-01-01 or never=1")
        producer.send(topic, b'{"at": 3}')
        expect(page.locator("#unexamined")).to_contain_text("1 record could not be examined")


def test_the_live_tail_follows_open_transactions(page, console, producer, topic):
    page.goto(f"{console.url}/topics/{topic}/tail")
    marks = page.locator(".record [data-outcome]")
    with Producer(console.address, settings=ProducerSettings(transactional_id=topic)) as transactional:
        transactional.begin_transaction()
        transactional.send(topic, b"first")
        expect(marks).to_have_text(["open"])
        transactional.abort_transaction()
        transactional.begin_transaction()
        transactional.send(topic, b"second")
        expect(marks).to_have_text(["open", "aborted"])
        transactional.commit_transaction()
        expect(marks).to_have_text(["", "aborted"])


@pytest.mark.parametrize("has_clipboard_api", [True, False])
def test_a_value_and_a_whole_record_are_copied(page, console, producer, topic, has_clipboard_api):
    key, header = '{"id":7,"name":"\\u00fc"}', "\n a\r\nb\r"
    producer.send(topic, HTML.encode(), key=key.encode(), headers=[("h", header.encode())])
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    page.add_init_script("window.clipboard = navigator.clipboard")
    if not has_clipboard_api:  # as over plain HTTP
        page.add_init_script("delete Navigator.prototype.clipboard")
    page.goto(f"{console.url}/topics/{topic}")
    column(page, 5).click()

    def copied(label):
        page.get_by_role("button", name=label).click()
        expect(page.locator(f"[data-label='{label}']")).to_have_text("Copied")
        return page.evaluate("clipboard.readText()")

    assert copied("Copy value") == HTML
    assert json.loads(copied("Copy record as JSON"))["key"] == key
    assert (copied("Copy key"), copied("Copy header")) == (key, header)


def test_local_time_is_remembered_and_can_be_pasted_as_a_position(browser, console, admin, producer, topic):
    admin.alter_configs({ConfigResource.topic(topic): {"retention.ms": "-1"}})
    utc = ["2026-07-01 00:00:00.000", "2026-01-01 00:00:00.000"]
    local = ["2026-06-30 21:30:00.000-02:30", "2025-12-31 20:30:00.000-03:30"]
    for timestamp_ms in (1_767_225_600_000, 1_782_864_000_000):
        producer.send(topic, b"v", timestamp_ms=timestamp_ms)
    with browser.new_context(timezone_id="America/St_Johns") as context:
        page = context.new_page()
        page.goto(f"{console.url}/topics/{topic}")
        expect(column(page, 3)).to_have_text(utc)
        page.get_by_role("button", name="Local time").click()
        expect(column(page, 3)).to_have_text(local)
        submit(page, "Apply", {"Start from": "time", "Position": local[0]})
        expect(column(page, 3)).to_have_text(local[:1])
        page.goto(f"{console.url}/topics/{topic}/tail")
        producer.send(topic, b"v", timestamp_ms=1_782_864_000_000)
        expect(column(page, 3)).to_have_text(local[:1])
        page.get_by_role("button", name="Local time", pressed=True).click()
        expect(column(page, 3)).to_have_text(utc[:1])
