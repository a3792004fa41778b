"""The users and ACLs in a data directory written by Kafka are enforced."""

import pytest

from ottla.client import ClientProperties, TopicPartition, sync
from ottla.errors import KafkaError, TopicAuthorizationFailed
from ottla.testing.cluster import broker_in_thread
from tests.server.storage.logdir.golden import unpack
from tests.support.acls import AUTHORIZER

SCRAM = "org.apache.kafka.common.security.scram.ScramLoginModule required"


def as_alice(password):
    return ClientProperties(
        {
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "SCRAM-SHA-256",
            "sasl.username": "alice",
            "sasl.password": password,
        }
    ).cluster_settings()


def test_alice_has_the_password_and_the_permissions_that_kafka_stored(tmp_path):
    settings = AUTHORIZER | {
        "log.dirs": str(unpack("metadata", tmp_path)[0]),
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "SCRAM-SHA-256",
        "listener.name.sasl_plaintext.scram-sha-256.sasl.jaas.config": f"{SCRAM};",
    }
    with broker_in_thread(settings) as running:
        with pytest.raises(KafkaError, match="invalid credentials"):
            sync.Admin(running.address, cluster=as_alice("alice-secret"))  # her earlier password
        with sync.Consumer(running.address, auto_offset_reset="latest", cluster=as_alice("second-secret")) as consumer:
            consumer.assign([TopicPartition("t-one", 0)])
            assert not consumer.next_batch(200)
            consumer.assign([TopicPartition("t-grow", 0)])
            with pytest.raises(TopicAuthorizationFailed):
                consumer.next_batch(10_000)
