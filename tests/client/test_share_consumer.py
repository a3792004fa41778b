"""`ShareConsumer` and the commands. The interop suite runs `ShareConsumerConformance` on Kafka too."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from ottla.client import sync
from ottla.client.errors import ClientClosed, LockLost, NotAssigned
from ottla.errors import GroupAuthorizationFailed, TopicAuthorizationFailed
from ottla.testing import EmbeddedBroker
from tests.client.share_conformance import WAIT_MS, Jobs, ShareConsumerConformance, take
from tests.support.polling import wait_until
from tests.support.share import SETTINGS


@pytest.fixture(scope="module")
def embedded():
    with EmbeddedBroker(SETTINGS) as broker:
        yield broker


@pytest.fixture
def address(embedded):
    return embedded.address


def test_a_failing_deserializer_leaves_its_record_to_the_caller(address):
    threads = set()

    def parse(data):
        threads.add(threading.current_thread())
        return int(data)

    with Jobs(address, "parse", "1x3").consumer(value_deserializer=parse) as consumer:
        assert [one.value for one in consumer.next_batch(WAIT_MS)] == [1]
        with pytest.raises(ValueError, match="offset 1 of parse-0") as failure:
            consumer.next_batch(WAIT_MS)
        consumer.reject(failure.value.consumer_record)
        assert [(one.value, one.delivery_count) for one in consumer.next_batch(WAIT_MS)] == [(3, 1)]
    assert threads == {threading.current_thread()}


def test_polling_without_a_wait_makes_progress(address):
    with Jobs(address, "nowait", "a").consumer() as consumer:
        wait_until(lambda: consumer.next_record(0) is not None, "a record")


def test_a_restart_loses_locks_and_the_consumer_continues(embedded):
    with Jobs(embedded.address, "restart", "ab").consumer() as consumer:
        first, second = take(consumer, 2)
        consumer.accept(second)
        embedded.restart(crash=True)
        assert embedded.lag("restart") == {("restart", 0): 1}
        with pytest.raises(LockLost):
            consumer.accept(first)
        assert [one.value for one in consumer.next_batch(WAIT_MS)] == [b"a"]


def test_compacted_offsets_are_skipped(embedded):
    jobs = Jobs(embedded.address, "compact", configs={"cleanup.policy": "compact", "segment.ms": "1000"})
    for key in "aabccca":
        embedded.produce("compact", "x", key=key)
    embedded.advance(60)
    embedded.produce("compact", "x", key="d")
    embedded.advance(60)
    with jobs.consumer() as consumer:
        records = take(consumer, 2) + take(consumer, 2)
        consumer.accept(*records)
    assert ([one.offset for one in records], jobs.lag()) == ([2, 5, 6, 7], [0])


def test_errors_reach_the_caller_and_close_ends_other_threads(embedded):
    jobs = Jobs(embedded.address, "errors")
    with ThreadPoolExecutor() as pool, sync.ShareConsumer(embedded.address, group="errors") as consumer:
        with pytest.raises(NotAssigned):
            consumer.next_record()
        consumer.subscribe("errors")
        embedded.faults.error("ShareFetch", "TOPIC_AUTHORIZATION_FAILED", times=1)
        with pytest.raises(TopicAuthorizationFailed):
            consumer.next_record(WAIT_MS)
        iteration, poll = pool.submit(list, consumer), pool.submit(consumer.next_record)
        assert consumer.next_record(50) is None
    assert iteration.result() == []
    assert isinstance(poll.exception(), ClientClosed)

    embedded.faults.error("ShareGroupHeartbeat", "GROUP_AUTHORIZATION_FAILED", times=1)
    with jobs.consumer() as consumer, pytest.raises(GroupAuthorizationFailed):
        consumer.next_record(WAIT_MS)


@pytest.mark.slow
class TestOnOttla(ShareConsumerConformance):
    pass
