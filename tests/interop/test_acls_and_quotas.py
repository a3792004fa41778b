"""Our commands manage ACLs, users and quotas, and a real client obeys them."""

import json
import subprocess

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

from ottla.common.config.broker_config import STANDARD_AUTHORIZER
from tests.interop.brokers import OTTLA


def ottla(broker, line):
    words = [OTTLA, *line.split(), "--json", "-b", broker.address, "-X", "default.api.timeout.ms=60000"]
    done = subprocess.run(words, input=b"secret", capture_output=True, check=False)
    assert done.stdout, done.stderr
    return json.loads(done.stdout)


def produce(producer, value):
    errors = []
    producer.produce("orders", value, on_delivery=lambda error, _: errors.append(error))
    producer.flush(60)
    return errors[0]


def test_a_client_is_denied_then_allowed_and_throttled_without_losing_records(start_broker):
    broker = start_broker(
        f"authorizer.class.name={STANDARD_AUTHORIZER}", "allow.everyone.if.no.acl.found=true", "quota.window.num=2"
    )
    throttled = []
    settings = {"bootstrap.servers": broker.address, "throttle_cb": lambda event: throttled.append(event.throttle_time)}
    ottla(broker, "topics create orders")
    ottla(broker, "users set ann")
    ottla(broker, "quotas set --default-user producer_byte_rate=200000 consumer_byte_rate=200000")
    ottla(broker, "acls add * read write --topic ord --prefixed")
    ottla(broker, "acls add ANONYMOUS write --topic orders --deny")
    assert len(ottla(broker, "users list")) == len(ottla(broker, "quotas list")) == 2
    assert ottla(broker, "acls explain ANONYMOUS write --topic orders")["acl"]["permission"] == "deny"
    assert produce(Producer(settings), b"v").code() == KafkaError.TOPIC_AUTHORIZATION_FAILED

    ottla(broker, "acls delete ANONYMOUS")
    assert ottla(broker, "acls explain ANONYMOUS write --topic orders")["is_allowed"]
    producer = Producer(settings | {"enable.idempotence": True})
    values = [bytes([number]) * 60_000 for number in range(10)]
    assert [produce(producer, value) for value in values] == [None] * len(values)
    assert any(throttled)

    throttled.clear()
    consumer = Consumer(settings | {"group.id": "g", "enable.auto.commit": False, "max.partition.fetch.bytes": 150_000})
    consumer.assign([TopicPartition("orders", 0, 0)])
    received = [consumer.poll(60).value() for _ in values]
    consumer.close()
    assert received == values
    assert any(throttled)
