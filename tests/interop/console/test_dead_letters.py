"""After a replay, an operator finds the dead letters that are left."""

import pytest
from playwright.sync_api import expect

from ottla.client import DeadLetters, ProducerSettings, sync
from tests.interop.console.actions import column, follow, main, submit

pytestmark = pytest.mark.soak


@pytest.fixture
def replayed(console, producer, topic):
    """A replay has finished all but the first of 300 letters."""
    for number in range(300):
        producer.enqueue(topic, b"%d" % number if number else b"bad", headers=[("ottla.dead.origin", b"t-0@0")])
    producer.flush()
    with sync.Consumer(console.address) as consumer:
        consumer.replay(lambda letter: int(letter.value), DeadLetters(topic, bad=ValueError))


def test_the_one_unfinished_letter_is_counted_shown_and_resent(page, local_console, replayed, topic):
    page.goto(f"{local_console.url}/topics/{topic}")
    expect(page.locator("#letters")).to_contain_text("1 dead letter is unfinished.")
    follow(page, "Show only the unfinished")
    expect(column(page, 5)).to_contain_text(["unfinished bad"])
    expect(page.locator(".record")).to_have_count(1)
    expect(page.get_by_label("Unfinished only")).to_be_checked()
    follow(page, "Resend…")
    submit(page, "Preview resend", {"Send to topic": topic})
    expect(page.get_by_role("button", name="Resend 1 record")).to_be_visible()


def test_a_page_that_runs_out_of_time_says_so(page, local_console, replayed, topic, monkeypatch):
    monkeypatch.setattr("ottla.server.console.queries.letters.PAGE_SECONDS", 0)
    page.goto(f"{local_console.url}/topics/{topic}?from=oldest")
    expect(page.locator("#letters")).to_contain_text("The number of unfinished dead letters is unknown.")
    expect(column(page, 5).locator(".badge")).to_have_text(["state unknown"] * 50)
    follow(page, "Search longer")
    expect(page.locator("#letters")).to_have_text("1 dead letter is unfinished.")


def test_an_open_transaction_may_hide_receipts(page, console, local_console, replayed, topic):
    with sync.Producer(console.address, settings=ProducerSettings(transactional_id=topic)) as writer:
        writer.begin_transaction()
        writer.send_and_wait(topic, b"open")
        page.goto(f"{local_console.url}/topics/{topic}?unfinished=on")
        expect(page.locator("#letters")).to_contain_text("This list may lack unfinished letters")
        expect(column(page, 5)).to_contain_text(["state unknown bad"])
        follow(page, "CSV")
        expect(main(page)).to_contain_text("could not read enough of the topic")
        writer.abort_transaction()
