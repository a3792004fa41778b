"""Who is let in, who waits and who is refused, with time moved by hand."""

import errno
import os
from collections.abc import Callable, Sequence

import pytest

from ottla.common.clock import Timers
from ottla.common.config.broker_config import BrokerConfig
from ottla.server.dialects.connection_gate import ConnectionGate, canonical_address
from ottla.testing.clock import START_WALL_MS, ManualClock

INSIDE, OUTSIDE = "INSIDE", "OUTSIDE"
TWO_LISTENERS = {
    "listeners": "INSIDE://127.0.0.1:1,OUTSIDE://127.0.0.1:2",
    "listener.security.protocol.map": "INSIDE:PLAINTEXT,OUTSIDE:PLAINTEXT",
    "inter.broker.listener.name": "INSIDE",
}


class FakeConnection:
    """A connection that records whether it was admitted, waits or was refused."""

    def __init__(self, host: str = "10.0.0.1", listener_name: str = "PLAINTEXT", last_active: float = 0.0) -> None:
        self.host = host
        self.listener_name = listener_name
        self.last_active = last_active
        self.fate = "waits"

    def enter(self) -> None:
        self.fate = "in"

    def refuse(self) -> None:
        self.fate = "refused"


class GateHarness:
    """A gate with a clock."""

    def __init__(self, **settings: str) -> None:
        self.clock = ManualClock(START_WALL_MS)
        self.timers = Timers()
        self.static = BrokerConfig.from_properties(dotted(settings))
        self.lookups: list[tuple[str, Callable[[Sequence[str]], None]]] = []
        self.gate = ConnectionGate(self.static, self.timers, self.clock, lambda *lookups: self.lookups.append(lookups))

    def call(self, *new_connections: FakeConnection) -> list[str]:
        for caller in new_connections:
            self.gate.arrive(caller)
        return fates(new_connections)

    def change(self, **settings: str) -> None:
        self.gate.configure(self.static.with_changes(dotted(settings)))

    def advance(self, seconds: float) -> None:
        self.clock.advance(seconds)
        self.timers.run_due(self.clock.monotonic())


def dotted(settings: dict[str, str]) -> dict[str, str]:
    return {name.replace("_", "."): value for name, value in settings.items()}


def fates(new_connections: Sequence[FakeConnection]) -> list[str]:
    return [caller.fate for caller in new_connections]


def new_connections(count: int, host: str = "10.0.0.1", listener_name: str = "PLAINTEXT") -> list[FakeConnection]:
    return [FakeConnection(host, listener_name) for _ in range(count)]


def test_without_limits_every_connection_is_admitted() -> None:
    assert set(GateHarness().call(*new_connections(100))) == {"in"}


def test_connections_beyond_max_connections_wait_in_order() -> None:
    harness = GateHarness(max_connections="2")
    first, second, _, fourth = connections = new_connections(4)
    assert harness.call(*connections) == ["in", "in", "waits", "waits"]
    harness.gate.leave(second)
    assert fates(connections) == ["in", "in", "in", "waits"]
    harness.gate.leave(fourth)
    harness.gate.leave(first)
    assert (fourth.fate, harness.gate.connection_count) == ("waits", 1)


def test_reaching_the_limit_is_logged_once_a_minute(caplog) -> None:
    harness = GateHarness(max_connections="2")
    harness.call(*new_connections(2))
    assert caplog.messages == []
    harness.call(*new_connections(5))
    assert caplog.messages == ["max.connections is reached: new connections to PLAINTEXT wait until others close"]
    harness.advance(60)
    harness.call(*new_connections(5))
    assert len(caplog.messages) == 2


def test_reaching_the_creation_rate_is_logged(caplog) -> None:
    assert "waits" in GateHarness(max_connection_creation_rate="1").call(*new_connections(20))
    assert caplog.messages == ["max.connection.creation.rate is reached: new connections to PLAINTEXT are delayed"]


def test_the_connection_that_takes_the_last_descriptor_is_logged(caplog, monkeypatch) -> None:
    def exhausted(*_):
        raise OSError(errno.EMFILE, "Too many open files")

    harness = GateHarness()
    with monkeypatch.context() as patch:
        patch.setattr(os, "open", exhausted)
        assert harness.call(*new_connections(2)) == ["in", "in"]
    (message,) = caplog.messages
    assert "file descriptors are in use; raise the limit" in message


def test_client_listeners_alternate_at_the_connection_limit() -> None:
    listeners = TWO_LISTENERS["listeners"] + ",LITE://127.0.0.1:3"
    protocols = TWO_LISTENERS["listener.security.protocol.map"] + ",LITE:LITE"
    harness = GateHarness(**TWO_LISTENERS | {"listeners": listeners, "listener.security.protocol.map": protocols})
    harness.change(max_connections="1")
    first, second, third = new_connections(3, listener_name=OUTSIDE)
    lite = FakeConnection(listener_name="LITE")
    assert harness.call(first, lite, second, third) == ["in", "waits", "waits", "waits"]
    harness.gate.leave(first)
    assert fates([lite, second, third]) == ["in", "waits", "waits"]
    harness.gate.leave(lite)
    assert fates([second, third]) == ["in", "waits"]


def test_connections_beyond_the_backlog_are_refused() -> None:
    harness = GateHarness(max_connections="1", socket_listen_backlog_size="2")
    assert harness.call(*new_connections(4)) == ["in", "waits", "waits", "refused"]


def test_an_address_at_its_limit_is_refused() -> None:
    harness = GateHarness(max_connections_per_ip="2", max_connections_per_ip_overrides="10.0.0.9:3")
    connections = new_connections(3)
    assert harness.call(*connections) == ["in", "in", "refused"]
    assert harness.call(*new_connections(4, "10.0.0.9")) == ["in", "in", "in", "refused"]
    harness.gate.leave(connections[2])
    assert harness.call(FakeConnection()) == ["refused"], "a refused connection frees no slot"
    harness.gate.leave(connections[0])
    assert harness.call(FakeConnection()) == ["in"]


def test_a_per_ip_limit_of_0_admits_only_the_overrides() -> None:
    harness = GateHarness(max_connections_per_ip="0", max_connections_per_ip_overrides="[::1]:1")
    assert harness.call(FakeConnection("10.0.0.1"), FakeConnection("::1"), FakeConnection("::1")) == [
        "refused",
        "in",
        "refused",
    ]


def test_a_host_name_override_applies_once_it_is_resolved() -> None:
    harness = GateHarness(max_connections_per_ip="1", max_connections_per_ip_overrides="a.example:2,10.0.0.9:1")
    ((name, response),) = harness.lookups
    assert harness.call(*new_connections(2)) == ["in", "refused"]
    response(["10.0.0.1", "::1", "10.0.0.9"])
    assert name == "a.example"
    assert harness.call(*new_connections(2)) == ["in", "refused"]
    assert harness.call(*new_connections(2, "10.0.0.9")) == ["in", "refused"]
    harness.change(max_connections_per_ip_overrides="")
    response(["10.0.0.7"])
    assert harness.call(*new_connections(2, "10.0.0.7")) == ["in", "refused"], "what was replaced counts no more"


def test_changed_limits_apply_to_waiting_connections_and_close_no_open_one() -> None:
    harness = GateHarness(max_connections="1")
    connections = new_connections(3)
    assert harness.call(*connections) == ["in", "waits", "waits"]
    harness.change(max_connections="2")
    assert fates(connections) == ["in", "in", "waits"]
    harness.change(max_connections="1", max_connections_per_ip="1")
    assert fates(connections) == ["in", "in", "waits"]
    harness.gate.leave(connections[0])
    harness.gate.leave(connections[1])
    assert connections[2].fate == "in"
    assert harness.call(FakeConnection()) == ["waits"]


def test_the_creation_rate_applies_after_a_burst_of_ten_seconds() -> None:
    harness = GateHarness(max_connection_creation_rate="2")
    connections = new_connections(24)
    assert harness.call(*connections).count("in") == 20, "ten seconds' worth may come at once"
    harness.advance(0.5)
    assert fates(connections).count("in") == 21
    harness.advance(1.0)
    assert fates(connections).count("in") == 23
    harness.change(max_connection_creation_rate="2147483647")
    assert fates(connections).count("in") == 24


def test_a_creation_rate_of_0_admits_nothing_until_it_changes() -> None:
    harness = GateHarness(max_connection_creation_rate="0")
    connections = new_connections(1)
    assert harness.call(*connections) == ["waits"]
    assert harness.timers.next_deadline() is None
    harness.change(max_connection_creation_rate="1")
    assert fates(connections) == ["in"]


def test_a_listener_may_have_its_own_limit() -> None:
    harness = GateHarness(**TWO_LISTENERS, **{"listener.name.outside.max.connections": "1"})
    assert harness.call(*new_connections(2, listener_name=OUTSIDE)) == ["in", "waits"]
    assert harness.call(*new_connections(3, listener_name=INSIDE)) == ["in"] * 3


def test_an_inter_broker_connection_evicts_the_least_recently_used_one() -> None:
    harness = GateHarness(**TWO_LISTENERS, max_connections="2")
    busy, silent = (
        FakeConnection(listener_name=OUTSIDE, last_active=9.0),
        FakeConnection(listener_name=OUTSIDE, last_active=5.0),
    )
    harness.call(busy, silent)
    assert harness.call(FakeConnection(listener_name=OUTSIDE)) == ["waits"]
    assert harness.call(FakeConnection(listener_name=INSIDE)) == ["in"]
    assert (busy.fate, silent.fate, harness.gate.connection_count) == ("in", "refused", 2)
    harness.gate.leave(silent)
    assert harness.gate.connection_count == 2


@pytest.mark.parametrize(
    ("host", "usual"),
    [("127.0.0.1", "127.0.0.1"), ("0:0::1", "::1"), ("::ffff:10.0.0.1", "10.0.0.1"), ("fe80::1%lo", "fe80::1")],
)
def test_addresses_are_canonicalized(host: str, usual: str) -> None:
    assert canonical_address(host) == usual
