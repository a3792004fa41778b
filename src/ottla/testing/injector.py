"""`FaultInjector`: the faults that a test can inject into its broker."""

from collections.abc import Iterator
from typing import Any, cast

from ottla.client.arguments.validation import checked_arguments, conform
from ottla.errors import ERRORS
from ottla.testing.arguments import MAX_DELAY_SECONDS, DelaySeconds, ErrorLike, NonNegativeInt, PositiveInt
from ottla.testing.faults.fault import Effect, Fault, RequestFilter
lazy from ottla.testing.backend.service import BrokerService


class _RemoteFault(Fault):
    """Stands for a fault in the broker's process, which has all its state."""

    def __init__(self, service: BrokerService, number: int, unread: set[int]) -> None:
        self._service = service
        self._number = number
        self._unread = unread
        unread.add(number)

    @property
    def hits(self) -> int:
        self._unread.discard(self._number)
        return self._service.fault(self._number).hits

    @hits.setter
    def hits(self, hits: int) -> None:
        self._service.set_hits(self._number, conform("hits", hits, int))

    @property
    def is_active(self) -> bool:
        return self._service.fault(self._number).is_active

    def remove(self) -> None:
        self._service.remove_fault(self._number)

    def __repr__(self) -> str:
        return repr(self._service.fault(self._number))


@checked_arguments
class FaultInjector:
    """The `faults` of an `EmbeddedBroker`. Iterating yields the faults created since the last `clear`.

    Faults survive restarts. If several would fail the same request or partition, the oldest active one does.
    """

    def __init__(self, host: Any, unread: Any) -> None:
        self._service: BrokerService = host  # the check of an annotation would import the broker
        self._handles: dict[int, Fault] = {}
        self._unread: set[int] = unread  # `Participant.unread_faults`, which the check of an annotation would copy

    def __iter__(self) -> Iterator[Fault]:
        return map(self._handle, self._service.fault_numbers())

    def error(
        self,
        api: str,
        error: ErrorLike,
        *,
        topic: str | None = None,
        partition: NonNegativeInt | None = None,
        client_id: str | None = None,
        group: str | None = None,
        node_id: int | None = None,
        times: PositiveInt | None = None,
    ) -> Fault:
        """Respond with an error. The failed part of the request has no effect.

        The exception is NOT_ENOUGH_REPLICAS_AFTER_APPEND for Produce, with which the batch is stored, as in Kafka.

        Args:
            api: Kafka's name for the API, such as `"Produce"`.
            error: Kafka's name for the error, such as `"NOT_ENOUGH_REPLICAS"`, its code, or its `ottla.errors` class.
            topic: Only requests for this topic.
            partition: Only requests for this partition number.
            client_id: Only requests of this client.
            group: Only requests that name this group.
            node_id: Only requests to this node.
            times: How many requests to affect; by default all, until the fault is removed.

        Returns:
            The fault, which counts its hits.

        Raises:
            ValueError: A name or node is unknown, a number is out of range, or no request of the API can match.
        """
        found = ERRORS[cast("int", error)]
        requests = RequestFilter(api, topic, partition, client_id, group, node_id)
        return self._add(found.name, Effect(error=found()), requests, times)

    def delay(
        self,
        api: str,
        seconds: DelaySeconds,
        *,
        topic: str | None = None,
        partition: NonNegativeInt | None = None,
        client_id: str | None = None,
        group: str | None = None,
        node_id: int | None = None,
        times: PositiveInt | None = None,
    ) -> Fault:
        """Handle requests at once, but send their responses late. Later requests on the connection wait too.

        Args:
            api: Kafka's name for the API, or `"*"` for all.
            seconds: The delay, at most a day. `EmbeddedBroker.advance` shortens it.
            topic: Only requests for this topic.
            partition: Only requests for this partition number.
            client_id: Only requests of this client.
            group: Only requests that name this group.
            node_id: Only requests to this node.
            times: How many requests to affect; by default all, until the fault is removed.

        Returns:
            The fault, which counts its hits.

        Raises:
            ValueError: A name or node is unknown, a number is out of range, or no request of the API can match.
        """
        requests = RequestFilter(api, topic, partition, client_id, group, node_id)
        return self._add(f"delay of {seconds:g} s", Effect(delay_seconds=seconds), requests, times)

    def throttle(
        self,
        api: str,
        seconds: DelaySeconds,
        *,
        topic: str | None = None,
        partition: NonNegativeInt | None = None,
        client_id: str | None = None,
        group: str | None = None,
        node_id: int | None = None,
        times: PositiveInt | None = None,
    ) -> Fault:
        """Act like an exceeded quota: report a throttle time, and ignore the connection for that long.

        Args:
            api: Kafka's name for the API, or `"*"` for all.
            seconds: The throttle time, at most a day.
            topic: Only requests for this topic.
            partition: Only requests for this partition number.
            client_id: Only requests of this client.
            group: Only requests that name this group.
            node_id: Only requests to this node.
            times: How many requests to affect; by default all, until the fault is removed.

        Returns:
            The fault, which counts its hits.

        Raises:
            ValueError: A name or node is unknown, a number is out of range, or no request of the API can match.
        """
        effect = Effect(throttle_ms=round(seconds * 1000))
        requests = RequestFilter(api, topic, partition, client_id, group, node_id)
        return self._add(f"throttling for {seconds:g} s", effect, requests, times)

    def disconnect(
        self,
        api: str = "*",
        *,
        topic: str | None = None,
        partition: NonNegativeInt | None = None,
        client_id: str | None = None,
        group: str | None = None,
        node_id: int | None = None,
        times: PositiveInt | None = None,
    ) -> Fault:
        """Close the connection instead of handling a request.

        Args:
            api: Kafka's name for the API, or `"*"` for all.
            topic: Only requests for this topic.
            partition: Only requests for this partition number.
            client_id: Only requests of this client.
            group: Only requests that name this group.
            node_id: Only requests to this node.
            times: How many requests to affect; by default all, until the fault is removed.

        Returns:
            The fault, which counts its hits.

        Raises:
            ValueError: A name or node is unknown, a number is out of range, or no request of the API can match.
        """
        requests = RequestFilter(api, topic, partition, client_id, group, node_id)
        return self._add("disconnect", Effect(disconnects=True), requests, times)

    def drop_response(
        self,
        api: str,
        *,
        disconnect: bool = True,
        topic: str | None = None,
        partition: NonNegativeInt | None = None,
        client_id: str | None = None,
        group: str | None = None,
        node_id: int | None = None,
        times: PositiveInt | None = None,
    ) -> Fault:
        """Let a request take effect, but lose its response.

        Args:
            api: Kafka's name for the API, or `"*"` for all.
            disconnect: Close the connection at once. If False, it stays silent until the client times out.
            topic: Only requests for this topic.
            partition: Only requests for this partition number.
            client_id: Only requests of this client.
            group: Only requests that name this group.
            node_id: Only requests to this node.
            times: How many requests to affect; by default all, until the fault is removed.

        Returns:
            The fault, which counts its hits.

        Raises:
            ValueError: A name or node is unknown, a number is out of range, or no request of the API can match.
        """
        effect = Effect(drops_response=True, delay_seconds=0.0 if disconnect else MAX_DELAY_SECONDS)
        requests = RequestFilter(api, topic, partition, client_id, group, node_id)
        return self._add("dropped response", effect, requests, times)

    def disk_full(self) -> Fault:
        """Fail every write with ENOSPC, including those of `EmbeddedBroker.produce`. Reads and restarts still work.

        Returns:
            The fault. Removing it frees the disk.
        """
        return self._handle(self._service.fill_disk(Fault("full disk")))

    def registry_down(self) -> Fault:
        """Have the schema registry answer every request with the status 503.

        Returns:
            The fault. Removing it ends the outage.
        """
        return self._handle(self._service.take_registry_down(Fault("registry down")))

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
        return self._service.expel_member(group, member_id, client_id)

    def fence_producer(self, transactional_id: str) -> None:
        """Fence a producer and abort its open transaction, as a second instance with the same id would.

        Args:
            transactional_id: The producer's `transactional.id`.

        Raises:
            TransactionalIdNotFound: No producer has initialized this id.
        """
        self._service.fence_producer(transactional_id)

    def clear(self) -> None:
        """Remove all faults."""
        self._service.clear_faults()

    def _add(self, what: str, effect: Effect, requests: RequestFilter, times: int | None) -> Fault:
        _, *filters = {**requests._asdict(), "times": times}.items()
        details = "".join(f" {name}={value!r}" for name, value in filters if value is not None)
        fault = Fault(f"{what} on {requests.api}{details}", times)
        return self._handle(self._service.add_fault(fault, effect, requests))

    def _handle(self, number: int) -> Fault:
        if number not in self._handles:
            self._handles[number] = _RemoteFault(self._service, number, self._unread)
        return self._handles[number]
