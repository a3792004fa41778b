"""`FaultInjector`: the faults that a test can inject into its broker."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from ottla.dialects.kafka.entries import (
    PARTITION_ARRAYS,
    TOPIC_ARRAYS,
)
from ottla.dialects.kafka.served_apis import SERVED_APIS
from ottla.errors import ERRORS, KafkaError
from ottla.protocol.apis import API, ApiKey
from ottla.testing import coordinators
from ottla.testing.arguments import check_integer, check_seconds, unknown
from ottla.testing.faults.fault import Fault
from ottla.testing.faults.requests import Effect, RequestFaults, Rule
from ottla.testing.faults.targets import Selector, has_array
from ottla.testing.host import BrokerHost

MAX_DELAY_SECONDS: Final = 86_400


class FaultInjector:
    """The `faults` of an `EmbeddedBroker`. Iterating yields the faults created since the last `clear`.

    Faults survive restarts. If several would fail the same request or partition, the oldest active one does.
    """

    def __init__(self, host: BrokerHost) -> None:
        self._host = host
        self._requests = RequestFaults()

    def __iter__(self) -> Iterator[Fault]:
        return iter([*(rule.fault for rule in self._requests.rules), *self._host.disk_faults])

    def error(
        self,
        api: str,
        error: str | int | type[KafkaError],
        *,
        topic: str | None = None,
        partition: int | None = None,
        client_id: str | None = None,
        times: int | None = None,
    ) -> Fault:
        """Respond with an error. The failed part of the request has no effect.

        Args:
            api: Kafka's name for the API, such as `"Produce"`.
            error: Kafka's name for the error, such as `"NOT_ENOUGH_REPLICAS"`, its code, or its `ottla.errors` class.
            topic: Only requests for this topic.
            partition: Only requests for this partition number.
            client_id: Only requests of this client.
            times: How many requests to affect; by default all, until the fault is removed.

        Returns:
            The fault, which counts its hits.

        Raises:
            ValueError: A name is unknown, a number is out of range, or the API has no topics or partitions to select.
        """
        found = _find_error(error)
        return self._add(found.name, Effect(error=found()), api, Selector(topic, partition), client_id, times)

    def delay(
        self,
        api: str,
        seconds: float,
        *,
        topic: str | None = None,
        partition: int | None = None,
        client_id: str | None = None,
        times: int | None = None,
    ) -> Fault:
        """Handle requests at once, but send their responses late. Later requests on the connection wait too.

        Args:
            api: Kafka's name for the API, or `"*"` for all.
            seconds: The delay, at most a day. `EmbeddedBroker.advance` shortens it.
            topic: Only requests for this topic.
            partition: Only requests for this partition number.
            client_id: Only requests of this client.
            times: How many requests to affect; by default all, until the fault is removed.

        Returns:
            The fault, which counts its hits.

        Raises:
            ValueError: A name is unknown, a number is out of range, or the API has no topics or partitions to select.
        """
        check_seconds("seconds", seconds, MAX_DELAY_SECONDS)
        return self._add(
            f"delay of {seconds:g} s", Effect(delay_seconds=seconds), api, Selector(topic, partition), client_id, times
        )

    def throttle(
        self,
        api: str,
        seconds: float,
        *,
        topic: str | None = None,
        partition: int | None = None,
        client_id: str | None = None,
        times: int | None = None,
    ) -> Fault:
        """Act like an exceeded quota: report a throttle time, and ignore the connection for that long.

        Args:
            api: Kafka's name for the API, or `"*"` for all.
            seconds: The throttle time, at most a day.
            topic: Only requests for this topic.
            partition: Only requests for this partition number.
            client_id: Only requests of this client.
            times: How many requests to affect; by default all, until the fault is removed.

        Returns:
            The fault, which counts its hits.

        Raises:
            ValueError: A name is unknown, a number is out of range, or the API has no topics or partitions to select.
        """
        check_seconds("seconds", seconds, MAX_DELAY_SECONDS)
        effect = Effect(throttle_ms=round(seconds * 1000))
        return self._add(f"throttling for {seconds:g} s", effect, api, Selector(topic, partition), client_id, times)

    def disconnect(
        self,
        api: str = "*",
        *,
        topic: str | None = None,
        partition: int | None = None,
        client_id: str | None = None,
        times: int | None = None,
    ) -> Fault:
        """Close the connection instead of handling a request.

        Args:
            api: Kafka's name for the API, or `"*"` for all.
            topic: Only requests for this topic.
            partition: Only requests for this partition number.
            client_id: Only requests of this client.
            times: How many requests to affect; by default all, until the fault is removed.

        Returns:
            The fault, which counts its hits.

        Raises:
            ValueError: A name is unknown, a number is out of range, or the API has no topics or partitions to select.
        """
        return self._add("disconnect", Effect(disconnects=True), api, Selector(topic, partition), client_id, times)

    def drop_response(
        self,
        api: str,
        *,
        disconnect: bool = True,
        topic: str | None = None,
        partition: int | None = None,
        client_id: str | None = None,
        times: int | None = None,
    ) -> Fault:
        """Let a request take effect, but lose its response.

        Args:
            api: Kafka's name for the API, or `"*"` for all.
            disconnect: Close the connection at once. If False, it stays silent until the client times out.
            topic: Only requests for this topic.
            partition: Only requests for this partition number.
            client_id: Only requests of this client.
            times: How many requests to affect; by default all, until the fault is removed.

        Returns:
            The fault, which counts its hits.

        Raises:
            ValueError: A name is unknown, a number is out of range, or the API has no topics or partitions to select.
        """
        effect = Effect(drops_response=True, delay_seconds=0.0 if disconnect else MAX_DELAY_SECONDS)
        return self._add("dropped response", effect, api, Selector(topic, partition), client_id, times)

    def disk_full(self) -> Fault:
        """Fail every write with ENOSPC, including those of `EmbeddedBroker.produce`. Reads and restarts still work.

        Returns:
            The fault. Removing it frees the disk.
        """
        fault = Fault("full disk")
        self._host.disk_faults.append(fault)
        return fault

    def expel_member(self, group: str, member_id: str | None = None, *, client_id: str | None = None) -> list[str]:
        """Remove members from a group as if their sessions had expired; by default all of them.

        Args:
            group: The id of a classic or consumer group.
            member_id: Only this member.
            client_id: Only members with this client id.

        Returns:
            The ids of the removed members.

        Raises:
            GroupIdNotFound: The group does not exist.
            UnknownMemberId: No member matches.
            ValueError: It is a share or streams group.
        """
        return self._host.run(lambda broker: coordinators.expel(broker, group, member_id, client_id))

    def fence_producer(self, transactional_id: str) -> None:
        """Fence a producer and abort its open transaction, as a second instance with the same id would.

        Args:
            transactional_id: The producer's `transactional.id`.

        Raises:
            TransactionalIdNotFound: No producer has initialized this id.
        """
        self._host.run(lambda broker: coordinators.fence(broker, transactional_id))

    def clear(self) -> None:
        """Remove all faults."""
        for fault in self:
            fault.remove()
        self._requests.rules = []
        self._host.disk_faults.clear()

    def _add(
        self, what: str, effect: Effect, api: str, selector: Selector, client_id: str | None, times: int | None
    ) -> Fault:
        key = None if api == "*" and effect.error is None else _find_api(api, selector)
        check_integer("partition", selector.partition, 0)
        check_integer("times", times, 1)
        filters = {**selector._asdict(), "client_id": client_id, "times": times}
        details = "".join(f" {name}={value!r}" for name, value in filters.items() if value is not None)
        rule = Rule(Fault(f"{what} on {api}{details}", times), key, client_id, selector, effect)
        with self._host.lock:
            self._requests.rules.append(rule)
            self._host.intercept(self._requests)
            if rule.covers(ApiKey.FETCH) and self._host.is_running:
                # A fetch that is already waiting would deliver the next records in spite of the fault.
                self._host.call(lambda broker: broker.fetches.finish_all())
        return rule.fault


def _find_api(name: str, selector: Selector) -> ApiKey:
    """Return an API's key, after checking that a fault on it could ever be hit."""
    keys = {API[key].name: ApiKey(key) for key in SERVED_APIS}
    if name not in keys:
        raise ValueError(unknown("API", name, keys))
    key = keys[name]
    if key in (ApiKey.SASL_HANDSHAKE, ApiKey.SASL_AUTHENTICATE):
        raise ValueError(f"faults apply after authentication, so not to {name}; use a wrong password instead")
    if selector.topic is not None and not has_array(API[key].request, TOPIC_ARRAYS):
        raise ValueError(f"{name} requests name no topic; select them by client_id")
    if selector.partition is not None and key != ApiKey.METADATA and not has_array(API[key].request, PARTITION_ARRAYS):
        raise ValueError(f"{name} requests name no partition; omit that argument")
    return key


def _find_error(error: object) -> type[KafkaError]:
    for known in ERRORS.values():
        if error in (known, known.name, known.code):
            return known
    raise ValueError(unknown("error", error, (known.name for known in ERRORS.values())))
