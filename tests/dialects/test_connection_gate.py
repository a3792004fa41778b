"""Who is let in, who waits and who is refused, with time moved by hand."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Sequence

import pytest

from ottla.clock import Timers
from ottla.config.broker_config import BrokerConfig
from ottla.dialects.connection_gate import ConnectionGate, canonical_address
from ottla.testing.clock import START_WALL_MS, ManualClock

INSIDE, OUTSIDE = "INSIDE", "OUTSIDE"
TWO_LISTENERS = {
    "listeners": "INSIDE://127.0.0.1:1,OUTSIDE://127.0.0.1:2",
    "listener.security.protocol.map": "INSIDE:PLAINTEXT,OUTSIDE:PLAINTEXT",
    "inter.broker.listener.name": "INSIDE",
}


class Caller:
    """A visitor that remembers what became of it."""

    def __init__(self, host: str = "10.0.0.1", listener_name: str = "PLAINTEXT", last_active: float = 0.0) -> None:
        self.host = host
        self.listener_name = listener_name
        self.last_active = last_active
        self.fate = "waits"

    def enter(self) -> None:
        self.fate = "in"

    def refuse(self) -> None:
        self.fate = "refused"


class Scene:
    """A gate with a clock."""

    def __init__(self, **settings: str) -> None:
        self.clock = ManualClock(START_WALL_MS)
        self.timers = Timers()
        self.static = BrokerConfig.from_properties(dotted(settings))
        self.asked: list[tuple[str, Callable[[Sequence[str]], None]]] = []
        self.gate = ConnectionGate(self.static, self.timers, self.clock, lambda *asked: self.asked.append(asked))

    def call(self, *callers: Caller) -> list[str]:
        for caller in callers:
            self.gate.arrive(caller)
        return fates(callers)

    def change(self, **settings: str) -> None:
        self.gate.configure(self.static.with_changes(dotted(settings)))

    def advance(self, seconds: float) -> None:
        self.clock.advance(seconds)
        self.timers.run_due(self.clock.monotonic())


def dotted(settings: dict[str, str]) -> dict[str, str]:
    return {name.replace("_", "."): value for name, value in settings.items()}


def fates(callers: Sequence[Caller]) -> list[str]:
    return [caller.fate for caller in callers]


def callers(count: int, host: str = "10.0.0.1", listener_name: str = "PLAINTEXT") -> list[Caller]:
    return [Caller(host, listener_name) for _ in range(count)]


def test_without_limits_every_connection_is_admitted() -> None:
    assert set(Scene().call(*callers(100))) == {"in"}


def test_connections_beyond_max_connections_wait_in_order() -> None:
    scene = Scene(max_connections="2")
    first, second, _, fourth = people = callers(4)
    assert scene.call(*people) == ["in", "in", "waits", "waits"]
    scene.gate.leave(second)
    assert fates(people) == ["in", "in", "in", "waits"]
    scene.gate.leave(fourth)
    scene.gate.leave(first)
    assert (fourth.fate, scene.gate.connection_count) == ("waits", 1)


def test_reaching_the_limit_is_logged_once_a_minute(caplog) -> None:
    scene = Scene(max_connections="2")
    scene.call(*callers(2))
    assert caplog.messages == []
    scene.call(*callers(5))
    assert caplog.messages == ["max.connections is reached: new connections to PLAINTEXT wait until others close"]
    scene.advance(60)
    scene.call(*callers(5))
    assert len(caplog.messages) == 2


def test_reaching_the_creation_rate_is_logged(caplog) -> None:
    assert "waits" in Scene(max_connection_creation_rate="1").call(*callers(20))
    assert caplog.messages == ["max.connection.creation.rate is reached: new connections to PLAINTEXT are delayed"]


def test_the_connection_that_takes_the_last_descriptor_is_logged(caplog, monkeypatch) -> None:
    def exhausted(*_):
        raise OSError(errno.EMFILE, "Too many open files")

    scene = Scene()
    with monkeypatch.context() as patch:
        patch.setattr(os, "open", exhausted)
        assert scene.call(*callers(2)) == ["in", "in"]
    (message,) = caplog.messages
    assert "file descriptors are in use; raise the limit" in message


def test_client_listeners_alternate_at_the_connection_limit() -> None:
    listeners = TWO_LISTENERS["listeners"] + ",LITE://127.0.0.1:3"
    protocols = TWO_LISTENERS["listener.security.protocol.map"] + ",LITE:LITE"
    scene = Scene(**TWO_LISTENERS | {"listeners": listeners, "listener.security.protocol.map": protocols})
    scene.change(max_connections="1")
    first, second, third = callers(3, listener_name=OUTSIDE)
    lite = Caller(listener_name="LITE")
    assert scene.call(first, lite, second, third) == ["in", "waits", "waits", "waits"]
    scene.gate.leave(first)
    assert fates([lite, second, third]) == ["in", "waits", "waits"]
    scene.gate.leave(lite)
    assert fates([second, third]) == ["in", "waits"]


def test_connections_beyond_the_backlog_are_refused() -> None:
    scene = Scene(max_connections="1", socket_listen_backlog_size="2")
    assert scene.call(*callers(4)) == ["in", "waits", "waits", "refused"]


def test_an_address_at_its_limit_is_refused() -> None:
    scene = Scene(max_connections_per_ip="2", max_connections_per_ip_overrides="10.0.0.9:3")
    people = callers(3)
    assert scene.call(*people) == ["in", "in", "refused"]
    assert scene.call(*callers(4, "10.0.0.9")) == ["in", "in", "in", "refused"]
    scene.gate.leave(people[2])
    assert scene.call(Caller()) == ["refused"], "whoever was refused leaves no room"
    scene.gate.leave(people[0])
    assert scene.call(Caller()) == ["in"]


def test_a_per_ip_limit_of_0_admits_only_the_overrides() -> None:
    scene = Scene(max_connections_per_ip="0", max_connections_per_ip_overrides="[::1]:1")
    assert scene.call(Caller("10.0.0.1"), Caller("::1"), Caller("::1")) == ["refused", "in", "refused"]


def test_a_host_name_override_applies_once_it_is_resolved() -> None:
    scene = Scene(max_connections_per_ip="1", max_connections_per_ip_overrides="a.example:2,10.0.0.9:1")
    ((name, response),) = scene.asked
    assert scene.call(*callers(2)) == ["in", "refused"]
    response(["10.0.0.1", "::1", "10.0.0.9"])
    assert name == "a.example"
    assert scene.call(*callers(2)) == ["in", "refused"]
    assert scene.call(*callers(2, "10.0.0.9")) == ["in", "refused"]
    scene.change(max_connections_per_ip_overrides="")
    response(["10.0.0.7"])
    assert scene.call(*callers(2, "10.0.0.7")) == ["in", "refused"], "what was replaced counts no more"


def test_changed_limits_apply_to_waiting_connections_and_close_no_open_one() -> None:
    scene = Scene(max_connections="1")
    people = callers(3)
    assert scene.call(*people) == ["in", "waits", "waits"]
    scene.change(max_connections="2")
    assert fates(people) == ["in", "in", "waits"]
    scene.change(max_connections="1", max_connections_per_ip="1")
    assert fates(people) == ["in", "in", "waits"]
    scene.gate.leave(people[0])
    scene.gate.leave(people[1])
    assert people[2].fate == "in"
    assert scene.call(Caller()) == ["waits"]


def test_the_creation_rate_applies_after_a_burst_of_ten_seconds() -> None:
    scene = Scene(max_connection_creation_rate="2")
    people = callers(24)
    assert scene.call(*people).count("in") == 20, "ten seconds' worth may come at once"
    scene.advance(0.5)
    assert fates(people).count("in") == 21
    scene.advance(1.0)
    assert fates(people).count("in") == 23
    scene.change(max_connection_creation_rate="2147483647")
    assert fates(people).count("in") == 24


def test_a_creation_rate_of_0_admits_nothing_until_it_changes() -> None:
    scene = Scene(max_connection_creation_rate="0")
    people = callers(1)
    assert scene.call(*people) == ["waits"]
    assert scene.timers.next_deadline() is None
    scene.change(max_connection_creation_rate="1")
    assert fates(people) == ["in"]


def test_a_listener_may_have_its_own_limit() -> None:
    scene = Scene(**TWO_LISTENERS, **{"listener.name.outside.max.connections": "1"})
    assert scene.call(*callers(2, listener_name=OUTSIDE)) == ["in", "waits"]
    assert scene.call(*callers(3, listener_name=INSIDE)) == ["in"] * 3


def test_an_inter_broker_connection_evicts_the_least_recently_used_one() -> None:
    scene = Scene(**TWO_LISTENERS, max_connections="2")
    busy, silent = Caller(listener_name=OUTSIDE, last_active=9.0), Caller(listener_name=OUTSIDE, last_active=5.0)
    scene.call(busy, silent)
    assert scene.call(Caller(listener_name=OUTSIDE)) == ["waits"]
    assert scene.call(Caller(listener_name=INSIDE)) == ["in"]
    assert (busy.fate, silent.fate, scene.gate.connection_count) == ("in", "refused", 2)
    scene.gate.leave(silent)
    assert scene.gate.connection_count == 2


@pytest.mark.parametrize(
    ("host", "usual"),
    [("127.0.0.1", "127.0.0.1"), ("0:0::1", "::1"), ("::ffff:10.0.0.1", "10.0.0.1"), ("fe80::1%lo", "fe80::1")],
)
def test_addresses_are_canonicalized(host: str, usual: str) -> None:
    assert canonical_address(host) == usual
