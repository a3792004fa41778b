"""Record pages: transactions, internal topics, mirrors, and searches that share the event loop."""

import asyncio
import json
import re
from contextlib import aclosing

import pytest

from ottla.client import Admin, OffsetAndMetadata, Producer, ProducerSettings, TopicPartition
from ottla.common.config.mirror_mark import MirrorMark
from ottla.common.protocol.internal.consumer_protocol import ConsumerProtocolAssignment, ConsumerProtocolSubscription
from ottla.common.protocol.internal.framing import encode_coordinator_key, encode_versioned
from ottla.common.protocol.internal.group_records import GroupMetadataKey, GroupMetadataValue, MemberMetadata
from ottla.common.records.record import Record
from ottla.server.console.app import Console
from ottla.server.console.pages import selection
from ottla.server.console.queries import browsing
from ottla.server.console.settings import ConsoleSettings
from ottla.toolkit.search import fetching
from ottla.toolkit.search.decoding import Decoder, decoder_for
from tests.server.console.support import rows, text_of, values, visiting


def transactional(broker, name):
    return Producer(broker.address, settings=ProducerSettings(transactional_id=name))


@pytest.mark.parametrize("fetch_bytes", [1, fetching.PARTITION_BYTES])
def test_outcomes_are_marked_on_both_sides_of_an_open_transaction(ottla_broker, monkeypatch, fetch_bytes):
    monkeypatch.setattr(fetching, "PARTITION_BYTES", fetch_bytes)
    ottla_broker.create_topic("t", partitions=1)

    async def write(producer, outcome):
        await producer.begin_transaction()
        await producer.send_and_wait("t", outcome.encode())
        if outcome != "open":
            await (producer.abort_transaction() if outcome == "aborted" else producer.commit_transaction())

    async def marks(client):
        page = await client.get("/topics/t?from=oldest")
        return [(row[4], re.match("[a-z]*", row[5])[0] or "committed") for row in rows(page)]

    async def check():
        async with transactional(ottla_broker, "a") as first, transactional(ottla_broker, "b") as second:
            outcomes = ["committed", "aborted", "committed", "open", "aborted", "committed", "aborted", "open"]
            for index, outcome in enumerate(outcomes):
                await write(first if index <= 3 else second, outcome)
            async with visiting(ottla_broker.address) as client:
                assert await marks(client) == list(zip(outcomes, outcomes, strict=True))
                assert 'data-outcome="aborted"' in (await client.get("/topics/t/records/0/2")).text
                assert await values(client, "/topics/t", committed="on") == ["committed", "committed"]
            await first.abort_transaction()
            await second.abort_transaction()

    asyncio.run(check())


def test_internal_topics_are_decoded_and_searched_as_displayed(ottla_broker):
    ottla_broker.create_topic("t", partitions=1)

    async def check():
        async with Admin(ottla_broker.address) as admin, transactional(ottla_broker, "pay") as producer:
            for group, offset in (("Müller", 41), ("other", 42)):
                await admin.groups.commit(group, {TopicPartition("t", 0): OffsetAndMetadata(offset)})
            await producer.begin_transaction()
            await producer.abort_transaction()
        async with visiting(ottla_broker.address) as client:
            for query in ({"q": '"group": "müller"'}, {"where": "offset < 42"}):
                (value,) = await values(client, "/topics/__consumer_offsets", **query)
                assert value.startswith('{"offset": 41,')
            assert await values(client, "/topics/__transaction_state", where="key.transactional_id = pay")

    asyncio.run(check())


def decode_group_record(key, value):
    return asyncio.run(decoder_for("__consumer_offsets", None).decode(Record(0, 0, key, value)))


def test_a_classic_member_shows_its_subscription():
    member = MemberMetadata(
        subscription=encode_versioned(ConsumerProtocolSubscription(topics=["orders"]), 3),
        assignment=encode_versioned(ConsumerProtocolAssignment(), 3),
    )
    group = GroupMetadataValue(protocol_type="consumer", members=[member, MemberMetadata(subscription=b"?")])
    key, value = decode_group_record(encode_coordinator_key(GroupMetadataKey(group="g")), encode_versioned(group, 3))
    assert json.loads(key.data) == {"type": "GroupMetadata", "group": "g"}
    decoded, malformed = (member["subscription"] for member in json.loads(value.data)["members"])
    assert (decoded["topics"], malformed) == (["orders"], "Pw==")


@pytest.mark.parametrize(("key", "value"), [(None, b"x"), (b"\x7f\x00", b"\0\0"), (b"\0\1\0", None)])
def test_an_undecodable_internal_record_stays_raw_with_a_reason(key, value):
    parts = decode_group_record(key, value)
    assert [part.data for part in parts] == [key, value]
    assert any(part.problem for part in parts)


def test_a_malformed_comparison_keeps_the_form(ottla_broker):
    ottla_broker.create_topic("t")

    async def check():
        async with visiting(ottla_broker.address) as client:
            page = await client.get("/topics/t", params={"where": "<b>"})
            assert page.status_code == 400
            assert 'value="&lt;b&gt;"' in page.text

    asyncio.run(check())


def test_a_search_yields_within_a_batch_and_ends_when_the_visitor_leaves(ottla_broker, monkeypatch):
    examined = []

    class Counting(Decoder):
        async def decode(self, record):
            examined.append(record.offset)
            return await super().decode(record)

    monkeypatch.setattr(selection, "decoder_for", lambda *_: Counting())
    monkeypatch.setattr(browsing, "SLICE_SECONDS", -1)
    ottla_broker.create_topic("t", partitions=1)

    async def leave():
        while len(examined) < 20:
            await asyncio.sleep(0)
        return {"type": "http.disconnect"}

    async def discard(message):
        pass

    async def check():
        async with Producer(ottla_broker.address, settings=ProducerSettings(linger_ms=60_000)) as producer:
            for _ in range(500):
                await producer.enqueue("t", b"x")
            await producer.flush()
        request = {"type": "http", "method": "GET", "path": "/topics/t", "query_string": b"q=absent"}
        async with aclosing(Console(ConsoleSettings(ottla_broker.address))) as console:
            await console(request | {"headers": [(b"host", b"localhost")], "server": ("", 1)}, leave, discard)
            for _ in range(500):
                await asyncio.sleep(0)
        assert 20 <= len(examined) < 40

    asyncio.run(check())


def test_a_mirror_names_its_source_and_offers_no_writes(ottla_broker):
    mark = MirrorMark("cluster", "topic", "<east>:9092").format()

    async def check():
        async with Admin(ottla_broker.address) as admin, visiting(ottla_broker.address) as client:
            await admin.create_topic("copy", configs={"ottla.mirror": mark})
            await admin.create_topic("own")
            assert [row[0] for row in rows(await client.get("/topics"))] == ["copy mirror of <east>:9092", "own"]
            for tab in ("", "/tail", "/partitions", "/consumers", "/settings"):
                text = text_of((await client.get(f"/topics/copy{tab}")).text)
                assert "read-only mirror of <east>:9092" in text
                assert not re.search("Produce|Add partitions", text)
            for action in ("produce", "grow"):
                assert (await client.get(f"/topics/copy/{action}")).status_code == 403
                assert (await client.get(f"/topics/own/{action}")).status_code == 200

    asyncio.run(check())
