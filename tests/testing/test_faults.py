"""What each fault looks like on the wire."""

import selectors

import pytest

from ottla import errors
from ottla.common.protocol.apis import API
from ottla.common.protocol.messages.delete_groups import DeleteGroupsRequest
from ottla.common.protocol.messages.describe_groups import DescribeGroupsRequest
from ottla.common.protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla.common.protocol.messages.heartbeat import HeartbeatRequest
from ottla.common.protocol.messages.metadata import MetadataRequest
from ottla.common.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopics,
)
from ottla.common.protocol.schema import StructType
from ottla.server.dialects.kafka.router import Router
from ottla.server.dialects.kafka.served_apis import SERVED_APIS
from tests.support.batches import batch
from tests.support.wire import batches_of, fetch_request, produce_request

INJECTED = errors.NetworkException
ROUTES = Router().served()
DIVISIBLE = {key for key, api in SERVED_APIS.items() if api.is_divisible}


@pytest.fixture
def broker(ottla_broker):
    ottla_broker.create_topic("a", 2)
    ottla_broker.create_topic("b", 2)
    return ottla_broker


def produce(wanted=None, **options):
    wanted = wanted or {"a": [0]}
    return produce_request({topic: dict.fromkeys(numbers, batch(b"x")) for topic, numbers in wanted.items()}, **options)


def produced(response):
    return {topic.name: {p.index: p.error_code for p in topic.partition_responses} for topic in response.responses}


def fetched(response):
    return {
        (t.topic, p.partition_index): p.error_code or len(batches_of(p))
        for t in response.responses
        for p in t.partitions
    }


def is_silent(wire):
    with selectors.DefaultSelector() as selector:
        selector.register(wire.socket, selectors.EVENT_READ)
        return not selector.select(0.05)


def sample(struct, version, ids, index=0):
    """Build a request of any API for partitions 0 and 1 of the topics a and b."""
    name = "ab"[index]
    known = {"acks": 1, "resource_type": 2, "topic_id": ids[name], "records": batch(b"x"), "max_bytes": 1000}
    known |= dict.fromkeys(("index", "partition", "partition_index"), index)
    values = {}
    for field in struct.SCHEMA.fields:
        if version not in field.versions or field.name == "forgotten_topics_data":
            continue
        if field.type == "array" and isinstance(field.of, StructType):
            values[field.name] = [sample(field.of, version, ids, each) for each in (0, 1)]
        elif field.type == "array":
            values[field.name] = {"string": ["a", "b"], "int32": [0, 1]}.get(field.of.type, [])
        elif field.type == "string" or field.name in known:
            values[field.name] = known.get(field.name, name)
    return struct(**values)


def topic_ids(wire):
    return {topic.name: topic.topic_id for topic in wire.request(MetadataRequest(topics=None), 12).topics}


@pytest.mark.slow
def test_every_fault_works_on_every_api(broker, connect):
    ids = topic_ids(connect())
    for api in (API[key] for key in ROUTES if not API[key].name.startswith(("Sasl", "ApiVersions"))):
        wire, request = connect(), sample(api.request, ROUTES[api.key].max_version, ids)
        faults = [
            broker.faults.error(api.name, INJECTED, times=1),
            broker.faults.delay(api.name, 0.001, times=1),
            broker.faults.throttle(api.name, 0.002, times=1),
            broker.faults.disconnect(api.name, times=1),
        ]
        response = wire.request(request, ROUTES[api.key].max_version)
        assert f"error_code={INJECTED.code}" in repr(response), api.name
        assert getattr(response, "throttle_time_ms", 2) == 2
        assert wire.request(request, ROUTES[api.key].max_version) is None
        faults.append(broker.faults.drop_response(api.name, times=1))
        assert connect().request(api.request(), ROUTES[api.key].max_version) is None
        assert [fault.hits for fault in faults] == [1] * 5, api.name


@pytest.mark.slow
@pytest.mark.parametrize("api", [API[key] for key in sorted(DIVISIBLE)], ids=lambda api: api.name)
def test_an_error_for_one_topic_spares_the_other(broker, connect, api):
    wire = connect()
    ids = topic_ids(wire)
    for version in (ROUTES[api.key].min_version, ROUTES[api.key].max_version):
        request = sample(api.request, version, ids)
        with broker.faults.error(api.name, INJECTED):
            whole = repr(wire.request(request, version))
        with broker.faults.error(api.name, INJECTED, topic="a"):
            half = repr(wire.request(request, version))
        assert 2 * half.count(f"error_code={INJECTED.code}") == whole.count(f"error_code={INJECTED.code}") > 0
        assert half.count("error_code") == whole.count("error_code")


def test_only_the_selected_partitions_fail(broker, connect):
    broker.faults.error("Produce", "NOT_ENOUGH_REPLICAS", topic="a", partition=1)
    broker.faults.error("Produce", 6, partition=1)
    response = connect().request(produce({"a": [0, 1], "b": [0, 1]}), 12)
    assert produced(response) == {"a": {0: 0, 1: 19}, "b": {0: 0, 1: 6}}
    assert [record.partition for topic in "ab" for record in broker.records(topic)] == [0, 0]


def test_faults_take_turns_on_a_connection_that_used_the_fast_path(broker, connect):
    wire = connect()
    for _ in range(3):
        wire.request(produce(), 12)
    broker.faults.error("Produce", 19, times=2, client_id="test")
    broker.faults.error("Produce", 6, times=1, client_id="test")
    assert produced(wire.request(produce(), 12, "other")) == {"a": {0: 0}}
    assert [produced(wire.request(produce(), 12))["a"][0] for _ in range(4)] == [19, 19, 6, 0]


def test_an_error_without_acks_disconnects(broker, connect):
    broker.faults.error("Produce", 19, topic="a")
    assert connect().request(produce({"a": [0], "b": [0]}, acks=0), 12) is None
    assert (len(broker.records("a")), len(broker.records("b"))) == (0, 1)


@pytest.mark.parametrize("acks", [1, -1])
@pytest.mark.parametrize("topic", ["a", None])
def test_an_error_with_acks_is_returned(broker, connect, topic, acks):
    broker.faults.error("Produce", 19, topic=topic, times=1)
    wire = connect()
    assert produced(wire.request(produce({"a": [0], "b": [0]}, acks=acks), 12)) == {
        "a": {0: 19},
        "b": {0: 0 if topic else 19},
    }
    assert produced(wire.request(produce(acks=acks), 12)) == {"a": {0: 0}}
    assert len(broker.records("a")) == 1


@pytest.mark.parametrize(("kind", "stored"), [("disconnect", 0), ("drop_response", 1)])
def test_only_a_dropped_response_takes_effect(broker, connect, kind, stored):
    getattr(broker.faults, kind)("Produce")
    assert connect().request(produce(), 12) is None
    assert len(broker.records("a")) == stored


def test_a_silently_dropped_response_is_never_sent(broker, connect):
    broker.faults.drop_response("Produce", disconnect=False)
    wire = connect()
    wire.send(produce(), 12)
    broker.wait_for_records("a")
    assert is_silent(wire)
    broker.restart()
    assert wire.receive() is None


@pytest.mark.parametrize("kind", ["delay", "throttle"])
def test_slow_responses_end_when_time_advances(broker, connect, kind):
    wire = connect()
    getattr(broker.faults, kind)("Produce", 600, times=1)
    if kind == "throttle":
        assert wire.request(produce(), 12).throttle_time_ms == 600_000
    wire.send(produce(), 12)
    broker.wait_for_records("a")
    assert is_silent(wire)
    broker.advance(599.5)  # the rest passes in real time
    assert produced(wire.receive()) == {"a": {0: 0}}


def test_a_fetch_session_reports_the_error_and_recovers(broker, connect):
    wire = connect()
    session = wire.request(fetch_request({"a": {0: 0, 1: 0}, "b": {0: 0}}, session=(0, 0)), 12).session_id
    broker.faults.error("Fetch", 6, topic="a", partition=0, times=2)

    def fetch(epoch):
        return fetched(wire.request(fetch_request({}, session=(session, epoch), max_wait_ms=600_000), 12))

    assert fetch(1) == {("a", 0): 6}
    broker.produce("a", "x")
    broker.produce("b", "x")
    assert fetch(2) == {("a", 0): 6, ("b", 0): 1}
    assert fetch(3) == {("a", 0): 1, ("b", 0): 1}


def test_a_waiting_fetch_does_not_escape_a_new_fault(broker, connect):
    wire = connect()
    wire.send(fetch_request({"a": {0: 0}}, max_wait_ms=600_000), 12)
    assert is_silent(wire)
    broker.faults.error("Fetch", 6)
    broker.produce("a", "x")
    assert fetched(wire.receive()) != {("a", 0): 1}


def test_metadata_errors_keep_the_brokers_and_other_topics(broker, connect):
    broker.faults.error("Metadata", "LEADER_NOT_AVAILABLE", topic="a", partition=1)
    broker.faults.error("Metadata", "TOPIC_AUTHORIZATION_FAILED", topic="b")
    response = connect().request(MetadataRequest(topics=None), 12)
    seen = {topic.name: (topic.error_code, [p.error_code for p in topic.partitions]) for topic in response.topics}
    assert (len(response.brokers), seen) == (1, {"a": (0, [0, 5]), "b": (29, [])})


def test_helpers_bypass_faults_and_restarts_keep_them(broker, connect):
    fault = broker.faults.disconnect(times=1)
    broker.produce("new", "x")
    broker.restart(crash=True)
    assert (len(broker.wait_for_records("new")), fault.hits) == (1, 0)
    assert (connect().request(produce(), 12), fault.hits) == (None, 1)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_full_disk_rejects_writes_until_it_is_freed(broker, connect, restarts):
    broker.produce("a", "kept")
    with broker.faults.disk_full() as fault:
        if restarts:
            broker.restart()
        assert produced(connect().request(produce({"a": [0, 1]}), 12)) == {"a": {0: 56, 1: 56}}
        assert len(broker.records("a", partition=0)) == 1
    assert fault.hits
    assert produced(connect().request(produce({"a": [0, 1]}), 12)) == {"a": {0: 0, 1: 0}}
    assert [record.value for record in broker.records("a")] == [b"kept", b"x", b"x"]


@pytest.mark.ottla(brokers=2)
def test_a_fault_selects_a_node(broker, connect):
    fault = broker.faults.disconnect(node_id=2)
    assert [connect(node).request(MetadataRequest(topics=[]), 12) is None for node in (1, 2)] == [False, True]
    assert repr(fault) == "<Fault disconnect on * node_id=2: hits=1, active>"


def test_a_fault_selects_a_group(broker, connect):
    fault = broker.faults.disconnect(group="g")
    for request, version, is_selected in [
        (HeartbeatRequest(group_id="g"), 4, True),
        (HeartbeatRequest(group_id="other"), 4, False),
        (FindCoordinatorRequest(key="g"), 2, True),
        (FindCoordinatorRequest(key="g", key_type=1), 2, False),
        (MetadataRequest(topics=[]), 12, False),
    ]:
        assert (connect().request(request, version) is None) == is_selected, request
    assert fault.hits == 2


def offset_fetch(**topics):
    return OffsetFetchRequest(
        groups=[
            OffsetFetchRequestGroup(group_id=group, topics=[OffsetFetchRequestTopics(name=name, partition_indexes=[0])])
            for group, name in topics.items()
        ]
    )


def test_an_error_for_a_group_spares_the_other_groups_of_the_request(broker, connect):
    wire = connect()
    for request, version, array, key in [
        (FindCoordinatorRequest(coordinator_keys=["g", "h", "i"]), 4, "coordinators", "key"),
        (DescribeGroupsRequest(groups=["g", "h", "i"]), 5, "groups", "group_id"),
        (DeleteGroupsRequest(groups_names=["g", "h", "i"]), 2, "results", "group_id"),
        (offset_fetch(g="a", h="a", i="a"), 8, "groups", "group_id"),
    ]:
        api = API[type(request).SCHEMA.key].name
        for group in "gi":
            broker.faults.error(api, "GROUP_AUTHORIZATION_FAILED", group=group)
        entries = getattr(wire.request(request, version), array)
        failed = [(getattr(one, key), one.error_code == errors.GroupAuthorizationFailed.code) for one in entries]
        assert sorted(failed) == [("g", True), ("h", False), ("i", True)], api


def test_a_group_and_a_topic_must_match_together(broker, connect):
    fault = broker.faults.delay("OffsetFetch", 0, group="g", topic="a")
    connect().request(offset_fetch(g="b", h="a"), 8)
    assert fault.hits == 0
    connect().request(offset_fetch(g="a", h="b"), 8)
    assert fault.hits == 1


def test_mistakes_fail_at_once(broker):
    faults = broker.faults
    for message, mistake in {
        "did you mean 'Produce'": lambda: faults.error("Prodcue", 19),
        "did you mean 'OffsetCommit'": lambda: faults.delay("OFFSET_COMMIT", 1),
        "did you mean 'NOT_ENOUGH_REPLICAS'": lambda: faults.error("Produce", "NotEnoughReplica"),
        "name no topic": lambda: faults.disconnect("Heartbeat", topic="a"),
        "name no partition": lambda: faults.disconnect("CreateTopics", partition=0),
        "name no group": lambda: faults.disconnect("Fetch", group="g"),
        r"unknown node 2; expected one of \[1\]": lambda: faults.disconnect(node_id=2),
        "after authentication": lambda: faults.disconnect("SaslHandshake"),
        "times is 0": lambda: faults.disconnect(times=0),
        "seconds is nan": lambda: faults.delay("*", float("nan")),
        "unknown group": lambda: faults.expel_member("g"),
        "unknown transactional id": lambda: faults.fence_producer("x"),
    }.items():
        with pytest.raises((ValueError, errors.KafkaError), match=message):
            mistake()
    assert list(faults) == []
