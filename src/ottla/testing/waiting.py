"""Conditions on a broker's state, and polling for them from synchronous and asynchronous tests."""

from __future__ import annotations

import asyncio
import reprlib
import time
from collections.abc import Callable, Iterator
from importlib import import_module
from typing import Final, Generic, NamedTuple, TypeVar

from ottla.broker.broker import Broker
from ottla.client.consumer.records import ConsumerRecord
from ottla.errors import GroupIdNotFound, UnknownTopicOrPartition
from ottla.testing.arguments import check_integer, check_seconds
from ottla.testing.coordinators import describe_lag, get_group, lag, members_of
from ottla.testing.host import BrokerHost
from ottla.testing.topics import describe_topic, read_topic

T = TypeVar("T")

POLL_SECONDS: Final = 0.005


class WaitTimeout(TimeoutError):
    """A `wait_for_*` call timed out. The message says what was expected and what was seen instead."""


class _NotYet(Exception):
    """A condition does not hold. The message describes the current state."""


class Condition(NamedTuple, Generic[T]):
    expected: str
    check: Callable[[Broker], T]


def has_records(topic: str, count: int, partition: int | None) -> Condition[list[ConsumerRecord]]:
    def check(broker: Broker) -> list[ConsumerRecord]:
        records = read_topic(broker, topic, partition)
        if len(records) < count:
            values = reprlib.repr([record.value for record in records])
            raise _NotYet(f"{len(records)}: {values} ({describe_topic(broker, topic)})")
        return records

    check_integer("count", count, 0)
    where = repr(topic) if partition is None else f"{topic!r} partition {partition}"
    return Condition(f"{count} record(s) in {where}", check)


def is_stable(group_id: str, count: int | None) -> Condition[list[str]]:
    def check(broker: Broker) -> list[str]:
        group = get_group(broker, group_id)
        members = members_of(group)
        if group.state_name != ("Empty" if count == 0 else "Stable") or count not in (None, len(members)):
            raise _NotYet(f"state {group.state_name} with {len(members)} member(s): {sorted(members.values())}")
        return sorted(members)

    check_integer("members", count, 0)
    return Condition(f"group {group_id!r} to be stable" + ("" if count is None else f" with {count} member(s)"), check)


def has_no_lag(group_id: str, topic: str | None) -> Condition[None]:
    def check(broker: Broker) -> None:
        lags = lag(broker, group_id, topic)
        if not lags or any(lags.values()):
            raise _NotYet(describe_lag(lags))

    return Condition(f"group {group_id!r} to have no lag", check)


class Wait(Generic[T]):
    """One wait for a condition. Its timeout is in real time, and it continues across restarts."""

    _result: T

    def __init__(self, host: BrokerHost, condition: Condition[T], timeout: float) -> None:
        check_seconds("timeout", timeout)
        self._host = host
        self._condition = condition
        self._timeout = timeout

    def block(self) -> T:
        __tracebackhide__ = True
        hint = ". This call blocked the running event loop; await its _async variant" if _is_in_asyncio() else ""
        for seconds in self._pauses(hint):
            time.sleep(seconds)
        return self._result

    async def suspend(self) -> T:
        __tracebackhide__ = True
        sleep = asyncio.sleep if _is_in_asyncio() else import_module("trio").sleep
        for seconds in self._pauses(""):
            await sleep(seconds)
        return self._result

    def _pauses(self, hint: str) -> Iterator[float]:
        __tracebackhide__ = True
        deadline = time.monotonic() + self._timeout
        while True:
            started = time.monotonic()
            seen = self._check()
            if seen is None:
                return
            if started >= deadline:
                raise WaitTimeout(
                    f"expected {self._condition.expected} within {self._timeout:g} s, but saw {seen}{hint}"
                )
            yield max(POLL_SECONDS, time.monotonic() - started)  # an expensive check leaves the broker half its time

    def _check(self) -> str | None:
        with self._host.lock:
            if not self._host.is_running:
                return "a stopped broker"
            try:
                self._result = self._host.call(self._condition.check)
            except (_NotYet, GroupIdNotFound, UnknownTopicOrPartition) as seen:
                return str(seen)
        return None


def _is_in_asyncio() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
