"""A confirmation is valid only for what the page has shown."""

import asyncio
import re

import pytest

from ottla.client import Admin, ShareConsumer, TopicPartition
from ottla.client.admin import ConfigResource
from tests.server.console.support import confirm, form_of, submit, text_of, visiting

T0 = TopicPartition("t", 0)
HOUR_MS = 3_600_000
REQUIRED = "ottla.required.groups"


def run(broker, check):
    async def visit():
        async with visiting(broker.address) as client, Admin(broker.address) as admin:
            await check(client, admin)

    asyncio.run(visit())


def test_another_retention_than_the_one_that_was_warned_of_gets_its_own_count(ottla_broker):
    ottla_broker.create_topic("t", partitions=1)
    for hours in (30, 2, 2):
        ottla_broker.produce("t", "v", timestamp_ms=ottla_broker.now_ms - hours * HOUR_MS)

    async def check(client, admin):
        day = await submit(client, "/topics/t/settings/retention.ms", value=str(24 * HOUR_MS))
        assert "Likely mistake: the change permanently deletes up to 1 record" in text_of(day.text)
        hour = await confirm(client, day, value=str(HOUR_MS))
        assert "deletes up to 3 records" in text_of(hour.text)
        assert ("checked" in hour.text, ottla_broker.requests("IncrementalAlterConfigs")) == (False, [])
        assert "Saved retention.ms" in (await confirm(client, hour)).text

    run(ottla_broker, check)


@pytest.mark.parametrize(
    ("path", "warned", "changed"),
    [
        ("/topics-create", {"name": "new", "settings": "retention.ms=7"}, {"settings": "retention.bytes=7"}),
        ("/topics/_schemas/produce", {"key": "k", "value": "v"}, {"key": "other"}),
        ("/groups/forget?id=queue", {"topic": "t"}, {"topic": "_schemas"}),
    ],
)
def test_no_form_takes_a_confirmation_for_other_values_or_without_a_warning(ottla_broker, path, warned, changed):
    async def check(client, admin):
        for topic in ("t", "_schemas"):
            ottla_broker.produce(topic, "v", key="k", partition=0)
            await admin.share_groups.alter_offsets("queue", {TopicPartition(topic, 0): 0})
        stopped = await submit(client, path, **warned, anyway="on")
        again = await confirm(client, stopped, **changed)
        assert [page.status_code for page in (stopped, again, await confirm(client, again))] == [400, 400, 200]

    run(ottla_broker, check)


def test_a_warning_has_all_that_its_confirmation_covers(ottla_broker):
    ottla_broker.create_topic("t", partitions=1, configs={REQUIRED: "g"})
    ottla_broker.produce("t", "v")

    async def check(client, admin):
        changed = text_of((await submit(client, f"/topics/t/settings/{REQUIRED}", value="a;b")).text)
        assert "as the name of one group" in changed and "the required group 'g' has not read" in changed
        created = await submit(client, "/topics-create", name="u", settings=f"{REQUIRED}=a;b\nretention.ms=7")
        assert "as the name of one group" in created.text and "counts milliseconds" in created.text

    run(ottla_broker, check)


@pytest.mark.parametrize("finished", [range(4), range(1, 4), []], ids=["all", "behind a stuck job", "none"])
def test_a_reset_holds_only_while_the_queue_has_finished_no_further_job(ottla_broker, finished):
    ottla_broker.create_topic("t", partitions=1)
    ottla_broker.produce("t", "first")

    async def check(client, admin):
        await admin.share_groups.alter_offsets("queue", {T0: 0})
        preview = await client.get("/groups/reset?id=queue&to=end")
        for _ in range(3):
            ottla_broker.produce("t", "later")
        async with ShareConsumer(ottla_broker.address, group="queue") as worker:
            await worker.subscribe("t")
            jobs = []
            while len(jobs) < 4:
                jobs += await worker.next_batch()
            await worker.accept(*(job for job in jobs if job.offset in finished))
        before = await admin.share_groups.offsets("queue")
        page = await client.post(preview.url, data=form_of(preview))
        if finished:
            assert (page.status_code, await admin.share_groups.offsets("queue")) == (409, before)
            assert "has moved since the preview" in page.text
            page = await client.post(preview.url, data=form_of(page))
        assert page.status_code == 303
        assert (await admin.share_groups.offsets("queue"))[T0].start_offset == (4 if finished else 1)

    run(ottla_broker, check)


def test_a_time_with_a_unit_is_refused_with_the_number_to_type(ottla_broker):
    ottla_broker.create_topic("t")

    async def check(client, admin):
        for text, number in (("7d", 604_800_000), ("1.5 h", 5_400_000), ("30 Days", 2_592_000_000)):
            page = await submit(client, "/topics/t/settings/retention.ms", value=text)
            assert f"for {text}, write {number}" in page.text
        assert "write 604800000" in (await submit(client, "/topics-create", name="u", settings="retention.ms=7d")).text
        resource = ConfigResource.topic("t")
        assert (await admin.describe_configs([resource]))[resource]["retention.ms"].is_default

    run(ottla_broker, check)


def notice_of(response):
    return text_of(re.search(r'<p class="message good" role="status">.*?</p>', response.text)[0])


def test_after_a_confirmed_step_the_notice_says_only_what_was_done(ottla_broker):
    async def check(client, admin):
        warning = await submit(client, "/topics-create", name="new", settings="retention.ms=7")
        assert "Likely mistake" in warning.text
        done = await confirm(client, warning)
        assert (notice_of(done), "Likely mistake" in done.text) == ("Created topic new.", False)

    run(ottla_broker, check)


@pytest.mark.parametrize(
    ("name", "notice"), [("g" * 400, f"Deleted group {'g' * 400}."), ("é" * 600, "Done.")], ids=len
)
def test_a_notice_is_never_cut_in_the_middle(ottla_broker, name, notice):
    ottla_broker.create_topic("t", partitions=1)

    async def check(client, admin):
        await admin.groups.commit(name, {T0: 0})
        assert notice_of(await submit(client, f"/groups/delete?id={name}")) == notice

    run(ottla_broker, check)


@pytest.mark.parametrize(
    ("query", "kind", "group_type"),
    [("", "a consumer group, which a queue's workers cannot join", "classic"), ("&share=on", "a queue", "share")],
)
def test_a_reset_says_which_kind_of_group_it_creates(ottla_broker, query, kind, group_type):
    ottla_broker.create_topic("t", partitions=1, configs={REQUIRED: "new"})
    path = f"/groups/reset?id=new&to=start{query}"

    async def check(client, admin):
        assert f"does not exist yet, so the reset creates it as {kind}" in text_of((await client.get(path)).text)
        assert f"The group was created as {kind}" in notice_of(await submit(client, path))
        assert (await admin.groups.describe(["new"]))["new"].group_type == group_type
        assert "does not exist yet" not in (await client.get(path)).text
        assert notice_of(await submit(client, path)) == "The offsets were reset."

    run(ottla_broker, check)
