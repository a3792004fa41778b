"""An operator finds the cause of a lag, resets a group, and learns what a deletion costs before confirming it."""

import time

import pytest
from playwright.sync_api import expect

from ottla.client import DeadLetters, ProducerSettings, TopicPartition, sync
from tests.interop.console.actions import apply_reset, column, follow, main, row, submit

pytestmark = pytest.mark.soak

DAY_MS = 86_400_000


def fill(producer, topic, counts, **options):
    for partition, count in enumerate(counts):
        for _ in range(count):
            producer.enqueue(topic, b"v" * 30_000, partition=partition, **options)
    producer.flush()


def test_a_reset_covers_the_partitions_without_a_commit(page, console, admin, producer, topic):
    wide = f"{topic}-wide"
    admin.create_topic(wide, partitions=3)
    fill(producer, wide, [1, 2, 3])
    admin.groups.commit(topic, {TopicPartition(wide, 0): 1})
    page.goto(f"{console.url}/groups/offsets?id={topic}")
    expect(column(page, 6)).to_have_text(["0", "no commit; holds up to 2 records", "no commit; holds up to 3 records"])
    expect(page.locator(".cause")).to_have_text("No member is running.")

    follow(page, "Reset offsets")
    for names in (f"{wide}, missing", f"{wide};{topic}"):
        submit(page, "Preview", {"Topic": names})
        expect(page.get_by_role("alert")).to_be_visible()
        expect(page.get_by_label("Topic", exact=True)).to_have_value(names)
    submit(page, "Preview", {"Move": "end", "Topic": "", "Partition": "1"})
    expect(column(page, 5)).to_have_text(["first commit skips up to 2"])
    submit(page, "Preview", {"Move": "back", "Value": "1", "Partition": ""})
    expect(page.get_by_role("alert")).to_contain_text(f"no offset in {wide}-1, {wide}-2")
    submit(page, "Preview", {"Move": "start"})
    apply_reset(page)
    expect(column(page, 6)).to_have_text(["1", "2", "3"])


@pytest.mark.parametrize("is_queue", [False, True])
def test_a_required_group_that_never_ran_is_reset_from_its_page(page, console, admin, producer, topic, is_queue):
    admin.create_topic(f"{topic}-kept", partitions=1, configs={"ottla.required.groups": topic})
    fill(producer, f"{topic}-kept", [2])
    page.goto(f"{console.url}/groups?q={topic}")
    follow(page, topic)
    follow(page, "Reset offsets")
    if is_queue:
        with page.expect_navigation():
            page.get_by_label("It is a queue").check()
    submit(page, "Preview", {"Move": "end"})
    expect(main(page)).to_contain_text("discards up to 2 waiting jobs" if is_queue else "skips up to 2 unread")
    apply_reset(page)
    assert [one.committed for one in admin.groups.lag(topic)] == [2]
    assert (admin.groups.describe([topic])[topic].group_type == "share") == is_queue


def test_a_queues_pages_count_only_the_jobs_that_wait(page, console, admin, producer, topic):
    fill(producer, topic, [10])
    admin.share_groups.alter_offsets(topic, {TopicPartition(topic, 0): 0})
    with sync.ShareConsumer(console.address, group=topic) as consumer:
        consumer.subscribe(topic)
        jobs = []
        while len(jobs) < 10:
            jobs += consumer.next_batch(1000)
        consumer.accept(*jobs[3:])
    page.goto(f"{console.url}/groups/reset?id={topic}&to=end")
    expect(main(page)).to_contain_text("This discards up to 3 waiting jobs.")
    follow(page, "Delete offsets")
    expect(main(page)).to_contain_text(f"Up to 7 finished jobs of {topic} would run again")
    submit(page, "Delete offsets")
    expect(page.get_by_role("alert")).to_contain_text("would run again")


def test_an_open_transaction_is_found_from_the_lag_and_aborted_on_a_phone(page, console, admin, producer, topic):
    name = f"a-loader-with-a-rather-long-name-{time.time_ns()}"
    admin.groups.commit(topic, {TopicPartition(topic, 0): 0})
    with sync.Producer(console.address, settings=ProducerSettings(transactional_id=name)) as writer:
        writer.begin_transaction()
        writer.send_and_wait(topic, b"open")
        page.set_viewport_size({"width": 390, "height": 800})
        page.goto(f"{console.url}/transactions?q={topic}")
        expect(row(page, name).get_by_role("link", name="Abort")).to_be_in_viewport(ratio=1)
        expect(page.locator("th", has_text="Open for")).to_be_in_viewport(ratio=1)

        page.goto(f"{console.url}/groups/offsets?id={topic}")
        expect(page.locator(".cause").last).to_contain_text(f"The transaction '{name}' has been open for")
        follow(page, "Abort the transaction")
        expect(main(page)).to_contain_text(f"and writes to {topic}-0.")
        form = page.url
        submit(page, "Abort transaction")
        expect(page.get_by_role("status")).to_contain_text("Aborted the transaction")
        expect(page.locator(".cause")).to_have_text(
            f"Only transaction markers and aborted records remain in {topic}-0."
        )
        page.goto(form)
        expect(page.get_by_role("button", name="Abort transaction")).to_have_count(0)
        follow(page, "Back")
        expect(page.locator("h1")).to_have_text(topic)


def test_the_list_of_groups_shows_the_lag_on_a_phone(page, console, admin, producer, topic):
    wide = f"{topic}-wide"
    admin.create_topic(wide, partitions=2)
    fill(producer, wide, [3, 1])
    admin.groups.commit(topic, {TopicPartition(wide, 0): 0})
    admin.delete_records({TopicPartition(wide, 0): 2, TopicPartition(wide, 1): 1})
    page.set_viewport_size({"width": 390, "height": 1200})
    for path in (f"/groups?q={topic}", f"/topics/{wide}/consumers"):
        page.goto(console.url + path)
        expect(column(page, 5)).to_have_text("partial 1 up to 2 missed (partial)")
        expect(column(page, 5)).to_be_in_viewport(ratio=1)


def test_a_preview_of_a_reset_holds_only_for_its_values_and_the_groups_position(page, console, admin, producer, topic):
    fill(producer, topic, [3])
    admin.groups.commit(topic, {TopicPartition(topic, 0): 0})
    page.goto(f"{console.url}/groups/reset?id={topic}&to=start")
    page.get_by_label("Move").select_option("end")
    expect(page.get_by_role("button", name="Move the group")).to_be_disabled()
    submit(page, "Preview")
    fill(producer, topic, [3])
    admin.groups.commit(topic, {TopicPartition(topic, 0): 5})
    apply_reset(page)
    expect(page.get_by_role("alert")).to_contain_text("the group has moved since the preview")
    expect(page.locator("td")).to_have_text([topic, "0", "5", "6", "skips up to 1"])
    apply_reset(page)
    assert [row.committed for row in admin.groups.lag(topic)] == [6]


@pytest.mark.parametrize(
    ("setting", "value", "default"),
    [("retention.ms", DAY_MS, "604800000"), ("retention.bytes", 1_100_000, "-1")],
)
def test_a_lower_limit_counts_its_loss_first(page, console, admin, producer, topic, setting, value, default):
    fill(producer, topic, [40], timestamp_ms=int(time.time() * 1000) - 2 * DAY_MS)
    admin.groups.commit(topic, {TopicPartition(topic, 0): 3})
    page.goto(f"{console.url}/topics/{topic}/settings/{setting}")
    expect(main(page)).to_contain_text(f"The default is {default}.")
    submit(page, "Change setting", {setting: str(value)})
    counts = f"up to 40 records of {topic}. Group '{topic}' has yet to read up to 37 of them."
    expect(page.get_by_role("alert")).to_contain_text(counts)
    submit(page, "Change setting", {setting: str(value + 1), "Continue anyway": True})
    expect(page.get_by_role("alert")).to_contain_text("You have confirmed other values")
    expect(page.get_by_label("Continue anyway")).not_to_be_checked()
    submit(page, "Change setting", {"Continue anyway": True})
    expect(page.get_by_role("status")).to_have_text(f"Saved {setting}.")


def test_deleting_a_topic_counts_its_records_and_a_compacted_one_cannot_be_emptied(
    page, console, admin, producer, topic
):
    table = f"{topic}-table"
    admin.create_topic(table, partitions=1, configs={"cleanup.policy": "compact"})
    fill(producer, table, [5], key=b"k")
    admin.groups.commit(topic, {TopicPartition(table, 0): 1})
    page.goto(f"{console.url}/topics/{table}")
    expect(page.get_by_role("link", name="Empty topic")).to_have_count(0)
    follow(page, "Delete topic")
    expect(main(page)).to_contain_text("This deletes up to 5 records")
    expect(row(page, topic)).to_have_text(f"{topic} up to 4")


def test_dead_letters_show_what_is_finished_and_whether_the_original_is_left(page, console, admin, producer, topic):
    def fail_for(*values):
        def handle(record):
            if record.value in values:
                raise ValueError

        return handle

    letters = DeadLetters(f"{topic}.dead", bad=ValueError)
    for value in (b"mended", b"broken"):
        producer.send_and_wait(topic, value)
    with sync.Consumer(console.address, group=topic) as consumer:
        consumer.subscribe(topic)
        consumer.process(fail_for(b"mended", b"broken"), on_error=letters, until_end=True)
    with sync.Consumer(console.address, group=topic) as consumer:
        consumer.replay(fail_for(b"broken"), letters)
    dead = f"{console.url}/topics/{topic}.dead"
    page.goto(dead)
    expect(row(page, "mended").locator(".badge").last).to_have_text("finished")
    expect(row(page, "broken").locator(".badge").last).to_have_text("unfinished")
    expect(page.locator(".badge", has_text="receipt").first).to_be_visible()
    follow(page, f"{topic}-0@0")
    expect(page.locator("#value")).to_contain_text("mended")

    admin.delete_topic(topic)
    admin.create_topic(topic, partitions=1)
    with sync.Producer(console.address) as fresh:
        fresh.send_and_wait(topic, b"unrelated")
    page.goto(dead)
    follow(page, f"{topic}-0@0")
    expect(main(page)).to_contain_text("The original record is gone.")


def test_j_leads_from_a_records_details_to_the_next_record(page, console, producer, topic):
    fill(producer, topic, [5])
    page.goto(f"{console.url}/topics/{topic}?from=oldest")
    page.locator(".expand").nth(2).click()
    page.locator(".details a").first.focus()
    page.keyboard.press("j")
    expect(page.locator(".record td:first-child a").nth(3)).to_be_focused()
