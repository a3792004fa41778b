"""No client's clean-up, and no retention, takes the schemas from the registry's topic."""

import pytest

from ottla.client.admin.configs import ConfigResource
from ottla.client.sync import Admin
from ottla.common.config.resource_type import ResourceType
from ottla.common.protocol.messages.alter_configs import AlterableConfig, AlterConfigsRequest, AlterConfigsResource
from ottla.errors import PolicyViolation
from ottla.model import TopicPartition
from ottla.testing import EmbeddedBroker
from tests.support.registry import Api, avro
from tests.toolkit.mirror.harness import on_wire

SCHEMAS = ConfigResource.topic("_schemas")
DAY = 86_400


def replace_settings(broker, settings, *topics):
    """Send AlterConfigs, which resets each setting that it does not name. Returns the error codes."""
    configs = [AlterableConfig(name=name, value=value) for name, value in settings.items()]
    resources = [
        AlterConfigsResource(resource_type=ResourceType.TOPIC, resource_name=topic, configs=configs) for topic in topics
    ]
    response = on_wire(broker, lambda wire: wire.request(AlterConfigsRequest(resources=resources), 2))
    return [row.error_code for row in response.responses]


def test_a_retention_for_all_topics_does_not_end_the_compaction(api, broker):
    api.register("s", avro("R"))
    broker.create_topic("orders")
    assert replace_settings(broker, {"retention.ms": "1"}, "_schemas", "orders") == [PolicyViolation.code, 0]
    assert replace_settings(broker, {"retention.ms": "1", "cleanup.policy": "compact"}, "_schemas") == [0]


@pytest.mark.parametrize("policy", ["delete", "compact,delete", None])
def test_the_topic_gets_no_policy_with_delete(api, broker, policy):
    with Admin(broker.address) as admin:
        with pytest.raises(PolicyViolation, match=r"cleanup\.policy=compact"):
            admin.create_topic("_schemas", configs={"cleanup.policy": policy} if policy else {})
        api.register("s", avro("R"))
        with pytest.raises(PolicyViolation, match=r"cleanup\.policy=compact"):
            admin.alter_configs({SCHEMAS: {"cleanup.policy": policy}})
    assert api.register("t", avro("T")) == 2


def test_a_test_brokers_registry_keeps_its_topic_through_restarts_but_not_a_reset():
    with EmbeddedBroker() as broker:
        broker.create_topic("_schemas", configs={"cleanup.policy": "compact,delete"})  # which alone would allow a trim
        broker.produce("_schemas", None, key='{"keytype":"NOOP","magic":0}')
        api = Api(broker.registry_url)
        for change in (lambda: None, broker.restart, lambda: broker.restore(broker.snapshot())):
            change()
            with Admin(broker.address) as admin:
                with pytest.raises(PolicyViolation, match=r"reset\(\)"):
                    admin.delete_topic("_schemas")
                with pytest.raises(PolicyViolation):
                    admin.delete_records({TopicPartition("_schemas", 0): 1})
        broker.reset()
        assert api.get("/subjects") == []


@pytest.mark.parametrize("limit", ["retention.ms", "retention.bytes"])
def test_retention_spares_the_topic_on_a_broker_without_a_registry(limit):
    with EmbeddedBroker() as broker:
        for topic in ("_schemas", "orders"):
            broker.create_topic(topic, configs={limit: 1, "segment.ms": 1000})
            for _ in range(2):
                broker.produce(topic, "value", key="key")
                broker.advance(DAY)
        assert len(broker.records("orders")) < len(broker.records("_schemas")) == 2
        with Admin(broker.address) as admin:
            admin.delete_topic("_schemas")
