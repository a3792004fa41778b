"""Every argument in the reference of `ottla.testing` works as expected or is refused at the call."""

import asyncio
import inspect
import re
from annotationlib import Format
from enum import Enum, IntEnum

import pytest

from ottla import testing
from ottla.client import sync
from ottla.testing import EmbeddedBroker, ManualClock, Snapshot

VALID = {"api": "Produce", "error": 2, "seconds": 1, "node_id": 1, "wall_ms": 1, "snapshot": Snapshot()}
"""For required parameters; the others take text."""
RETURNED_ONLY = ("Fault", "FaultInjector", "ReceivedRequest", "RunningBroker", "Snapshot", "WaitTimeout")
"""Tests receive these objects and do not construct them."""


def wrong_values(annotation):
    words = set(re.findall(r"\w+", annotation))
    yield object()
    if "str" not in words or "Mapping" in words:
        yield "12"
    if "bytes" not in words:
        yield b"t"
    if "None" not in words and "bool" not in words:
        yield None
    if "bool" not in words:
        yield float("nan")
    yield ("id", "42")


async def use(result):
    if inspect.isawaitable(result):
        await result
    elif hasattr(result, "__aenter__"):
        async with result:
            pass
    elif hasattr(result, "__enter__"):
        with result:
            pass


def public_callables(instances):
    by_class = {type(instance): instance for instance in instances}
    for name in testing.__all__:
        member = getattr(testing, name)
        if name not in RETURNED_ONLY:
            yield member
        for method, function in vars(member).items():
            if inspect.isfunction(function) and method[0] != "_" and len(inspect.signature(function).parameters) > 1:
                yield getattr(by_class[member], method)


def test_every_wrong_argument_is_refused_by_name(ottla_broker):
    clock, accepted = ManualClock(), []
    for function in public_callables(
        [ottla_broker, ottla_broker.faults, clock, testing.RunningBroker(None, "", clock)]
    ):
        parameters = inspect.signature(function, annotation_format=Format.STRING).parameters
        required = {name: VALID.get(name, "t") for name, one in parameters.items() if one.default is one.empty}
        if "group" in parameters:
            required["group"] = "g"
        for name, parameter in parameters.items():
            for value in wrong_values(parameter.annotation):
                try:
                    outcome = asyncio.run(use(function(**required | {name: value})))
                except (TypeError, ValueError) as error:
                    outcome = error
                if name not in str(outcome):
                    accepted.append(f"{function.__name__}({name}={value!r}): {outcome}")
    assert not accepted, "\n".join(accepted)
    assert (ottla_broker.topics(), list(ottla_broker.faults)) == ([], [])


def test_an_async_wait_suggests_the_nearest_keyword(ottla_broker):
    with pytest.raises(TypeError, match="did you mean 'timeout'"):
        asyncio.run(ottla_broker.wait_for_records_async("t", timout=1))


@pytest.mark.parametrize(
    "settings",
    [
        {"listeners": "PLAINTEXT://127.0.0.1:0"},
        {"listeners": None},
        {"listeners": "SASL_SSL://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0"},
        {"listeners": "SASL_SSL://127.0.0.1:0,LITE://127.0.0.1:0"},
        {"listeners": "OPEN://127.0.0.1:0", "listener.security.protocol.map": "OPEN:SSL"},
        {"listener.security.protocol.map": "SASL_SSL:PLAINTEXT,SSL:SSL"},
        {"listener.name.ssl.ssl.client.auth": "requested"},
    ],
    ids=str,
)
def test_a_setting_that_undoes_secure_is_refused(settings):
    with pytest.raises(ValueError, match="do not ask for a secure broker"):
        EmbeddedBroker(settings, secure=True).start()


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings", [{"listeners": "SASL_SSL://127.0.0.1:0"}, {"authorizer.class.name": None}], ids=str
)
def test_a_secure_broker_accepts_settings_that_keep_tls_and_logins(settings):
    with EmbeddedBroker(settings, secure=True) as broker:
        with sync.Producer(**broker.client_config("ottla")) as producer:
            producer.send("t", b"x")
        assert len(broker.records("t")) == 1


def test_a_wrong_duration_or_count_is_a_value_error(ottla_broker):
    for mistake in (lambda: ottla_broker.advance("1"), lambda: ottla_broker.faults.disconnect(times="1")):
        with pytest.raises(ValueError, match="is '1'; expected"):
            mistake()


def test_equivalent_values_work(ottla_broker):
    name, number = Enum("Name", {"A": "compact"}, type=str).A, IntEnum("Number", "ONE").ONE
    ottla_broker.create_topic(name, 2.0, configs=[("cleanup.policy", name)])
    record = ottla_broker.produce(name, memoryview(b"x"), key=name, partition=number, headers=iter([[name, "1"]]))
    assert (record.topic, record.partition, record.headers) == ("compact", 1, (("compact", b"1"),))
    assert ottla_broker.wait_for_records(name, number, timeout=number) == [record]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"broker": 3}, "did you mean 'brokers'"),
        ({"settings": {"brokers": 3}}, "pass brokers=3"),
        ({"brokers": 0}, "expected 1 to 32"),
        ({"kafka_version": "1.0"}, "expected one of 2.1"),
        ({"max_versions": {"produce": 7}}, "did you mean 'Produce'"),
        ({"max_versions": {"Produce": 2}}, "expected 3 to"),
    ],
)
def test_a_wrong_option_fails_at_once(options, message):
    with pytest.raises((TypeError, ValueError), match=message):
        EmbeddedBroker(**options)
