"""The broker's partitions follow the metadata, even if a change cannot be applied at once."""

import asyncio
import errno
from unittest.mock import patch

from ottla.model import LATEST_TIMESTAMP
from tests.simulation.scripted import simulated

JAFKA = {"ottla.format": "jafka"}


def without_jafka_modules():
    """Fail the first use of the format, as its import does at the limit of open files."""
    error = OSError(errno.EMFILE, "Too many open files")
    return patch("ottla.server.storage.jafka.manager.JafkaLogs.__init__", side_effect=error)


@simulated()
async def test_a_topic_whose_format_could_not_be_imported_is_served_later(world, client):
    broker = world.machine.process.server.broker
    with without_jafka_modules():
        (partition,) = (await client.must(client.create, "t", 1, JAFKA)).partitions
        assert "cannot open the topic t" in broker.health.problems()[0].message
    assert await client.must(client.list_offset, partition, LATEST_TIMESTAMP) == 0
    assert not broker.health.problems()


@simulated()
async def test_a_topic_can_be_deleted_before_it_is_served(world, client):
    broker = world.machine.process.server.broker
    with without_jafka_modules():
        await client.delete(await client.must(client.create, "t", 1, JAFKA))
    await asyncio.sleep(2)
    assert broker.find_topic("t") is None
    assert not broker.health.problems()
