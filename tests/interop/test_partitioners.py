"""Each value of the `partitioner` property places keys where librdkafka places them."""

import confluent_kafka
import pytest

from ottla.client import ClientProperties, sync
from ottla.client.partitioner import KEY_PLACEMENTS

KEYS = [None, b"", b"\xff\x00\x80", *(b"user-%d" % number * number for number in range(1, 40))]


@pytest.mark.parametrize("name", [name for name in KEY_PLACEMENTS if name != "random"])
def test_keys_are_placed_as_librdkafka_places_them(ottla_broker, name):
    with sync.Admin(ottla_broker.address) as admin:
        admin.create_topic(name, partitions=7)
    keys = [key for key in KEYS if KEY_PLACEMENTS[name](key, 7) is not None]
    theirs = {}
    producer = confluent_kafka.Producer({"bootstrap.servers": ottla_broker.address, "partitioner": name})
    for key in keys:
        producer.produce(
            name, b"", key, on_delivery=lambda _, message, key=key: theirs.update({key: message.partition()})
        )
    assert producer.flush(30) == 0
    settings = ClientProperties({"partitioner": name}).producer_settings()
    with sync.Producer(ottla_broker.address, settings=settings) as producer:
        deliveries = {key: producer.enqueue(name, b"", key=key) for key in keys}
    assert {key: delivery.result().partition for key, delivery in deliveries.items()} == theirs
