"""`FaultInjector`: the faults that a test can inject into its broker."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from ottla.client.validation import conform
from ottla.errors import ERRORS, KafkaError
from ottla.testing.arguments import check_filters, check_integer, check_seconds, check_text, suggests_keywords, unknown
from ottla.testing.faults.fault import Effect, Fault

if TYPE_CHECKING:
    from ottla.testing.service import BrokerService

MAX_DELAY_SECONDS: Final = 86_400


class _RemoteFault(Fault):
    """Stands for a fault in the broker's process, which has all its state."""

    def __init__(self, service: BrokerService, number: int) -> None:
        self._service = service
        self._number = number

    @property
    def hits(self) -> int:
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


@suggests_keywords
class FaultInjector:
    """The `faults` of an `EmbeddedBroker`. Iterating yields the faults created since the last `clear`.

    Faults survive restarts. If several would fail the same request or partition, the oldest active one does.
    """

    def __init__(self, host: BrokerService) -> None:
        self._service = host
        self._handles: dict[int, Fault] = {}

    def __iter__(self) -> Iterator[Fault]:
        return map(self._handle, self._service.fault_numbers())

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
        return self._add(found.name, Effect(error=found()), api, topic, partition, client_id, times)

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
            f"delay of {seconds:g} s", Effect(delay_seconds=seconds), api, topic, partition, client_id, times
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
        return self._add(f"throttling for {seconds:g} s", effect, api, topic, partition, client_id, times)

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
        return self._add("disconnect", Effect(disconnects=True), api, topic, partition, client_id, times)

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
        disconnect = conform("disconnect", disconnect, bool)
        effect = Effect(drops_response=True, delay_seconds=0.0 if disconnect else MAX_DELAY_SECONDS)
        return self._add("dropped response", effect, api, topic, partition, client_id, times)

    def disk_full(self) -> Fault:
        """Fail every write with ENOSPC, including those of `EmbeddedBroker.produce`. Reads and restarts still work.

        Returns:
            The fault. Removing it frees the disk.
        """
        return self._handle(self._service.fill_disk(Fault("full disk")))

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
        check_text(group=group)
        check_filters(member_id=member_id, client_id=client_id)
        return self._service.expel_member(group, member_id, client_id)

    def fence_producer(self, transactional_id: str) -> None:
        """Fence a producer and abort its open transaction, as a second instance with the same id would.

        Args:
            transactional_id: The producer's `transactional.id`.

        Raises:
            TransactionalIdNotFound: No producer has initialized this id.
        """
        check_text(transactional_id=transactional_id)
        self._service.fence_producer(transactional_id)

    def clear(self) -> None:
        """Remove all faults."""
        self._service.clear_faults()

    def _add(
        self,
        what: str,
        effect: Effect,
        api: str,
        topic: str | None,
        partition: int | None,
        client_id: str | None,
        times: int | None,
    ) -> Fault:
        check_text(api=api)
        check_filters(topic=topic, client_id=client_id)
        check_integer("partition", partition, 0)
        check_integer("times", times, 1)
        filters = {"topic": topic, "partition": partition, "client_id": client_id, "times": times}
        details = "".join(f" {name}={value!r}" for name, value in filters.items() if value is not None)
        fault = Fault(f"{what} on {api}{details}", times)
        return self._handle(self._service.add_fault(fault, effect, api, topic, partition, client_id))

    def _handle(self, number: int) -> Fault:
        return self._handles.setdefault(number, _RemoteFault(self._service, number))


def _find_error(error: object) -> type[KafkaError]:
    for known in ERRORS.values():
        if error in (known, known.name, known.code):
            return known
    raise ValueError(unknown("error", error, (known.name for known in ERRORS.values())))
