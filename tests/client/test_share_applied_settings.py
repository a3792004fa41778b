"""A queue fetches only once its leader has applied the group's settings. Apache Kafka shows them earlier."""

import asyncio

import pytest

from ottla.acls import CLUSTER_NAME, Acl, Operation, Resource
from ottla.client import Admin, ShareConsumer, TopicPartition, sync
from ottla.client.admin import ConfigResource, ResourceType
from ottla.client.share.applied_settings import PATIENCE_SECONDS
from ottla.client.share.group_setup import SAFE_SETTINGS
from ottla.common.protocol.apis import ApiKey
from ottla.errors import ClusterAuthorizationFailed, LeaderNotAvailable, UnknownServerError
from tests.client.worker.queues import with_acls
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged


class Kafka:
    """Makes the simulated broker respond as an Apache Kafka whose epoch rises only when the test says so."""

    def __init__(self, script, error_code=0):
        self.epoch = 100
        self._error_code = error_code
        script.stage.network.edits = {ApiKey.API_VERSIONS: self._set_epoch, ApiKey.DESCRIBE_CONFIGS: self._hide_report}

    def _set_epoch(self, response):
        response.finalized_features_epoch = self.epoch

    def _hide_report(self, response):
        for result in response.results:
            if result.resource_type == ResourceType.BROKER:
                result.error_code, result.configs = self._error_code, []


async def prepare_group(*, settings, positions=()):
    async with Admin(PLAIN_ADDRESS) as admin:
        if settings:
            await admin.alter_configs({ConfigResource.group("g"): SAFE_SETTINGS})
        if positions:
            await admin.share_groups.alter_offsets("g", {TopicPartition(topic, 0): 0 for topic in positions})


@pytest.mark.parametrize("error_code", [0, ClusterAuthorizationFailed.code])
@pytest.mark.parametrize(("settings", "positions"), [(False, []), (True, []), (False, ["t"])])
@staged
async def test_on_kafka_a_first_fetch_waits_for_a_later_image(script, settings, positions, error_code):
    """Another member may have made the settings a moment ago. A new isolation level matters despite a position."""
    await script.fill("t", 1)
    await prepare_group(settings=settings, positions=positions)
    kafka = Kafka(script, error_code)
    async with ShareConsumer(PLAIN_ADDRESS, group="g") as queue:
        await queue.subscribe("t")
        assert await queue.next_record(20_000) is None
        kafka.epoch += 1
        assert (await queue.next_record(500)).value == b"0"
    assert not script.warnings


@staged
async def test_an_image_from_before_the_settings_proves_nothing(script):
    await script.fill("t", 1)
    kafka = Kafka(script)
    async with ShareConsumer(PLAIN_ADDRESS, group="g") as queue:
        await queue.subscribe("t")
        await asyncio.sleep(10)
        kafka.epoch += 1
        assert await queue.next_record(20_000) is None


@staged
async def test_without_a_later_image_a_queue_warns_and_fetches_and_waits_no_second_time(script):
    await script.fill("t", 1)
    await script.fill("u", 1)
    Kafka(script)
    async with ShareConsumer(PLAIN_ADDRESS, group="g") as queue:
        await queue.subscribe("t")
        assert await queue.next_record(int(PATIENCE_SECONDS - 1) * 1000) is None
        await queue.accept(await queue.next_record(10_000))
        await queue.subscribe("t", "u")
        assert (await queue.next_record(15_000)).topic == "u"
    (warning,) = script.warnings
    assert "has not confirmed the group's settings within 30 s" in warning


@staged
async def test_a_queue_with_positions_waits_only_for_a_new_partition_and_acknowledges_meanwhile(script):
    await script.fill("t", 1)
    await script.fill("u", 1)
    await prepare_group(settings=True, positions=["t"])
    kafka = Kafka(script)
    async with ShareConsumer(PLAIN_ADDRESS, group="g") as queue:
        await queue.subscribe("t")
        job = await queue.next_record(10_000)
        await queue.subscribe("t", "u")
        poll = asyncio.create_task(queue.next_record())
        await asyncio.sleep(15)
        async with asyncio.timeout(0.5):
            await queue.accept(job)
        assert not poll.done()
        kafka.epoch += 1
        assert (await poll).topic == "u"
    assert not script.warnings


@pytest.mark.parametrize("error", [LeaderNotAvailable, UnknownServerError])
@staged
async def test_a_queue_that_cannot_look_up_one_position_waits_and_then_fetches(script, error):
    await script.fill("t", 1)
    await script.fill("u", 1)
    await prepare_group(settings=True, positions=["t", "u"])
    kafka = Kafka(script)

    def fail_one_partition(response):
        (topic,) = [one for one in response.groups[0].topics if one.topic_name == "u"]
        topic.partitions[0].error_code = error.code

    script.stage.network.edits[ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS] = fail_one_partition
    async with ShareConsumer(PLAIN_ADDRESS, group="g") as queue:
        await queue.subscribe("t")
        assert await queue.next_record(20_000) is None
        kafka.epoch += 1
        assert (await queue.next_record(500)).topic == "t"
    assert not script.warnings


@pytest.mark.parametrize(
    "broker",
    [
        "plain",
        pytest.param("as Kafka 4.2", marks=pytest.mark.ottla(kafka_version="4.2")),
        pytest.param("as three nodes", marks=pytest.mark.ottla(brokers=3)),
        pytest.param("with ACLs", marks=with_acls),
    ],
)
def test_an_idle_ottla_costs_no_wait(ottla_broker, monkeypatch, caplog, broker):
    """Without patience, a wait would end at once with its warning."""
    monkeypatch.setattr("ottla.client.share.applied_settings.PATIENCE_SECONDS", 0)
    ottla_broker.create_topic("t", partitions=3)
    for partition in range(3):
        ottla_broker.produce("t", "job", partition=partition)
    if broker == "with ACLs":
        with sync.Admin(ottla_broker.address) as admin:
            admin.acls.create([Acl("User:somebody", Operation.ALL, Resource.CLUSTER, CLUSTER_NAME)])
    handled = []
    with sync.ShareConsumer(ottla_broker.address, group="g") as queue:
        queue.subscribe("t")
        queue.process(handled.append, until_end=True)
    assert len(handled) == 3
    assert not caplog.messages
