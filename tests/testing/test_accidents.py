"""No test passes or fails by accident."""

import json
import os
import shlex
import subprocess
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

import pytest

from ottla.client import GroupSettings, ProducerSettings, TopicPartition, sync
from ottla.common.protocol.messages.api_versions import ApiVersionsRequest
from ottla.errors import KafkaError, NotEnoughReplicasAfterAppend
from ottla.testing import EmbeddedBroker, WaitTimeout
from tests.support.batches import batch
from tests.support.pages import OTTLA, ROOT, left_to
from tests.support.polling import wait_until
from tests.support.wire import fetch_request, produce_request


def total_lag(broker):
    return sum(broker.lag("g").values())


def commit_from_outside(broker, offset):
    with sync.Consumer(broker.address, group="g", enable_auto_commit=False) as consumer:
        consumer.commit({TopicPartition("t", 0): offset})


def transactional(broker, name):
    return sync.Producer(broker.address, settings=ProducerSettings(transactional_id=name))


# ---- lag


@pytest.mark.parametrize(
    ("protocol", "arguments", "options"),
    [("classic", ["t", "t.retry"], {}), ("consumer", ["t", "t.retry"], {}), ("consumer", [], {"pattern": "t.*"})],
)
def test_a_group_without_members_keeps_its_last_subscription(ottla_broker, protocol, arguments, options):
    ottla_broker.produce("t", "x")
    group = GroupSettings(group_id="g", group_protocol=protocol, enable_auto_commit=False)
    with sync.Consumer(ottla_broker.address, group=group) as consumer:
        consumer.subscribe(*arguments, **options)
        consumer.next_record()
        consumer.commit()
    ottla_broker.produce("t.retry", "x")
    ottla_broker.produce("other", "x")
    ottla_broker.restart()
    with pytest.raises(WaitTimeout, match=r"lag 1 \(t.retry-0: 1\)"):
        ottla_broker.wait_for_zero_lag("g", timeout=0)

    with sync.Admin(ottla_broker.address) as admin:
        admin.groups.delete(["g"])
    commit_from_outside(ottla_broker, 1)
    assert total_lag(ottla_broker) == 0


def test_records_behind_an_open_transaction_count_unless_they_are_aborted_or_undecided(ottla_broker):
    ottla_broker.create_topic("t")
    commit_from_outside(ottla_broker, 0)
    with transactional(ottla_broker, "open") as slow, transactional(ottla_broker, "other") as other:
        slow.begin_transaction()
        slow.send("t", b"undecided")
        assert total_lag(ottla_broker) == 0
        ottla_broker.produce("t", "ordinary")
        assert total_lag(ottla_broker) == 1
        for end in (other.abort_transaction, other.commit_transaction):
            other.begin_transaction()
            other.send("t", b"decided")
            end()
        wait_until(lambda: total_lag(ottla_broker) == 2)
        slow.commit_transaction()
    wait_until(lambda: total_lag(ottla_broker) == 3)


# ---- faults


def test_an_error_after_the_append_stores_the_batch(ottla_broker, connect):
    ottla_broker.create_topic("t", 2)
    ottla_broker.faults.error("Produce", "NOT_ENOUGH_REPLICAS_AFTER_APPEND", partition=1)
    (topic,) = connect().request(produce_request({"t": {0: batch(b"x"), 1: batch(b"y")}}), 9).responses
    assert [result.error_code for result in topic.partition_responses] == [0, NotEnoughReplicasAfterAppend.code]
    assert len(ottla_broker.records("t")) == 2


def test_a_broker_that_closes_warns_of_each_fault_without_a_hit_that_nobody_has_read():
    with pytest.warns(UserWarning, match="had no hit") as caught, EmbeddedBroker() as broker:
        with broker.faults.error("Produce", "INVALID_RECORD", topic="ordres"):
            pass
        assert broker.faults.delay("Fetch", 1).hits == 0
        broker.faults.disk_full()
        with pytest.raises(KafkaError):
            broker.produce("t", "x")
        broker.reset()
    assert ["'ordres'" in str(warning.message) for warning in caught] == [True]


@pytest.mark.slow
def test_pytest_warns_once_in_the_test_that_has_added_the_fault(run_pytest):
    source = """
def test_own(ottla_broker): ottla_broker.faults.disconnect("Produce", topic="ordres")
def test_shared(ottla_session_broker): ottla_session_broker.faults.registry_down()
def test_next(ottla_session_broker): ...
"""
    output = run_pytest(source)
    assert "3 passed, 2 warnings" in output, output
    assert "test_own" in output and "test_shared" in output and "test_next" not in output, output


def test_the_registry_answers_503_while_it_is_down(ottla_broker):
    def status():
        try:
            with build_opener(ProxyHandler({})).open(f"{ottla_broker.registry_url}/subjects") as response:
                return response.status
        except HTTPError as error:
            with error:
                return error.status

    with ottla_broker.faults.registry_down() as fault:
        assert (status(), fault.hits) == (503, 1)
    assert status() == 200
    assert ottla_broker.faults.registry_down().hits == 0
    ottla_broker.reset()
    assert status() == 200


# ---- reset


@pytest.mark.parametrize("node_id", [1, pytest.param(2, marks=pytest.mark.ottla(brokers=2))])
def test_a_reset_keeps_an_idle_connection_and_closes_a_busy_one(ottla_broker, connect, node_id):
    ottla_broker.create_topic("t")
    idle, waiting, halfway = connect(node_id), connect(ottla_broker.leader("t")), connect()
    idle.request(ApiVersionsRequest(), 0)
    halfway.socket.sendall(b"\0\0")
    waiting.send(fetch_request({"t": {0: 0}}, max_wait_ms=60_000, min_bytes=1), 12)
    wait_until(lambda: ottla_broker.requests("Fetch"))
    for _ in range(2):
        ottla_broker.reset()
        assert idle.request(ApiVersionsRequest(), 0) is not None
        assert [request.node_id for request in ottla_broker.requests()] == [node_id]
    assert (waiting.receive(), halfway.receive()) == (None, None)
    ottla_broker.restart()
    assert idle.receive() is None


@pytest.mark.parametrize("is_idempotent", [False, True])
@pytest.mark.parametrize("secure", [False, pytest.param(True, marks=pytest.mark.ottla(secure=True))])
def test_a_producer_outlives_resets(ottla_broker, new_producer, is_idempotent, secure):
    producer = new_producer({"enable.idempotence": is_idempotent})
    for _ in range(2):
        ottla_broker.reset()
        ottla_broker.create_topic("t")
        producer.produce("t", b"x")
        assert producer.flush(30) == 0
        assert len(ottla_broker.records("t")) == 1


# ---- seeding


@pytest.mark.slow
def test_the_recipe_seeds_avro_records_although_their_id_names_another_schema(ottla_broker, tmp_path):
    def shell(broker, script):
        variables = {"OTTLA_BOOTSTRAP": broker.address, "OTTLA_REGISTRY": broker.registry_url}
        script = script.replace("ADDRESS", broker.address).replace("URL", broker.registry_url)
        script = f'set -e; ottla() {{ {shlex.join(OTTLA)} "$@"; }}\n{script}'
        return subprocess.check_output(["sh", "-c", script], cwd=tmp_path, env=os.environ | variables)

    for name in ("item", "user"):
        schema = {"type": "record", "name": name, "fields": [{"name": name, "type": "string"}]}
        (tmp_path / f"{name}.avsc").write_text(json.dumps(schema))
    test = "test_the_recipe_seeds_avro_records_although_their_id_names_another_schema"
    save, load = left_to(ROOT / "docs/reference/test-broker.md", f"tests/testing/test_accidents.py::{test}")
    with EmbeddedBroker() as real:
        shell(real, f"""echo '{{"item": "tea"}}' | ottla produce orders --schema item.avsc\n{save.text}""")
    seeded = shell(
        ottla_broker,
        f"ottla schemas register users-value user.avsc >&2\n{load.text}\nottla consume orders --decode --until end",
    )
    assert json.loads(seeded) == {"item": "tea"}
