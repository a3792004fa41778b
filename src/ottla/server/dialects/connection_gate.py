"""Enforce `max.connections` and the related connection limits, with Kafka's rules.

When the broker or a listener is full, or exceeds `max.connection.creation.rate` (KIP-612), new connections wait unread
in arrival order. At most `socket.listen.backlog.size` wait; the rest are refused. An address that has reached
`max.connections.per.ip` or its override, or exceeds its `connection_creation_rate` quota, is refused. A connection to a
separate inter-broker listener evicts the least recently active connection of another listener.

Changed limits apply to new and waiting connections only. This module opens no sockets.
"""

import logging
import socket
from collections import Counter, deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, Protocol

from ottla.common.clock import Clock, Timer, Timers
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.values import INT32_MAX
from ottla.common.health.health import Problem, ProblemKind
from ottla.common.system.system import descriptor_limit, has_free_descriptor
from ottla.server.broker.metadata.client_quotas import CONNECTION_RATE, ClientQuotas
from ottla.server.broker.security.quotas import Buckets

_log = logging.getLogger(__name__)

UNLIMITED: Final = INT32_MAX
WARNING_INTERVAL_SECONDS: Final = 60.0

IPV4_BYTES: Final = 4
MAPPED_PREFIX: Final = bytes(10) + b"\xff\xff"
"""The prefix of an IPv4-mapped IPv6 address."""

type Resolver = Callable[[str, Callable[[Sequence[str]], None]], None]
"""Resolves a host name and later passes its addresses, possibly none, to a callback on the event loop."""


class GatedConnection(Protocol):
    """A connection that is subject to the limits."""

    @property
    def listener_name(self) -> str: ...

    @property
    def host(self) -> str:
        """The peer's canonical IP address."""

    @property
    def last_active(self) -> float:
        """The monotonic time of the last activity."""

    def enter(self) -> None:
        """Start serving the admitted connection."""

    def refuse(self) -> None:
        """Close the connection. The gate no longer tracks it."""


class CreationRate:
    """A token bucket that limits the mean connection rate and allows short bursts."""

    __slots__ = ("_burst_seconds", "_per_second", "_spent_until")

    def __init__(self, per_second: int, burst_seconds: float) -> None:
        self._per_second = per_second
        self._burst_seconds = burst_seconds
        self._spent_until = 0.0

    def free_at(self, now: float) -> float:
        """Return the earliest time for the next connection: `now`, later, or infinity."""
        if self._per_second >= UNLIMITED:
            return now
        if self._per_second == 0:
            return float("inf")
        return max(now, self._spent_until - self._burst_seconds + 1 / self._per_second)

    def take(self, now: float) -> None:
        """Record one connection."""
        if 0 < self._per_second < UNLIMITED:
            self._spent_until = max(self._spent_until, now) + 1 / self._per_second

    def change(self, per_second: int) -> None:
        """Change the rate."""
        self._per_second = per_second


class _ListenerSlots:
    """The admitted and waiting connections of one listener, and its limits."""

    __slots__ = ("admitted", "limit", "rate", "waiting")

    def __init__(self, burst_seconds: float) -> None:
        self.admitted: set[GatedConnection] = set()
        self.waiting: deque[GatedConnection] = deque()
        self.limit = UNLIMITED
        self.rate = CreationRate(UNLIMITED, burst_seconds)


class ConnectionGate:
    """Admits connections for all listeners. Call `configure` whenever the limits change."""

    def __init__(self, config: BrokerConfig, timers: Timers, clock: Clock, resolve: Resolver) -> None:
        self._resolve = resolve
        self._timers = timers
        self._clock = clock
        self._timer: Timer | None = None
        self._max_waiting = config.integer("socket.listen.backlog.size")
        burst_seconds = (config.integer("quota.window.num") - 1) * config.integer("quota.window.size.seconds")
        self._slots = {listener.name: _ListenerSlots(float(burst_seconds)) for listener in config.listeners}
        own_name = config.text("inter.broker.listener.name") or config.text("security.inter.broker.protocol") or ""
        self._inter_broker_listener = own_name.upper() if len(self._slots) > 1 else None
        self._limit = UNLIMITED
        self._rate = CreationRate(UNLIMITED, float(burst_seconds))
        self._per_host_limit = UNLIMITED
        self._overrides: dict[str, int] = {}
        self._per_host: Counter[str] = Counter()
        self._burst_seconds = max(burst_seconds, 1)
        self._host_rates: dict[str, int] = {}
        self._default_host_rate = UNLIMITED
        self._host_usage = Buckets(clock)
        self._quiet_until: dict[str, float] = {}
        self.configure(config)

    @property
    def connection_count(self) -> int:
        """The number of admitted connections."""
        return sum(len(slots.admitted) for slots in self._slots.values())

    def configure(self, config: BrokerConfig) -> None:
        """Apply the limits in `config`."""
        self._limit = config.integer("max.connections")
        self._rate.change(config.integer("max.connection.creation.rate"))
        self._per_host_limit = config.integer("max.connections.per.ip")
        self._overrides = self._by_address(config.max_connections_per_ip_overrides)
        for name, slots in self._slots.items():
            slots.limit = config.listener_integer(name, "max.connections")
            slots.rate.change(config.listener_integer(name, "max.connection.creation.rate"))
        self._admit_waiting()

    def follow(self, quotas: ClientQuotas) -> None:
        """Apply the `connection_creation_rate` quotas, now and after every change."""
        quotas.watchers.append(partial(self._apply_quotas, quotas))
        self._apply_quotas(quotas, CONNECTION_RATE)

    def _apply_quotas(self, quotas: ClientQuotas, changed_key: str) -> None:
        if changed_key == CONNECTION_RATE:
            rates = quotas.connection_rates()
            self._default_host_rate = rates.get(None, UNLIMITED)
            self._host_rates = self._by_address({host: rate for host, rate in rates.items() if host is not None})

    def _by_address(self, limits: dict[str, int]) -> dict[str, int]:
        """Key limits by canonical address. Those of host names are added once they are resolved."""
        by_address = {canonical_address(host): limit for host, limit in limits.items()}
        for host, limit in limits.items():
            if packed_address(host) is None:
                self._resolve(host, partial(_add_overrides, by_address, limit))
        return by_address

    def _charge_quota(self, host: str) -> bool:
        """Count a new connection, or return False if its address is over its quota."""
        rate = self._host_rates.get(host, self._default_host_rate)
        if rate < UNLIMITED:
            bucket = self._host_usage.get(host, rate, self._burst_seconds)
            if bucket.throttle_ms(1):
                return False
            bucket.level += 1
        return True

    def arrive(self, connection: GatedConnection) -> None:
        """Admit, queue or refuse a new connection."""
        for problem in check_descriptors():  # this connection took the last one, so the next has to wait
            self._warn(problem.message)
        slots = self._slots[connection.listener_name]
        if len(slots.waiting) >= self._max_waiting or not self._charge_quota(connection.host):
            connection.refuse()
            return
        slots.waiting.append(connection)
        self._admit_waiting()

    def leave(self, connection: GatedConnection) -> None:
        """Release the slot of a closed connection. Does nothing for a refused one."""
        slots = self._slots[connection.listener_name]
        if connection in slots.admitted:
            self._release(connection)
            self._admit_waiting()
        elif connection in slots.waiting:
            slots.waiting.remove(connection)

    def _admit_waiting(self) -> None:
        """Admit as many waiting connections as the limits allow, in arrival order per listener."""
        retry_at = float("inf")
        for name, slots in list(self._slots.items()):
            while slots.waiting:
                now = self._clock.monotonic()
                free_at = max(self._rate.free_at(now), slots.rate.free_at(now))
                if free_at > now:
                    self._warn(f"max.connection.creation.rate is reached: new connections to {name} are delayed")
                    retry_at = min(retry_at, free_at)
                    break
                if not self._has_capacity(name, slots):
                    self._warn(f"max.connections is reached: new connections to {name} wait until others close")
                    break
                if name != self._inter_broker_listener:  # the others come first for the next free slot
                    self._slots[name] = self._slots.pop(name)
                self._admit(slots, slots.waiting.popleft(), now)
        self._retry_at(retry_at)

    def _has_capacity(self, name: str, slots: _ListenerSlots) -> bool:
        """Return whether a slot is free. The inter-broker listener evicts a connection to get one."""
        if len(slots.admitted) >= slots.limit:
            return False
        return self.connection_count < self._limit or (name == self._inter_broker_listener and self._evict_for(name))

    def _evict_for(self, name: str) -> bool:
        """Close the least recently active connection of another listener."""
        others = [connection for other, slots in self._slots.items() if other != name for connection in slots.admitted]
        if not others:
            return False
        idlest = min(others, key=lambda connection: connection.last_active)
        self._release(idlest)
        idlest.refuse()
        return True

    def _release(self, connection: GatedConnection) -> None:
        self._slots[connection.listener_name].admitted.remove(connection)
        self._per_host[connection.host] -= 1
        if not self._per_host[connection.host]:
            del self._per_host[connection.host]

    def _admit(self, slots: _ListenerSlots, connection: GatedConnection, now: float) -> None:
        self._rate.take(now)
        slots.rate.take(now)
        host = connection.host
        if self._per_host[host] >= self._overrides.get(host, self._per_host_limit):
            connection.refuse()
            return
        self._per_host[host] += 1
        slots.admitted.add(connection)
        connection.enter()

    def _retry_at(self, deadline: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if deadline != float("inf"):
            self._timer = self._timers.call_at(deadline, self._admit_waiting)

    def _warn(self, message: str) -> None:
        """Log a message, unless it was logged recently: clients retry for as long as a limit is reached."""
        now = self._clock.monotonic()
        if now >= self._quiet_until.get(message, now):
            self._quiet_until[message] = now + WARNING_INTERVAL_SECONDS
            _log.warning("%s", message)


def check_descriptors() -> list[Problem]:
    """A check for `Health`. New connections wait in this state, and few files can still be opened."""
    if has_free_descriptor():
        return []
    message = (
        f"nearly all {descriptor_limit()} file descriptors are in use; raise the limit (LimitNOFILE) or set "
        "max.connections"
    )
    return [Problem(ProblemKind.DESCRIPTORS, "process", message, is_outage=True)]


def _add_overrides(overrides: dict[str, int], limit: int, addresses: Sequence[str]) -> None:
    """Apply an override to resolved addresses. `overrides` may be obsolete by now, which is harmless."""
    for address in addresses:
        overrides.setdefault(canonical_address(address), limit)


def packed_address(host: str) -> bytes | None:
    """Return the 4 or 16 bytes of an IP address, or None for a host name."""
    address = host.partition("%")[0]
    for family in (socket.AF_INET, socket.AF_INET6):
        with suppress(OSError):
            return socket.inet_pton(family, address)
    return None


def canonical_address(host: str) -> str:
    """Return the canonical text of an IP address. A host name is returned unchanged."""
    packed = packed_address(host)
    if packed is None:
        return host
    packed = packed.removeprefix(MAPPED_PREFIX)
    return socket.inet_ntop(socket.AF_INET if len(packed) == IPV4_BYTES else socket.AF_INET6, packed)
