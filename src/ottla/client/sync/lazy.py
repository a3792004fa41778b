"""A blocking producer for servers that import an application and then fork their workers.

A producer's thread and connections do not survive a fork, so each process makes its own on first use. Nothing else is
made earlier either: gunicorn's gevent worker patches `threading` only after the fork, and a lock from before that
would block all greenlets, including the one that holds it.

The processes must not share a `transactional_id`, because each new producer would fence the previous one.
"""

import inspect
import os
import threading
from collections.abc import Callable, Iterable, Mapping
from functools import partial, wraps
from typing import Any, Final

from ottla.client.arguments.validation import checked_arguments
from ottla.client.network.cluster_settings import ClusterSettings
from ottla.client.partitioner import Partitioner
from ottla.client.producer.producer import ProducerSettings
from ottla.client.producer.results import Written
from ottla.client.runtime.loop_thread import shared_loop
from ottla.client.runtime.type_variables import SentKeyT, SentValueT
from ottla.client.serializers import AnySerializer
from ottla.client.sync.producer import Producer
from ottla.common.clock import Clock
from ottla.model import TopicPartition

_getpid: Final = os.getpid
"""Bound early, because a test that mocks it would look like a fork. Fork hooks would miss uWSGI's, which forks in C."""


class _Attempt:
    """One attempt to connect. Its waiters share its error, or in an outage each would wait for all earlier ones."""

    def __init__(self) -> None:
        self.producer: Producer | None = None
        self._error: Exception | None = None
        self._lock = threading.RLock()  # a signal handler may send while its thread is connecting

    def join(self, connect: Callable[[], Producer]) -> Producer:
        """Connect, or wait for the thread that is doing so."""
        shared_loop().check_usable()  # connecting needs the loop, so a callback on it must not wait for the lock
        with self._lock:
            if self._error is not None:
                raise self._error
            if self.producer is None:
                try:
                    self.producer = connect()
                except Exception as error:
                    self._error = error
                    raise
            return self.producer


@checked_arguments
class LazyProducer(Producer[SentKeyT, SentValueT]):
    """A `Producer` that may be created at import. It connects at its first use in each process.

    That call raises `ClusterUnreachable` if it cannot connect, and the next one tries again. `flush`, `close` and the
    counters concern only the calling process, and never connect. A use after `close` connects again, and
    restarts the counters.
    """

    def __init__(
        self,
        bootstrap: str | Iterable[str],
        *,
        settings: ProducerSettings | None = None,
        key_serializer: AnySerializer[SentKeyT] | None = None,
        value_serializer: AnySerializer[SentValueT] | None = None,
        partitioner: Partitioner | None = None,
        cluster: ClusterSettings | None = None,
        clock: Clock | None = None,
        tracing: bool = False,
    ) -> None:
        self._connect = partial(
            Producer,
            bootstrap,
            settings=settings,
            key_serializer=key_serializer,
            value_serializer=value_serializer,
            partitioner=partitioner,
            cluster=cluster,
            clock=clock,
            tracing=tracing,
        )
        self._attempts: dict[int, _Attempt] = {}
        """The latest attempt of each process, by its id."""
        self._latest: dict[int, Producer] = {}
        """The latest producer of each process. It stays after `close`, when programs often read its counters."""

    def _existing(self) -> Producer | None:
        attempt = self._attempts.get(_getpid())
        return None if attempt is None else attempt.producer

    def _is_open(self) -> bool:
        return self._existing() is not None

    def _connected(self) -> Producer:
        if (producer := self._existing()) is not None:
            return producer
        attempt = self._attempts.setdefault(_getpid(), _Attempt())
        return attempt.join(self._connect_or_forget)

    def _connect_or_forget(self) -> Producer:
        try:
            producer = self._latest[_getpid()] = self._connect()
        except Exception:
            self._attempts.pop(_getpid(), None)
            raise
        return producer

    def _detached(self) -> Producer | None:
        """Return this process's producer for closing, so that later calls make a new one."""
        producer = self._existing()
        if producer is not None:
            self._attempts.pop(_getpid(), None)
        return producer

    @property
    def delivered_count(self) -> int:
        """See `ottla.client.Producer.delivered_count`."""
        producer = self._latest.get(_getpid())
        return 0 if producer is None else producer.delivered_count

    @property
    def failed_count(self) -> int:
        """See `ottla.client.Producer.failed_count`."""
        producer = self._latest.get(_getpid())
        return 0 if producer is None else producer.failed_count

    @property
    def written(self) -> Mapping[TopicPartition, Written]:
        """See `ottla.client.Producer.written`."""
        producer = self._latest.get(_getpid())
        return {} if producer is None else producer.written

    def flush(self) -> None:
        """Flush this process's producer, if it has one."""
        if (producer := self._existing()) is not None:
            producer.flush()

    def send_buffered(self) -> None:
        """Start sending this process's buffered records, if it has any."""
        if (producer := self._existing()) is not None:
            producer.send_buffered()

    def close(self, timeout_ms: float | None = None) -> None:
        """Close this process's producer, if it has one."""
        if (producer := self._detached()) is not None:
            producer.close(timeout_ms)

    _own_close = close

    def abandon(self) -> None:
        """Close this process's producer without a flush, if it has one."""
        if (producer := self._detached()) is not None:
            producer.abandon()


def _connecting(name: str) -> Callable[..., Any]:
    """Return a method that calls the one of that name on this process's producer, with the same signature."""

    @wraps(getattr(Producer, name))
    def call(self: LazyProducer, *arguments: object, **options: object) -> Any:
        return getattr(self._connected(), name)(*arguments, **options)

    return call


# The remaining methods are overridden here instead of in the class, so that type checkers see the inherited signatures.
for _name, _ in inspect.getmembers(Producer, inspect.isfunction):
    if not _name.startswith("_") and _name not in vars(LazyProducer):
        setattr(LazyProducer, _name, _connecting(_name))
