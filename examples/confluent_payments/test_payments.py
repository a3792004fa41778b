import pytest
from payments import charge


@pytest.fixture
def broker(ottla_broker):
    ottla_broker.create_topic("charges")
    return ottla_broker


def test_a_rejected_charge_is_retried(broker):
    fault = broker.faults.error("Produce", "NOT_ENOUGH_REPLICAS", topic="charges", times=2)
    charge(broker.client_config(), "ann", 350, idempotent=True)
    assert [record.value for record in broker.records("charges")] == [b"350"]
    assert fault.hits == 2


def test_a_lost_response_exposes_the_double_charge(broker):
    broker.faults.drop_response("Produce", times=1)
    charge(broker.client_config(), "ann", 350)
    assert [record.value for record in broker.records("charges")] == [b"350", b"350"]  # the bug


def test_idempotence_fixes_it(broker):
    fault = broker.faults.drop_response("Produce", times=1)
    charge(broker.client_config(), "ann", 350, idempotent=True)
    assert [record.value for record in broker.records("charges")] == [b"350"]
    assert fault.hits == 1
