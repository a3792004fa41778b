"""What Kafka's Java producer documents or tests about sending, for both of our producers, on Ottla and on Kafka."""

import time
import uuid

import pytest

from ottla.client import ClusterSettings, TopicPartition, sync
from ottla.client.errors import BufferFull, ClientClosed, DeliveryExpired
from ottla.errors import InvalidTimestamp, InvalidTopicException, MessageTooLarge, UnknownTopicOrPartition
from tests.client.producer.either import producers

HOUR_MS = 3_600_000
NO_CREATION = ClusterSettings(allow_auto_create_topics=False)
LINGERING = {"linger_ms": 50_000}


def stored(address, topic, count, partition=0):
    with sync.Consumer(address, auto_offset_reset="earliest") as consumer:
        consumer.assign([TopicPartition(topic, partition)])
        return [consumer.next_record(30_000) for _ in range(count)]


class SendConformance:
    def wait_for_brokers(self, address, topic, partitions):
        """Wait until all brokers know the topic's partition count, if they can lag behind the controller."""

    @pytest.fixture(params=["asyncio", "blocking"])
    def opened(self, request, address):
        with producers(request.param, address) as opened:
            yield opened

    @pytest.fixture
    def admin(self, address):
        with sync.Admin(address) as admin:
            yield admin

    @pytest.fixture
    def create(self, admin):
        def create(partitions=1, configs=None):
            name = uuid.uuid4().hex
            admin.create_topic(name, partitions=partitions, configs=configs)
            return name

        return create

    @pytest.mark.parametrize("codec", ["none", "gzip", "snappy", "lz4", "zstd"])
    def test_records_keep_their_order_content_and_time(self, address, opened, create, codec):
        topic, producer = create(), opened(compression_type=codec, **LINGERING)
        now_ms = int(time.time() * 1000)
        sent = [(now_ms - at, *pair) for at, pair in enumerate([(b"k", b"v"), (b"k", None), (None, b""), (b"", b"v")])]
        deliveries = [
            producer.add(topic, value, key=key, timestamp_ms=at, headers=[("h", key)]) for at, key, value in sent
        ]
        assert not any(delivery.is_done for delivery in deliveries)
        producer.flush()
        assert [one.result() for one in deliveries] == [(topic, 0, at, now_ms - at) for at in range(4)]
        found = stored(address, topic, 4)
        assert [(one.timestamp_ms, one.key, one.value) for one in found] == sent
        assert [one.headers for one in found] == [(("h", key),) for _, key, _ in sent]

    def test_the_result_has_the_time_of_the_append_if_the_topic_uses_it(self, address, opened, create):
        topic = create(configs={"message.timestamp.type": "LogAppendTime"})
        result = opened().deliver(topic, b"x", timestamp_ms=5)
        assert result.timestamp_ms == stored(address, topic, 1)[0].timestamp_ms != 5

    @pytest.mark.parametrize("sign", [-1, 1])
    def test_a_time_outside_the_limits_of_the_topic_is_rejected(self, opened, create, sign):
        topic = create(configs={f"message.timestamp.{side}.max.ms": str(HOUR_MS) for side in ("before", "after")})
        producer, now_ms = opened(), int(time.time() * 1000)
        with pytest.raises(InvalidTimestamp):
            producer.deliver(topic, b"x", timestamp_ms=now_ms + sign * 2 * HOUR_MS)
        assert producer.deliver(topic, b"x", timestamp_ms=now_ms + sign * HOUR_MS // 2).offset == 0

    def test_close_delivers_and_later_sends_fail(self, opened, create):
        topic, producer = create(), opened(**LINGERING)
        deliveries = [producer.add(topic, b"x") for _ in range(20)]
        producer.close()
        assert [one.result().offset for one in deliveries] == list(range(20))
        with pytest.raises(ClientClosed):
            producer.add(topic, b"x")
        producer.close()

    def test_closing_at_once_fails_what_is_buffered(self, opened, create):
        topic, producer = create(), opened(**LINGERING)
        producer.partitions_of(topic)
        delivery = producer.add(topic, b"dropped")
        producer.abandon()
        with pytest.raises(DeliveryExpired):
            delivery.result()
        assert opened().deliver(topic, b"first").offset == 0

    def test_a_new_partition_is_usable_as_soon_as_it_exists(self, address, admin, opened, create):
        topic, producer = create(), opened()
        self.wait_for_brokers(address, topic, 1)
        producer.deliver(topic, b"x", partition=0)
        for partition in (1, -1):
            with pytest.raises(UnknownTopicOrPartition, match="has 1 partitions"):
                producer.deliver(topic, b"x", partition=partition)
        admin.grow_topic(topic, 2)
        self.wait_for_brokers(address, topic, 2)
        assert producer.deliver(topic, b"x", partition=1)[1:3] == (1, 0)

    def test_a_topic_may_be_recreated_with_fewer_partitions(self, address, admin, opened, create):
        topic, producer = create(partitions=8), opened(NO_CREATION)
        self.wait_for_brokers(address, topic, 8)
        producer.deliver(topic, b"old", partition=0)
        admin.delete_topic(topic)
        admin.create_topic(topic, partitions=1)
        self.wait_for_brokers(address, topic, 1)
        assert producer.deliver(topic, b"new", partition=0).offset == 0
        assert producer.partitions_of(topic) == [(topic, 0)]
        assert producer.deliver(topic, b"keyless").offset == 1

    def test_a_batch_size_of_zero_sends_each_record_alone(self, opened, create):
        topic, producer = create(partitions=2), opened(batch_size=0)
        assert {producer.deliver(topic, b"x").partition for _ in range(3)} <= {0, 1}
        assert producer.delivered_count == 3

    def test_a_missing_topic_is_created_or_reported(self, opened):
        assert opened().deliver(uuid.uuid4().hex, b"x").offset == 0
        with pytest.raises(UnknownTopicOrPartition):
            opened(NO_CREATION, max_block_ms=0).deliver(uuid.uuid4().hex, b"x")
        with pytest.raises(InvalidTopicException):
            opened().deliver("not valid", b"x")

    def test_an_internal_topic_takes_no_records(self, admin, opened):
        admin.groups.committed("creates-the-topic")
        with pytest.raises(InvalidTopicException):
            opened().deliver("__consumer_offsets", b"x", key=b"k")

    def test_a_record_may_be_too_large_for_the_client_or_the_topic(self, opened, create):
        topic = create(configs={"max.message.bytes": "2000"})
        with pytest.raises(MessageTooLarge, match=r"max\.request\.size"):
            opened(max_request_size=1000).deliver(topic, bytes(1000))
        with pytest.raises(MessageTooLarge):
            opened(acks=1).deliver(topic, bytes(3000))
        assert opened(acks=0).deliver(topic, bytes(3000)).offset == -1
        assert opened(max_request_size=1000).deliver(topic, bytes(900)).offset == 0

    @pytest.mark.parametrize("codec", ["none", "zstd"])
    def test_a_batch_that_is_too_large_is_split_and_keeps_its_order(self, address, opened, create, codec):
        topic, producer = create(configs={"max.message.bytes": "500"}), opened(compression_type=codec, **LINGERING)
        values = [uuid.uuid4().bytes * 3 for _ in range(60)]
        for value in values:
            producer.add(topic, value)
        producer.flush()
        assert [one.value for one in stored(address, topic, 60)] == values

    def test_a_rejected_record_does_not_reorder_the_first_ones_of_a_producer(self, address, opened, create):
        topic, producer = create(configs={"max.message.bytes": "2000"}), opened(**LINGERING)
        for value in (b"before", bytes(3000), b"after"):
            producer.add(topic, value)
        with pytest.raises(MessageTooLarge):
            producer.flush()
        assert [one.value for one in stored(address, topic, 2)] == [b"before", b"after"]

    def test_a_producer_that_may_not_block_reports_a_full_buffer(self, address, opened, create):
        topic, producer = create(), opened(max_block_ms=0, batch_size=100, buffer_memory=100, **LINGERING)
        self.wait_for_brokers(address, topic, 1)
        producer.partitions_of(topic)
        accepted = []
        with pytest.raises(BufferFull):
            accepted.extend(producer.add(topic, bytes(100)) for _ in range(10_000))
        producer.flush()
        assert [one.result().offset for one in accepted] == list(range(len(accepted)))

    def test_a_failing_serializer_sends_nothing(self, opened, create):
        topic, producer = create(), opened(value_serializer=str.encode)
        with pytest.raises(TypeError):
            producer.add(topic, 5)
        assert producer.deliver(topic, "text").offset == 0
