"""The flows that work on any Kafka-compatible cluster. `make interop` also runs them on Apache Kafka."""

import re
import time

import pytest
from playwright.sync_api import expect

from ottla.client import ProducerSettings, TopicPartition
from ottla.client.sync import Consumer, Producer
from ottla.errors import KafkaError
from tests.interop.brokers import expect_metadata
from tests.interop.console.actions import HTML, apply_reset, column, follow, row, submit
from tests.support.polling import wait_until


def test_create_configure_grow_and_delete_a_topic(page, console, admin, topic):
    page.goto(f"{console.url}/topics-create")
    submit(page, "Create topic", {"Name": topic, "Partitions": "2", "Settings": "retention.ms=soon"})
    expect(page.get_by_role("alert")).to_contain_text("INVALID_CONFIG")
    submit(page, "Create topic", {"Settings": "retention.ms=3600000"})
    expect(page.get_by_text("No records")).to_be_visible()
    follow(page, "Settings")
    follow(page, "Edit retention.ms")
    submit(page, "Change setting", {"retention.ms": "7200"})
    expect(page.get_by_label("Continue anyway")).to_be_visible()
    submit(page, "Change setting", {"retention.ms": "7200000"})
    follow(page, "Add partitions")
    submit(page, "Add partitions")
    expect(column(page, 1)).to_have_text(["0", "1", "2"])
    page.goto(f"{console.url}/topics?sort=-size&q={topic}")
    expect(page.locator("td")).to_have_text([topic, "delete", "2 h", "3", "0", "0 B"])
    page.goto(f"{console.url}/topics/{topic}/delete")
    submit(page, "Delete topic", {"Type the topic's name to confirm": "other"})
    assert admin.describe_topic(topic)
    submit(page, "Delete topic", {"Type the topic's name to confirm": topic})
    expect(page.get_by_role("status")).to_contain_text("Deleted topic")
    expect_metadata(lambda: topic not in [one.name for one in admin.list_topics()])


def test_browse_seek_and_filter_without_a_group(page, console, admin, producer, topic):
    start = int(time.time() - 600) * 1000
    for number in range(60):
        producer.send(topic, b"value-%d" % number, key=b"key-%d" % number, timestamp_ms=start + number)
    groups = admin.call(lambda it: it.groups.list_groups())
    page.goto(f"{console.url}/topics/{topic}")
    expect(column(page, 1)).to_have_text([str(offset) for offset in range(59, 9, -1)])
    follow(page, "Older records")
    expect(column(page, 1)).to_have_text(list("9876543210"))
    submit(page, "Apply", {"Start from": "offset", "Position": "58"})
    expect(column(page, 5)).to_have_text(["value-58", "value-59"])
    submit(page, "Apply", {"Start from": "time", "Position": str(start + 45), "Filter": "KEY-4"})
    expect(column(page, 1)).to_have_text(["45", "46", "47", "48", "49"])
    submit(page, "Apply", {"Look in": "value"})
    expect(page.get_by_text("No matching records")).to_be_visible()
    assert {one.group_id for one in admin.call(lambda it: it.groups.list_groups())} <= {one.group_id for one in groups}


def test_produce_and_show_html_binary_and_tombstones(page, console, producer, topic):
    for fields in (
        {"Key": HTML, "Value": f"{HTML}\né", "Headers": f"<i>={HTML}"},
        {"Value": "00 ff 41", "Encoding": "hex"},
        {"Key": "k", "Send a tombstone instead": True},
    ):
        page.goto(f"{console.url}/topics/{topic}/produce")
        submit(page, "Produce record", fields)
    expect(column(page, 5)).to_have_text(["tombstone", "hex 00 ff 41", f"{HTML} é"])
    follow(page, "0")
    expect(page.locator("main code")).to_have_text([HTML, f"{HTML} é", "<i>", HTML])
    expect(page.locator("#injected")).to_have_count(0)
    with Consumer(console.address, auto_offset_reset="earliest") as consumer:
        consumer.assign_topics(topic)
        assert [consumer.next_record().value for _ in range(3)] == [f"{HTML}\né".encode(), b"\0\xffA", None]


def test_views_of_a_ten_megabyte_record(page, console, producer, topic):
    value = bytes(range(250)) * 40_000
    producer.send(topic, value, key=b'{"id":"<b>"}')
    assert len(page.goto(f"{console.url}/topics/{topic}").body()) < 20_000
    follow(page, "0")
    assert page.locator("#key pre").text_content() == '{\n  "id": "<b>"\n}'
    expect(page.locator("#value footer")).to_have_text("Showing the first 16 KiB of 9.5 MiB.")
    follow(page, "Hex")
    expect(page.locator("#key pre")).to_contain_text("7b 22 69 64")
    with page.expect_download() as download:
        page.locator("#value a").click()
    assert download.value.path().read_bytes() == value


def test_live_tail_is_bounded_and_accounts_for_every_record(page, console, producer, topic):
    producer.send(topic, b"before")
    page.goto(f"{console.url}/topics/{topic}/tail")
    producer.send(topic, HTML.encode())
    expect(column(page, 5)).to_have_text([HTML])
    for burst in (1, 2, 3):
        page.get_by_role("button", name="Pause").click()
        producer.send_many(topic, [b"x"] * 5000)
        page.get_by_role("button", name="Resume").click()
        expect(column(page, 1).first).to_have_text(str(1 + 5000 * burst))
    received, skipped, _ = map(int, re.findall(r"\d+", page.locator("#tail-counts").inner_text().replace(",", "")))
    assert received + skipped == 15_001
    expect(row(page, "Skipped").first).to_be_visible()
    expect(page.locator("tbody tr")).to_have_count(500)


def test_group_lag_members_reset_and_deletion(page, console, admin, producer, topic):
    group, partition = f"../{HTML}?#&%2F", TopicPartition(topic, 0)
    for _ in range(10):
        producer.send(topic, b"x", timestamp_ms=int(time.time() - 7200) * 1000)
    with Consumer(console.address, group=group, enable_auto_commit=True) as consumer:
        consumer.subscribe(topic)
        consumer.next_record()
        consumer.commit()
        page.goto(f"{console.url}/topics/{topic}/consumers")
        expect(column(page, 5)).to_have_text(["9"])
        follow(page, group)
        expect(page.locator("h1")).to_have_text(group)
        expect(page.locator("td")).to_have_text([topic, "0", "ottla", "1", "10", "9", "2 h"])
        follow(page, "Members")
        expect(column(page, 4)).to_have_text([str(partition)])
        follow(page, "Reset offsets")
        submit(page, "Preview")
        expect(page.get_by_role("alert")).to_contain_text("stop them first")
    submit(page, "Preview", {"Move": "end"})
    expect(column(page, 5)).to_have_text(["skips up to 9"])
    expect(page.locator("#injected")).to_have_count(0)
    assert admin.call(lambda it: it.groups.committed(group))[partition].offset == 1
    producer.send(topic, b"after the preview")
    apply_reset(page)
    assert admin.call(lambda it: it.groups.committed(group))[partition].offset == 10
    follow(page, "Delete offsets")
    submit(page, "Delete offsets")
    assert admin.call(lambda it: it.groups.committed(group)) == {}
    follow(page, "Delete group")
    submit(page, "Delete group")
    assert group not in [one.group_id for one in admin.call(lambda it: it.groups.list_groups())]


def test_abort_a_transaction(page, console, producer, topic):
    with Producer(console.address, settings=ProducerSettings(transactional_id=HTML)) as transactional:
        transactional.begin_transaction()
        transactional.send(topic, b"aborted")
        page.goto(f"{console.url}/transactions")
        expect(row(page, HTML)).to_contain_text(f"Ongoing {topic}-0")
        row(page, HTML).get_by_role("link").click()
        submit(page, "Abort transaction")
        with pytest.raises(KafkaError):
            transactional.commit_transaction()
    producer.send(topic, b"kept")
    page.goto(f"{console.url}/topics/{topic}")
    expect(column(page, 5)).to_have_text(["kept", "aborted"])
    expect(page.locator("[data-outcome]")).to_have_text(["aborted"])
    page.get_by_label("Committed only").click()
    expect(column(page, 5)).to_have_text(["kept"])


def test_overview_theme_and_keyboard(page, console, producer, topic):
    def shows_a_rate():
        """Keep writing, because the page shows a burst only until its next refresh."""
        producer.send_many(topic, [b"x"] * 100)
        return any(re.match("[1-9]", rate) for rate in row(page, topic).locator("td").last.all_inner_texts())

    producer.send(topic, b"first")
    page.goto(console.url)
    expect(page.get_by_role("img", name="Throughput over time")).to_be_visible()
    wait_until(shows_a_rate)
    page.get_by_role("button", name="Light / dark").click()
    for keys in ("gb", "j\n", "/log.retention.hours\n"):
        with page.expect_navigation():
            page.keyboard.type(keys)
    expect(column(page, 2)).to_have_text(["168"])
    expect(page.locator("html")).to_have_css("color-scheme", "dark")
