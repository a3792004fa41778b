"""Columns, draining a dead-letter topic, and lag on a small screen."""

import json

import pytest
from playwright.sync_api import expect

from ottla.client import OffsetAndMetadata, TopicPartition
from tests.interop.console.actions import HTML, column, follow, submit

pytestmark = pytest.mark.soak

LAG_EDGES = """[...document.querySelectorAll("th")].filter(it => /lag/i.test(it.textContent))
    .map(it => it.getBoundingClientRect().right)"""


def test_a_dead_letter_topic_is_examined_and_drained(page, console, admin, producer, topic):
    admin.create_topic(f"{topic}-retry", partitions=1)
    for number, error in enumerate(["timeout", HTML, "timeout"]):
        value = {"schema": {"type": "struct"}, "payload": {"after": {"id": number}, HTML: HTML}}
        producer.send(topic, json.dumps(value).encode(), headers=[("error", error.encode())])
    page.goto(f"{console.url}/topics/{topic}")
    expect(page.locator(".tabs [aria-current]")).to_have_text("Records")
    page.get_by_text("Columns").click()
    for name in ("after.id", "headers.error", json.dumps(HTML)):
        follow(page, name)
    expect(column(page, 6)).to_have_text(["timeout", HTML, "timeout"])
    expect(column(page, 7)).to_have_text([HTML] * 3)
    submit(page, "Apply", {"Field": "headers.error = timeout"})
    follow(page, "Resend…")
    submit(page, "Preview resend", {"Send to topic": f"{topic}-retry"})
    expect(column(page, 5)).to_have_text(["0", "2"])
    assert page.locator("#injected").count() == 0
    submit(page, "Resend 2 records")
    expect(page.get_by_role("status")).to_contain_text("All matches were sent")
    follow(page, f"{topic}-retry")
    expect(column(page, 5)).to_contain_text(['{"after": {"id": 2}', '{"after": {"id": 0}'])


def test_lag_is_visible_on_a_small_screen(page, console, admin, producer, topic):
    group = f"a-service-with-a-rather-long-name-{topic}"
    producer.send(topic, b"x")
    admin.groups.commit(group, {TopicPartition(topic, 0): OffsetAndMetadata(0)})
    page.set_viewport_size({"width": 420, "height": 800})
    for path in ("/", f"/groups?q={group}", f"/topics/{topic}/consumers", f"/groups/offsets?id={group}"):
        page.goto(console.url + path)
        expect(page.locator("th", has_text="lag").first).to_be_visible()
        edges = page.evaluate(LAG_EDGES)  # in one step, since the page replaces its table
        assert 0 < min(edges) <= max(edges) <= 420


def test_columns_are_as_wide_as_their_content_and_scroll_sideways(page, console, producer, topic):
    headers = [(f"kafka_dlt-exception-{name}", b"java.util.concurrent.TimeoutException") for name in "abcdef"]
    producer.send(topic, b"{}", key=b"customer-59", headers=headers)
    page.set_viewport_size({"width": 1280, "height": 800})
    page.goto(f"{console.url}/topics/{topic}?columns=" + ",".join(f"headers.{name}" for name, _ in headers))
    clipped = "all => all.filter(it => it.scrollWidth > it.clientWidth + 1).map(it => it.innerText)"
    assert page.eval_on_selector_all(".records :is(th, td)", clipped) == []
    page.locator(".expand").click()
    page.locator(".records th").last.scroll_into_view_if_needed()
    expect(page.locator(".records th").last).to_be_in_viewport()
    details = page.locator(".details .part").first.bounding_box()
    assert 0 < details["x"] < details["x"] + details["width"] <= 1280
    assert page.evaluate("document.documentElement.scrollWidth") <= 1280
