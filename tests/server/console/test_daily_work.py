"""Emptying a topic, copying a record, what the total lag leaves out, and the order of the Clients page."""

import asyncio
import html
import json
import re
import subprocess
from contextlib import suppress

import pytest

from ottla.client import GroupSettings, TopicPartition, sync
from ottla.errors import UnknownTopicOrPartition
from tests.server.console.support import rows, submit, text_of, visiting
from tests.support.polling import wait_until
from tests.support.process import OTTLA
from tests.support.web import request, serve_with_http


@pytest.fixture
def broker(ottla_broker):
    ottla_broker.create_topic("t", partitions=3)
    for partition in (0, 0, 1):
        ottla_broker.produce("t", "v", partition=partition)
    return ottla_broker


def visit(broker, action):
    async def run():
        async with visiting(broker.address) as client:
            return await action(client)

    return asyncio.run(run())


def beginnings(broker):
    with sync.Admin(broker.address) as admin:
        found = admin.list_offsets({TopicPartition("t", number): -2 for number in range(3)})
    return [found[key].offset for key in sorted(found)]


def test_a_topic_is_emptied_once_its_name_is_typed(broker):
    refused = visit(broker, lambda client: submit(client, "/topics/t/empty", confirm="u"))
    assert (refused.status_code, beginnings(broker)) == (400, [0, 0, 0])
    emptied = visit(broker, lambda client: submit(client, "/topics/t/empty", confirm="t"))
    assert "Emptied topic t." in emptied.text
    assert beginnings(broker) == [2, 1, 0]


def test_the_form_counts_the_records_and_names_the_groups_that_have_not_read_them(broker):
    broker.produce("other", "v")
    with sync.Admin(broker.address) as admin:
        for group, offsets in {"done": [2, 1], "<behind>": [0, 1, 0], "one-commit": [2]}.items():
            admin.groups.commit(group, {TopicPartition("t", number): offset for number, offset in enumerate(offsets)})
        admin.groups.commit("elsewhere", {TopicPartition("other", 0): 0})
    settings = GroupSettings(group_id="no-commit", enable_auto_commit=False)
    with sync.Consumer(broker.address, group=settings, auto_offset_reset="earliest") as consumer:
        consumer.subscribe("t")
        next(iter(consumer))
        page = visit(broker, lambda client: client.get("/topics/t/empty"))
    assert "This deletes up to 3 records" in page.text
    assert rows(page) == [["no-commit", "up to 3"], ["<behind>", "up to 2"], ["one-commit", "up to 1"]]


@pytest.mark.parametrize(
    ("api", "text"), [("ListGroups", "groups that could not be checked"), ("OffsetFetch", "g unknown")]
)
def test_a_topic_can_be_emptied_although_its_groups_cannot_be_checked(broker, api, text):
    with sync.Admin(broker.address) as admin:
        admin.groups.commit("g", {TopicPartition("t", 0): 0})
    broker.faults.error(api, "GROUP_AUTHORIZATION_FAILED")
    assert text in text_of(visit(broker, lambda client: client.get("/topics/t/empty")).text)
    visit(broker, lambda client: submit(client, "/topics/t/empty", confirm="t"))
    assert beginnings(broker) == [2, 1, 0]


def test_records_are_counted_only_until_the_form_is_confirmed(broker):
    mistyped = visit(broker, lambda client: submit(client, "/topics/t/empty", confirm="u"))
    assert "This deletes up to 3 records" in mistyped.text
    broker.faults.error("DeleteRecords", "POLICY_VIOLATION")
    failed = visit(broker, lambda client: submit(client, "/topics/t/empty", confirm="t"))
    assert (failed.is_error, "This deletes" in failed.text) == (True, False)


def test_records_that_are_deleted_already_do_not_count_as_unread(broker):
    with sync.Admin(broker.address) as admin:
        admin.groups.commit("g", {TopicPartition("t", 0): 0})
        admin.delete_records({TopicPartition("t", 0): 2})
    assert rows(visit(broker, lambda client: client.get("/topics/t/empty"))) == [["g", "up to 1"]]


@pytest.mark.parametrize(("name", "reason"), [("prices", "cleanup.policy=compact"), ("_schemas", "internal topic")])
def test_a_topic_that_cannot_be_emptied_offers_no_form(broker, name, reason):
    with sync.Admin(broker.address) as admin:
        admin.create_topic(name, configs={"cleanup.policy": "compact"})
    page = visit(broker, lambda client: client.get(f"/topics/{name}/empty"))
    assert (page.status_code, reason in page.text, 'name="confirm"' in page.text) == (400, True, False)


def test_the_stored_bytes_are_copied_in_every_view(broker):
    key, message_pack = '{"id":7,"name":"\\u00fc"}', b"\x81\xa2id\x07"
    broker.produce("t", message_pack, key=key, partition=2, headers={"a": "[1,\r\n2]", "b": b"\0\1", "c": None})
    for view in ("auto", "text", "hex"):
        page = visit(broker, lambda client, view=view: client.get(f"/topics/t/records/2/0?view={view}")).text
        buttons = re.findall(r'data-copy="([^"\r]*)"[^>]*>Copy ([^<]*)', page)  # a browser drops a literal CR
        assert {label: html.unescape(text) for text, label in buttons[:-1]} == {
            "key": key,
            "value as hex": message_pack.hex(),
            "decoded value": '{"id": 7}',
            "header": "[1,\r\n2]",
            "header as hex": "0001",
        }


def test_a_record_is_offered_for_copying_unless_that_would_be_incomplete(broker):
    value = '"><script>\r\n'
    with sync.Producer(broker.address) as producer:
        producer.send("t", value.encode(), key=b"k", partition=2)
        producer.send("t", b"x" * 300_000, key=b"k", partition=2)
    small, large = (visit(broker, lambda client, n=n: client.get(f"/topics/t/records/2/{n}")).text for n in (0, 1))
    copied = json.loads(html.unescape(re.findall(r'data-copy="([^"]*)"', small)[-1]))
    assert (copied["key"], copied["value"], copied["offset"]) == ("k", value, 0)
    assert re.findall(r">Copy (\w+)", small) == ["key", "value", "record"]
    assert re.findall(r">Copy (\w+)", large) == ["key"]


@pytest.mark.slow
@pytest.mark.parametrize("committed", [1, 3])
def test_the_total_lag_says_if_it_leaves_out_partitions_without_a_commit(broker, committed):
    with sync.Admin(broker.address) as admin:
        admin.groups.commit("g", {TopicPartition("t", number): 0 for number in range(committed)})
    for path, note in (
        ("/groups/offsets?id=g", "The total lag leaves out 2 partitions without a commit."),
        ("/groups", "partial 2"),
        ("/topics/t/consumers", "partial 2"),
        ("/", "The total lag leaves out partitions without a commit, in 1 group."),
    ):
        text = text_of(visit(broker, lambda client, path=path: client.get(path)).text)
        assert note in text if committed == 1 else not re.search("leaves out|partial", text)


@pytest.mark.slow
def test_live_clients_come_first_and_an_automatic_creation_is_no_failure(tmp_path):
    with serve_with_http(tmp_path) as server, sync.Producer(server.address) as producer:
        producer.send("created", b"v")
        subprocess.run([*OTTLA, "produce", "typed", "-b", server.address], input=b"v", capture_output=True, check=True)
        assert "UNKNOWN_TOPIC" not in request(server, "/clients").text

        with sync.Admin(server.address) as admin, suppress(UnknownTopicOrPartition):
            admin.describe_topic("missing")
        wait_until(lambda: ">closed " in request(server, "/clients").text, "the connection has closed")
        page = request(server, "/clients").text
        assert page.rindex("open for") < page.index(">closed ") < page.index("<code>missing")
