"""What a page announces is what then happens. These tests also run against Apache Kafka."""

import os
import time

import pytest
from playwright.sync_api import expect

from ottla.client import ProducerSettings, TopicPartition, sync
from ottla.client.admin import ConfigResource
from tests.interop.console.actions import apply_reset, column, follow, main, row, submit
from tests.support.polling import wait_until
from tests.toolkit.manage.support import produce_without_timestamps

pytestmark = pytest.mark.soak

DAY_MS = 86_400_000
IS_OTTLA = os.environ.get("OTTLA_INTEROP_BROKER", "ottla") == "ottla"


def send(producer, topic, count, **options):
    for _ in range(count):
        producer.enqueue(topic, b"v", **options)
    producer.flush()


def run_jobs(console, admin, queue):
    jobs = []
    with sync.ShareConsumer(console.address, group=queue) as worker:
        worker.subscribe(queue)
        worker.process(jobs.append, until_end=True)
    wait_until(lambda: not admin.groups.describe([queue])[queue].members)
    return len(jobs)


def committed(admin, group):
    return [one.committed for one in admin.groups.lag(group)]


@pytest.mark.parametrize("action", ["Delete group", "Delete offsets"])
def test_a_deleted_queue_runs_the_jobs_again_that_its_warning_has_counted(
    page, console, admin, producer, topic, action
):
    send(producer, topic, 30)
    assert run_jobs(console, admin, topic) == 30
    send(producer, topic, 4)
    page.goto(f"{console.url}/groups/offsets?id={topic}")
    follow(page, action)
    expect(main(page)).to_contain_text(f"Up to 30 finished jobs of {topic} would run again")
    expect(main(page)).to_contain_text(f"ottla groups reset {topic} --to end")
    expect(main(page)).not_to_contain_text("never")
    submit(page, action)
    submit(page, action, {"Continue anyway": True})
    assert run_jobs(console, admin, topic) == 34


def test_the_reset_that_the_warning_names_discards_the_waiting_jobs(page, console, admin, producer, topic):
    send(producer, topic, 3)
    assert run_jobs(console, admin, topic) == 3
    send(producer, topic, 4)
    admin.alter_configs({ConfigResource.group(topic): {"share.auto.offset.reset": "latest"}})
    page.goto(f"{console.url}/groups/delete?id={topic}")
    expect(main(page)).to_contain_text(f"Up to 4 waiting jobs of {topic} would never run")
    expect(main(page)).not_to_contain_text("run again")
    page.goto(f"{console.url}/groups/reset?id={topic}&to=end")
    apply_reset(page)
    assert run_jobs(console, admin, topic) == 0


def test_a_preview_whose_offsets_have_been_trimmed_is_replaced(page, console, admin, producer, topic):
    send(producer, topic, 10)
    admin.groups.commit(topic, {TopicPartition(topic, 0): 8})
    page.goto(f"{console.url}/groups/reset?id={topic}&to=start")
    expect(column(page, 5)).to_have_text("rereads up to 8")
    admin.delete_records({TopicPartition(topic, 0): 5})
    apply_reset(page)
    expect(page.get_by_role("alert")).to_contain_text(f"Nothing was reset, because {topic}-0 no longer has the offset")
    expect(column(page, 4)).to_have_text("5")
    assert committed(admin, topic) == [8]
    apply_reset(page)
    assert committed(admin, topic) == [5]


def test_after_back_the_button_and_the_form_name_the_preview_that_is_shown(page, console, admin, producer, topic):
    send(producer, topic, 3)
    admin.groups.commit(topic, {TopicPartition(topic, 0): 1})
    page.goto(f"{console.url}/groups/reset?id={topic}&to=end")
    submit(page, "Preview", {"Move": "start"})
    expect(page.locator("#apply")).to_have_text("Move the group to the start in 1 partition")
    page.go_back()
    expect(page.locator("#apply")).to_have_text("Move the group to the end in 1 partition")
    expect(page.get_by_label("Move")).to_have_value("end")
    apply_reset(page)
    assert committed(admin, topic) == [3]


def test_a_shorter_retention_counts_the_records_without_a_timestamp(page, console, admin, producer, topic):
    produce_without_timestamps(console.address, topic, 100)
    send(producer, topic, 5, timestamp_ms=int(time.time() * 1000) - 2 * DAY_MS)
    admin.groups.commit(topic, {TopicPartition(topic, 0): 5})
    page.goto(f"{console.url}/topics/{topic}/settings/retention.ms")
    submit(page, "Change setting", {"retention.ms": str(DAY_MS)})
    expect(page.get_by_role("alert")).to_have_text(
        f"Likely mistake: the change permanently deletes up to 105 records of {topic}. "
        f"Group '{topic}' has yet to read up to 100 of them. "
        "Records that arrive before you confirm are not counted. "
        "The count includes what expires in the next 10 minutes. "
        "To go ahead, tick “Continue anyway”."
    )


def test_a_count_of_offsets_is_not_shown_as_an_exact_count_of_jobs(page, console, admin, producer, topic):
    with sync.Producer(console.address, settings=ProducerSettings(transactional_id=topic)) as writer:
        for _ in range(3):
            with writer.transaction():
                writer.send(topic, b"job")
    admin.share_groups.alter_offsets(topic, {TopicPartition(topic, 0): 0})
    wait_until(lambda: admin.groups.lag(topic)[0].high_watermark == 6)
    page.goto(f"{console.url}/groups/offsets?id={topic}")
    expect(page.locator(".stats .card", has_text="Waiting jobs").locator("dd")).to_have_text("up to 6")
    for path, number in ((f"/topics?q={topic}", 5), (f"/topics/{topic}/partitions", 7)):
        page.goto(console.url + path)
        expect(column(page, number)).to_have_text("up to 6")


def test_the_overview_shows_first_a_running_group_that_a_transaction_holds_back(
    page, console, local_console, admin, producer, topic
):
    busy = f"{topic}-busy"
    admin.create_topic(busy, partitions=1)
    send(producer, busy, 500)
    for number in range(7):
        admin.groups.commit(f"idle-{number}", {TopicPartition(busy, 0): 0})
    admin.groups.commit("ledger", {TopicPartition(topic, 0): 0})
    settings = ProducerSettings(transactional_id="till", transaction_timeout_ms=600_000)
    with (
        sync.Producer(console.address, settings=settings) as writer,
        sync.Consumer(console.address, group="ledger", enable_auto_commit=False) as reader,
    ):
        writer.begin_transaction()
        writer.send_and_wait(topic, b"open")
        reader.subscribe(topic)
        wait_until(lambda: not reader.next_batch(100) and admin.groups.describe(["ledger"])["ledger"].state == "Stable")

        page.goto(f"{local_console.url}/groups?q=ledger")
        expect(row(page, "ledger")).to_contain_text("The transaction 'till' has been open for")
        page.goto(local_console.url)
        expect(page.locator(".message.good")).to_have_count(int(IS_OTTLA))  # Kafka does not report its problems

        local_console.clock.ahead_ms = 8 * 60_000
        first = page.locator("section", has_text="Groups furthest behind").locator("tbody tr").first
        expect(first).to_contain_text("ledger")
        expect(first).to_contain_text("May be held back")
        expect(first).to_contain_text("The transaction 'till' has been open for")
        expect(page.locator(".stuck")).to_contain_text("The group ledger may be held back.")
        expect(page.locator(".message.good")).to_have_count(0)
        follow(page, "Abort the transaction")
        submit(page, "Abort transaction")
        page.goto(local_console.url)
        expect(page.locator(".stuck")).to_have_count(0)
