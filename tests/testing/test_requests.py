"""The request log, and the API versions of older Kafka releases."""

import pytest
from confluent_kafka.admin import AdminClient
from kafka.protocol.broker_version_data import BROKER_API_VERSIONS

from ottla.client import ProducerSettings, sync
from ottla.common.protocol.apis import API, ApiKey
from ottla.common.protocol.messages.api_versions import ApiVersionsRequest
from ottla.common.protocol.messages.metadata import MetadataRequest
from ottla.server.dialects.kafka.served_apis import SERVED_APIS
from ottla.testing.backend.versions.releases import CHANGES, release_versions


def test_requests_are_logged_as_they_arrived(ottla_broker, new_producer):
    broker = ottla_broker
    broker.create_topic("t", 2)
    broker.faults.error("Produce", "NOT_ENOUGH_REPLICAS", topic="t", times=1)
    producer = new_producer({"client.id": "shop", "compression.type": "gzip", "acks": 1})
    producer.produce("t", bytes(1000), partition=1)
    producer.flush(60)
    broker.restart()
    failed, retried = broker.requests("Produce", topic="t", partition=1, client_id="shop")
    assert (failed.errors, retried.errors, failed.partitions) == (["NOT_ENOUGH_REPLICAS"], [], [("t", 1)])
    batch = failed.fields["topic_data"][0]["partition_data"][0]["records"]
    assert (failed.fields["acks"], batch["count"], batch["compression"]) == (1, 1, "gzip")
    assert broker.requests()[0].api == "ApiVersions"
    assert broker.requests(partition=0) == broker.requests(topic="u") == broker.requests(client_id="other") == []
    broker.clear_requests()
    assert broker.requests("Produce") == []


@pytest.mark.parametrize("release", CHANGES)
def test_the_releases_match_those_that_kafka_python_recorded(release):
    recorded = BROKER_API_VERSIONS[tuple(map(int, release.split(".")))]
    assert release_versions(release) == {API[key].name: recorded[key][1] for key in recorded if key in SERVED_APIS}


@pytest.mark.ottla(kafka_version="3.9.1", max_versions={"Metadata": 5, "CreateTopics": None})
def test_a_cap_is_advertised_and_enforced(connect):
    wire = connect()
    response = wire.request(ApiVersionsRequest(client_software_name="a", client_software_version="1"), 3)
    versions = {api.api_key: api.max_version for api in response.api_keys}
    assert (versions[ApiKey.PRODUCE], versions[ApiKey.METADATA]) == (11, 5)
    assert not {ApiKey.CREATE_TOPICS, ApiKey.SHARE_FETCH} & set(versions)
    assert "transaction.version" not in [feature.name for feature in response.finalized_features]
    assert wire.request(MetadataRequest(), 5).brokers
    assert wire.request(MetadataRequest(), 6) is None


@pytest.mark.ottla(kafka_version="2.1", secure=True)
def test_clients_negotiate_the_oldest_release_before_they_log_in(ottla_broker, new_consumer):
    config = ottla_broker.client_config("ottla")
    with sync.Producer(**config, settings=ProducerSettings(transactional_id="tx")) as producer, producer.transaction():
        producer.send("t", b"x")
    assert new_consumer().poll(60).value() == b"x"
    assert {("Produce", 7), ("Fetch", 10)} <= {(one.api, one.version) for one in ottla_broker.requests()}


@pytest.mark.ottla({"ottla.auto.create.topics.delay.ms": 600_000})
def test_an_auto_created_topic_stays_unknown_for_the_delay(ottla_broker):
    admin = AdminClient(ottla_broker.client_config())
    ottla_broker.create_topic("explicit")
    for _ in range(2):  # the second request does not extend the delay
        assert admin.list_topics("new").topics["new"].error.name() == "UNKNOWN_TOPIC_OR_PART"
        assert list(admin.list_topics().topics) == ["explicit"]
        ottla_broker.advance(301)
    assert list(admin.list_topics("new").topics["new"].partitions) == [0]
