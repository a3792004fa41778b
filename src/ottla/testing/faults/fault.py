"""An injected fault, its effect and the requests that it applies to."""

from dataclasses import dataclass
from typing import NamedTuple, Self

from ottla.errors import KafkaError


@dataclass(frozen=True, slots=True)
class Effect:
    """What a fault does to a request."""

    error: KafkaError | None = None
    disconnects: bool = False
    drops_response: bool = False
    delay_seconds: float = 0.0
    throttle_ms: int = 0

    @property
    def is_failure(self) -> bool:
        return self.error is not None or self.disconnects or self.drops_response


class RequestFilter(NamedTuple):
    """The requests that a fault applies to, as the test named them. None matches anything."""

    api: str
    topic: str | None
    partition: int | None
    client_id: str | None
    group: str | None
    node_id: int | None


class Fault:
    """A fault created by a `FaultInjector`. As a context manager, it is removed at the end of the block.

    Attributes:
        hits: The number of requests or disk writes that it has affected. If that is 0 at the end of a test that has
            not read it, the test gets a `UserWarning`.
    """

    def __init__(self, description: str, times: int | None = None) -> None:
        self.hits = 0
        self._description = description
        self._times = times
        self._is_removed = False

    @property
    def is_active(self) -> bool:
        """False once the fault is removed or has been hit `times` times."""
        return not self._is_removed and (self._times is None or self.hits < self._times)

    def remove(self) -> None:
        """Stop affecting new requests. `hits` keeps its value."""
        self._is_removed = True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.remove()

    def __repr__(self) -> str:
        return f"<Fault {self._description}: hits={self.hits}, {'active' if self.is_active else 'ended'}>"
