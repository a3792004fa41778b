"""No id is given out twice, although a copy of the data was put back or a client tries to delete the schemas."""

import asyncio
from unittest.mock import patch

import pytest

from ottla.client import TopicPartition, sync
from ottla.client.admin.configs import ConfigResource
from ottla.errors import PolicyViolation
from ottla.server.storage.logdir.directory import DirectoryError
from tests.simulation.clients.producers import Producer
from tests.simulation.scripted import simulated
from tests.support.registry import serve_with_registry


async def new_producer_id(world):
    producer = Producer(world, f"producer{next(world.model.serials)}")
    await producer.retry(producer.initialize)
    producer.kill()
    return producer.identity[0]


@pytest.mark.parametrize("has_failed_start", [False, True])
@simulated()
async def test_a_producer_from_before_a_rollback_keeps_its_id_to_itself(world, client, has_failed_start):
    machine = world.machine
    await machine.stop()
    copy = machine.disk.lose_unsynced()
    await machine.start()
    await asyncio.sleep(5)
    earlier_ids = [await new_producer_id(world) for _ in range(3)]
    await machine.stop()
    machine.disk = copy
    if has_failed_start:  # it ends after it has begun a new epoch of the metadata log
        with patch("ottla.server.engines.local.write_stamps", side_effect=DirectoryError("the disk fails")):
            assert await machine.start() is not None
    assert await machine.start() is None
    assert await new_producer_id(world) > max(earlier_ids)


@pytest.mark.slow
def test_a_broker_that_serves_the_registry_keeps_its_topic(tmp_path):
    with serve_with_registry(tmp_path) as broker, sync.Admin(broker.address) as admin:
        broker.api.register("pay-value", {"schema": '"string"'})
        with pytest.raises(PolicyViolation, match="restart the broker without its registry"):
            admin.delete_topic("_schemas")
        with pytest.raises(PolicyViolation, match="must not include delete"):
            admin.alter_configs({ConfigResource.topic("_schemas"): {"cleanup.policy": "compact,delete"}})
        with pytest.raises(PolicyViolation):
            admin.delete_records({TopicPartition("_schemas", 0): 1})
