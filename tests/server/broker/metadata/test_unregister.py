"""Forgetting brokers and controllers, decided."""

import pytest

from ottla.errors import BrokerIdNotRegistered, ControllerIdNotRegistered, InvalidRequest
from ottla.server.broker.metadata.records import (
    RegisterBrokerRecord,
    RegisterControllerRecord,
    UnregisterBrokerRecord,
    UnregisterControllerRecord,
)
from ottla.server.broker.metadata.unregister import decide_unregister_broker, decide_unregister_controller
from tests.server.broker.metadata.harness import state_of

RECORDS = [
    RegisterBrokerRecord(broker_id=1, broker_epoch=5),
    RegisterBrokerRecord(broker_id=2, broker_epoch=7),
    RegisterControllerRecord(controller_id=1),
    RegisterControllerRecord(controller_id=3),
]
STATE = state_of(*RECORDS)


def test_a_stopped_broker_can_be_unregistered() -> None:
    records = decide_unregister_broker(STATE, 2).records
    assert records == [UnregisterBrokerRecord(broker_id=2, broker_epoch=7)]
    assert [broker.node_id for broker in state_of(*RECORDS, *records).brokers()] == [1]


def test_a_former_controller_can_be_unregistered() -> None:
    records = decide_unregister_controller(STATE, 3).records
    assert records == [UnregisterControllerRecord(controller_id=3)]
    assert list(state_of(*RECORDS, *records).controllers()) == [1]


def test_an_unknown_broker_or_controller_gets_not_registered() -> None:
    with pytest.raises(BrokerIdNotRegistered):
        decide_unregister_broker(STATE, 9)
    with pytest.raises(ControllerIdNotRegistered):
        decide_unregister_controller(STATE, 9)


def test_the_running_node_cannot_unregister_itself() -> None:
    with pytest.raises(InvalidRequest):
        decide_unregister_broker(STATE, 1)
    with pytest.raises(InvalidRequest):
        decide_unregister_controller(state_of(), 1)
