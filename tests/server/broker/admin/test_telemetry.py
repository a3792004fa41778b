"""Client telemetry, whose metrics are discarded. The responses were observed on Kafka 4.4.0."""

import itertools

import pytest

from ottla.errors import KafkaError
from ottla.server.broker.admin.telemetry import PUSH_INTERVAL_MS, REMEMBERED_CLIENTS, SUBSCRIPTION_ID, Telemetry
from ottla.testing.clock import START_WALL_MS, ManualClock

NOBODY = bytes(16)
INTERVAL_S = PUSH_INTERVAL_MS / 1000


class Harness:
    """Telemetry on a clock that stands still, with ids that count."""

    def __init__(self) -> None:
        self.clock = ManualClock(START_WALL_MS)
        numbers = itertools.count(100)
        self.telemetry = Telemetry(self.clock, lambda: next(numbers).to_bytes(16, "big"))

    def subscribe(self, client_id: bytes = NOBODY) -> bytes:
        return self.telemetry.subscribe(client_id)

    def push(
        self, client_id: bytes, *, subscription: int = SUBSCRIPTION_ID, ends: bool = False, compression: int = 0
    ) -> str:
        return outcome(
            lambda: self.telemetry.push(
                client_id,
                subscription,
                is_terminating=ends,
                compression=compression,
                size_bytes=10,
                max_bytes=10,
            )
        )


def outcome(call: object) -> str:
    assert callable(call)
    try:
        call()
    except KafkaError as error:
        return error.name
    return ""


@pytest.fixture
def harness() -> Harness:
    return Harness()


def test_each_subscription_without_an_instance_id_gets_a_new_one(harness: Harness) -> None:
    assert harness.subscribe() != harness.subscribe()


def test_subscription_requests_are_throttled_to_one_per_interval(harness: Harness) -> None:
    client = harness.subscribe()
    assert outcome(lambda: harness.subscribe(client)) == "THROTTLING_QUOTA_EXCEEDED"
    harness.clock.advance(INTERVAL_S)
    assert harness.subscribe(client) == client


def test_pushes_are_throttled_to_one_per_interval(harness: Harness) -> None:
    client = harness.subscribe()
    assert harness.push(client) == ""
    assert harness.push(client) == "THROTTLING_QUOTA_EXCEEDED"
    harness.clock.advance(INTERVAL_S)
    assert harness.push(client) == ""


def test_a_terminating_push_is_not_throttled_and_is_the_last(harness: Harness) -> None:
    client = harness.subscribe()
    assert harness.push(client) == ""
    assert harness.push(client, ends=True) == ""
    assert harness.push(client, ends=True) == "INVALID_REQUEST"
    assert harness.push(client) == "INVALID_REQUEST"


def test_invalid_pushes_get_kafkas_errors(harness: Harness) -> None:
    assert harness.push(NOBODY) == "INVALID_REQUEST"
    assert harness.push(b"a stranger's id.", subscription=5) == "UNKNOWN_SUBSCRIPTION_ID"
    assert harness.push(harness.subscribe(), compression=9) == "UNSUPPORTED_COMPRESSION_TYPE"
    client = harness.subscribe()
    with pytest.raises(KafkaError) as caught:
        harness.telemetry.push(
            client, SUBSCRIPTION_ID, is_terminating=False, compression=0, size_bytes=11, max_bytes=10
        )
    assert caught.value.name == "TELEMETRY_TOO_LARGE"


def test_unknown_subscription_id_allows_one_early_subscription_request(harness: Harness) -> None:
    client = harness.subscribe()
    assert harness.push(client, subscription=5) == "UNKNOWN_SUBSCRIPTION_ID"
    assert harness.subscribe(client) == client
    assert outcome(lambda: harness.subscribe(client)) == "THROTTLING_QUOTA_EXCEEDED"


def test_a_throttled_push_cancels_the_early_subscription_request(harness: Harness) -> None:
    client = harness.subscribe()
    harness.push(client, subscription=5)
    assert harness.push(client) == "THROTTLING_QUOTA_EXCEEDED"
    assert outcome(lambda: harness.subscribe(client)) == "THROTTLING_QUOTA_EXCEEDED"


def test_the_oldest_clients_are_evicted_beyond_the_limit(harness: Harness) -> None:
    first = harness.subscribe()
    second = harness.subscribe()
    for _ in range(REMEMBERED_CLIENTS - 1):
        harness.subscribe()
    assert harness.subscribe(first) == first
    assert outcome(lambda: harness.subscribe(second)) == ""
