"""A user with few permissions is led only to pages that it may see, and is told what it lacks."""

import html
import re
from contextlib import asynccontextmanager

import pytest

from ottla.client import Producer, TopicPartition
from tests.common.security.support import asynchronous
from tests.server.console.support import form_of, submit, text_of
from tests.support.acls import Needs, replace_acls
from tests.support.registry import avro
from tests.support.secured import ANN, secured

RESEND = "/topics/t/records/0/0/resend"


@asynccontextmanager
async def permitted(needs):
    """Yield the services and ann's client. The topic `t` has a record and the group `g`, and `copies` is empty."""
    async with secured() as services:
        for topic in ("t", "copies"):
            await services.admin.create_topic(topic, partitions=1)
        async with Producer(services.running.address, cluster=services.admin.cluster.settings) as producer:
            await producer.send_and_wait("t", b"v", key=b"k")
        await services.admin.groups.commit("g", {TopicPartition("t", 0): 1})
        grant(services, needs)
        yield services, await services.visitor(await services.console(), "ann")


def grant(services, needs):
    replace_acls(services.broker, Needs(needs, ANN, {}).sufficient()[0])


async def assert_leads_to_no_refusal(client, page):
    assert page.status_code == 200, text_of(page.text)
    for href in set(re.findall(r'<a [^>]*href="([^"#]+)"', page.text)):
        link = page.url.join(html.unescape(href))
        if link.path.startswith("/topics/"):
            assert (await client.get(link)).status_code != 403, link


@pytest.mark.parametrize(
    ("needs", "path", "fields", "notice"),
    [
        ("WRITE topic:t", "/topics/t/produce", {"value": "v"}, "Produced to partition 0 at offset 1."),
        ("READ topic:t, WRITE topic:copies", RESEND, {"target": "copies"}, "Produced to partition 0 at offset 0."),
        ("CREATE topic:new", "/topics-create", {"name": "new"}, "Created topic new."),
        ("CREATE topic:new, WRITE topic:new", "/topics-create", {"name": "new"}, "Created topic new."),
        ("DELETE topic:t", "/topics/t/empty", {"confirm": "t"}, "Emptied topic t."),
        ("DELETE topic:t", "/topics/t/delete", {"confirm": "t"}, "Deleted topic t."),
        ("ALTER_CONFIGS topic:t", "/topics/t/settings/max.message.bytes", {"value": "2000000"}, "Saved"),
    ],
)
@asynchronous
async def test_a_form_and_its_success_lead_to_pages_that_the_user_may_see(needs, path, fields, notice):
    async with permitted(needs) as (_, ann):
        await assert_leads_to_no_refusal(ann, await ann.get(path))
        done = await submit(ann, path, **fields)
        assert notice in done.text
        await assert_leads_to_no_refusal(ann, done)


@asynchronous
async def test_a_finished_resend_links_to_a_page_of_its_target_that_the_user_may_see():
    async with permitted("READ topic:t, WRITE topic:copies") as (_, ann):
        done = await submit(ann, (await submit(ann, "/topics/t/resend", target="copies")).url)
        assert "All matches were sent to copies." in text_of(done.text)
        await assert_leads_to_no_refusal(ann, done)


@pytest.mark.parametrize("left", ["DESCRIBE topic:copies", "DESCRIBE topic:copies, WRITE topic:t", ""])
@asynchronous
async def test_a_writer_that_has_lost_its_permission_is_told_the_one_on_the_topic(left):
    async with permitted("READ topic:t, WRITE topic:copies") as (services, ann):
        preview = await submit(ann, "/topics/t/resend", target="copies")
        forms = {path: form_of(await ann.get(path)) for path in ("/topics/copies/produce", RESEND, preview.url)}
        grant(services, f"READ topic:t,{left}")
        for path, form in forms.items():
            text = text_of((await ann.post(path, data=form | {"target": "copies"}, follow_redirects=True)).text)
            assert "needs the Write permission on topic 'copies'" in text, path
            assert "CLUSTER_AUTHORIZATION_FAILED" not in text


@asynchronous
async def test_a_resend_suggests_only_a_target_that_the_user_may_write_to():
    async with permitted("READ topic:t, WRITE topic:copies") as (services, ann):
        assert form_of(await ann.get(RESEND))["target"] == ""
        grant(services, "READ topic:t, WRITE topic:t")
        assert form_of(await ann.get(RESEND))["target"] == "t"


@asynchronous
async def test_a_list_that_permissions_can_shorten_says_so():
    async with permitted("READ topic:t") as (services, ann):
        for path in ("/topics/t/consumers", "/groups", "/"):
            assert "No groups that you may see" in (await ann.get(path)).text, path
        assert "This page covers only the topics, groups and transactions" in (await ann.get("/")).text

        grant(services, "READ topic:t, DESCRIBE group:g")
        registry = services.registry()
        await services.caller(registry, "root").post("/subjects/t-value/versions", json=avro("A"))
        reader = await services.visitor(await services.console(services.serve(registry)), "ann")
        lists = ("/topics", "/topics?q=absent", "/groups", "/topics/t/consumers", "/groups/offsets?id=g")
        for path in (*lists, "/transactions", "/schemas", "/schemas/id?id=1"):
            assert "This list may be incomplete" in (await reader.get(path)).text, path


@asynchronous
async def test_a_complete_list_of_groups_has_no_remark():
    async with permitted("READ topic:t, DESCRIBE cluster") as (_, ann):
        for path in ("/topics/t/consumers", "/groups"):
            text = text_of((await ann.get(path)).text)
            assert ("1 group" in text, "incomplete" in text) == (True, False)
