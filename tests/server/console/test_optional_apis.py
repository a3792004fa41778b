"""A missing API hides only what needs it."""

import asyncio

from ottla.common.protocol.apis import ApiKey
from ottla.testing import EmbeddedBroker
from tests.server.console.support import submit, visiting

ESSENTIAL = {"API_VERSIONS", "METADATA", "PRODUCE", "FETCH", "LIST_OFFSETS", "INIT_PRODUCER_ID"}
TABS = ("", "/tail", "/records/0/0", "/records/0/0/resend", "/partitions", "/consumers", "/settings", "/grow")


def test_topics_and_brokers_are_shown_with_only_the_apis_for_reading_and_writing():
    async def check(address):
        async with visiting(address) as client:
            assert "espresso" in (await submit(client, "/topics/t/produce", value="espresso")).text
            for path in ("/", "/topics", "/brokers", "/brokers/1", *(f"/topics/t{tab}" for tab in TABS)):
                page = await client.get(path)
                is_hidden = path.endswith(("/consumers", "/settings", "/brokers/1"))
                assert (page.status_code, "Not supported" in page.text) == (200, is_hidden), path
            for path in ("/groups", "/transactions", "/users", "/acls"):
                assert "Not supported by this cluster" in (await client.get(path)).text

    missing = {api.name.title().replace("_", ""): None for api in ApiKey if api.name not in ESSENTIAL}
    with EmbeddedBroker(max_versions=missing) as broker:
        broker.create_topic("t", partitions=1)
        asyncio.run(check(broker.address))
