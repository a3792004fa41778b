"""A request whose login has ended says what was not done, and the next login leads back to the same place."""

import asyncio
import logging

import pytest

from ottla.acls import Acl, Operation, Resource
from ottla.client import Producer, TopicPartition
from ottla.server.console import resending
from tests.common.security.support import asynchronous
from tests.server.console.support import form_of, submit, text_of
from tests.support.acls import replace_acls
from tests.support.polling import until
from tests.support.secured import ANN, secured


async def fill(services, count):
    """Give the topic `t` some records, and let ann use all topics."""
    replace_acls(services.broker, [Acl(ANN, Operation.ALL, Resource.TOPIC, "*")])
    for topic in ("t", "copy"):
        await services.admin.create_topic(topic, partitions=1)
    async with Producer(services.running.address, cluster=services.admin.cluster.settings) as producer:
        for _ in range(count):
            await producer.send_and_wait("t", b"v")


async def length(services, topic):
    (row,) = await services.admin.groups.lag("nobody", [TopicPartition(topic, 0)])
    return row.high_watermark


async def log_in_again(visitor, page):
    form = form_of(page) | {"user": "ann", "password": "changed"}
    return await visitor.post(page.url, data=form, follow_redirects=True)


@pytest.mark.parametrize(
    ("method", "path", "undone", "place"),
    [
        ("GET", "/topics?q=t", "", "/topics?q=t"),
        ("POST", "/topics/t/produce", "The form was not sent", "/topics/t/produce"),
        ("GET", "/topics/t/tail?cursor=0:1", "The live tail was interrupted", "/topics/t/tail?cursor=0:1"),
        ("GET", "/topics/t/export?q=v&format=csv", "Nothing was downloaded", "/topics/t?q=v"),
        ("GET", "/topics/t/records/0/0?download=value", "Nothing was downloaded", "/topics/t/records/0/0"),
    ],
)
@asynchronous
async def test_the_login_page_says_what_was_not_done_and_leads_back(method, path, undone, place):
    async with secured() as services:
        await fill(services, 1)
        ann = await services.visitor(await services.console(), "ann")
        await services.admin.users.set_password("ann", "changed")
        for _ in range(2):  # the first request finds the password changed, and the second the login unknown
            form = {"data": {"csrf": ann.csrf, "value": "new"}} if method == "POST" else {}
            page = await ann.request(method, path, **form, follow_redirects=True)
            assert f"Your login has ended. {undone}" in text_of(page.text)
            assert page.status_code == (403 if "download" in undone else 200)
        back = await log_in_again(ann, page)
        assert (back.url.raw_path.decode(), undone in back.text) == (place, True)
        assert await length(services, "t") == 1


@asynchronous
async def test_a_form_without_a_login_is_read_to_its_end_for_the_sake_of_a_proxy():
    chunks = [b"value=", b"x" * 500_000, b"x" * 500_000]

    async def body():
        while chunks:
            yield chunks.pop(0)

    async with secured() as services:
        response = await services.client(await services.console()).post("/topics/t/produce", content=body())
    assert (response.status_code, chunks) == (303, [])


@asynchronous
async def test_a_first_visit_and_a_logout_hear_of_no_ended_login():
    async with secured() as services:
        console = await services.console()
        assert (
            'message warn">' not in (await services.client(console).get("/topics/t/tail", follow_redirects=True)).text
        )
        ann = await services.visitor(console, "ann")
        await services.admin.users.set_password("ann", "changed")
        await ann.get("/topics")
        page = await ann.post("/logout", data={"csrf": ann.csrf}, follow_redirects=True)
        assert (page.url.raw_path, "has ended" in page.text) == (b"/login", False)


@pytest.mark.parametrize("is_open", [False, True], ids=["closed page", "open page"])
@asynchronous
async def test_a_resend_ends_with_its_login_and_reports_exactly_what_it_has_sent(is_open, monkeypatch, caplog):
    monkeypatch.setattr(resending, "CHUNK_RECORDS", 2)
    has_paused, may_go_on, send_chunk = asyncio.Event(), asyncio.Event(), resending.Resend._send_chunk

    async def send_and_pause(*arguments):
        await send_chunk(*arguments)
        has_paused.set()
        await may_go_on.wait()

    monkeypatch.setattr(resending.Resend, "_send_chunk", send_and_pause)
    async with secured() as services:
        await fill(services, 6)
        console = await services.console()
        ann, root = await services.visitor(console, "ann"), await services.visitor(console, "root")
        preview = await submit(ann, "/topics/t/resend", target="copy")
        monkeypatch.setattr("ottla.server.console.pages.resend.PATIENCE_SECONDS", 0)
        await ann.post(preview.url, data=form_of(preview))
        await has_paused.wait()
        await services.admin.users.set_password("ann", "changed")
        services.running.advance(1)
        if is_open:
            await ann.get(preview.url)
        may_go_on.set()
        result = "resent 2 of 6 records from t to copy"
        await until(lambda: f"the user 'ann' {result}" in caplog.text)
        assert await length(services, "copy") == 2
        back = await log_in_again(ann, await ann.get(preview.url, follow_redirects=True))
        assert result in back.text and "the unsent matches begin at t-0@2" in back.text
        assert "resent" not in (await root.get(preview.url)).text


@asynchronous
async def test_a_successful_resend_is_logged(caplog):
    caplog.set_level(logging.INFO, "ottla.server.console")
    async with secured() as services:
        await fill(services, 2)
        ann = await services.visitor(await services.console(), "ann")
        await submit(ann, (await submit(ann, "/topics/t/resend", target="copy")).url)
    assert [record.message.partition(";")[0] for record in caplog.records if record.name == "ottla.server.console"] == [
        "the user 'ann' began to resend 2 records from t to copy",
        "the user 'ann' resent 2 of 2 records from t to copy",
    ]
