"""Authorization bugs that other brokers have had, and permissions that are revoked while they are in use."""

import logging

import pytest

from ottla.acls import ANONYMOUS, CLUSTER_NAME, Acl, AclFilter, Operation, Pattern, Permission, Resource
from ottla.client import Admin, Producer, sync
from ottla.client.admin.users import QuotaEntity
from ottla.common.protocol.messages.delete_topics import DeleteTopicsRequest
from ottla.common.protocol.messages.fetch import FetchResponse
from ottla.common.protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla.common.protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla.common.protocol.messages.offset_fetch import OffsetFetchRequest, OffsetFetchRequestTopic
from ottla.errors import ClusterAuthorizationFailed, InvalidRequest
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.broker.runtime.time_slices import run_to_completion
from ottla.testing.cluster import broker_in_thread
from tests.support.acls import AS_SUPER_USER, AUTHORIZER, grant, revoke
from tests.support.batches import batch
from tests.support.wire import fetch_request, on_broker, produce_request

pytestmark = pytest.mark.slow

DENIED = 29
TOPIC = "abc"


def allow(operation, name=TOPIC, **fields):
    """A name that ends in `+` is a prefix."""
    pattern = Pattern.PREFIXED if name.endswith("+") else Pattern.LITERAL
    return Acl(ANONYMOUS, Operation[operation], Resource.TOPIC, name.removesuffix("+"), pattern)._replace(**fields)


def deny(*arguments, **fields):
    return allow(*arguments, **fields, permission=Permission.DENY)


def with_topic(wire_broker, *operations):
    broker = wire_broker.running.broker
    broker.metadata.create_topics([TopicSpec(TOPIC, 3)])
    for operation in operations:
        grant(broker, operation, TOPIC)
    return broker


async def codes(broker, topic=TOPIC):
    """The error codes of a read, a write and a describe."""
    metadata = await broker.request(MetadataRequest(topics=[MetadataRequestTopic(name=topic)]), 12)
    rows = await broker.fetch(topic, 0), await broker.produce(topic, batch(b"v")), metadata.topics[0]
    return [row.error_code for row in rows]


TRUTH_TABLE = [
    ("", []),
    ("rd", [allow("READ")]),
    ("wd", [allow("WRITE")]),
    *[("d", [allow(operation)]) for operation in ("DESCRIBE", "DELETE", "ALTER")],
    *[("", [allow(operation)]) for operation in ("CREATE", "ALTER_CONFIGS", "DESCRIBE_CONFIGS")],
    *[("rwd", [allow("ALL", name)]) for name in ("abc", "*", "a+", "ab+", "abc+")],
    *[("", [allow("ALL", name)]) for name in ("a", "a*", "*+", "abcd+", "b+", "ABC")],
    *[("", [allow("ALL"), deny("ALL", name)]) for name in ("abc", "*", "a+")],
    ("wd", [allow("ALL", "a+"), deny("READ")]),
    ("rw", [allow("ALL"), deny("DESCRIBE")]),
    ("rwd", [allow("ALL", "a+"), deny("ALL", "aa+"), deny("ALL", "abb+")]),
    ("", [allow("ALL"), allow("ALL", "abb+"), deny("ALL", "a+")]),
    *[("rwd", [allow("ALL", host=host)]) for host in ("127.0.0.1", "127.0.0.0/8", "127.0.0.9/24")],
    *[("", [allow("ALL", host=host)]) for host in ("127.0.0.2", "127.0.1.0/24", "localhost", "::/0")],
    ("", [allow("ALL"), deny("ALL", host="127.0.0.0/30")]),
    ("rwd", [allow("ALL"), deny("ALL", host="127.0.0.2")]),
    ("rwd", [allow("ALL", principal="User:*")]),
    ("", [allow("ALL"), deny("ALL", principal="User:*")]),
    *[("", [allow("ALL", principal=principal)]) for principal in ("User:bob", "user:ANONYMOUS", "Group:*")],
    ("", [allow("ALL", resource=Resource.GROUP), allow("ALL", CLUSTER_NAME, resource=Resource.CLUSTER)]),
]


@on_broker(AUTHORIZER)
async def test_acls_match_as_in_kafka_and_apply_at_once_to_an_open_connection(wire_broker):
    """KAFKA-7702, KAFKA-13697. The writes take the Produce fast path."""
    broker = with_topic(wire_broker)
    for allowed, acls in TRUTH_TABLE:
        revoke(broker)
        assert not any(run_to_completion(broker.administration.create_acls(acls)).result)
        assert await codes(wire_broker) == [0 if letter in allowed else DENIED for letter in "rwd"], acls
    assert broker.partition(TOPIC, 0).offsets().log_end_offset == sum("w" in allowed for allowed, _ in TRUTH_TABLE)


def test_an_ipv6_address_matches_in_kafkas_spelling():
    assert deny("ALL", host="0:0:0:0:0:0:0:1").applies_to(ANONYMOUS, "::1", Operation.READ)


def test_only_valid_acls_are_stored_and_they_survive_a_restart(tmp_path):
    """redpanda#14373."""
    valid = sorted([allow("READ"), deny("ALL", "a+"), allow("WRITE", "*")])
    wrong = {
        "resource": [Resource.ANY, Resource.CLUSTER],
        "pattern": [Pattern.ANY, Pattern.MATCH],
        "operation": [Operation.ANY],
        "permission": [Permission.ANY],
        "principal": ["", "alice"],
        "name": [""],
        "host": ["", "127.0.0.0/33", "127.0.0.0/255.0.0.0", "::ffff:127.0.0.0/104"],
    }
    invalid = [allow("READ")._replace(**{field: value}) for field, values in wrong.items() for value in values]
    settings = AS_SUPER_USER | {"log.dirs": str(tmp_path)}
    with broker_in_thread(settings) as running, sync.Admin(running.address) as admin:
        assert admin.describe_acls() == []
        results = admin.create_acls(invalid + valid, return_errors=True)
        assert [acl for acl, error in results.items() if isinstance(error, InvalidRequest)] == invalid
    with broker_in_thread(settings) as running, sync.Admin(running.address) as admin:
        assert admin.describe_acls() == valid
        (deleted,) = admin.delete_acls([AclFilter(name=TOPIC, pattern=Pattern.MATCH)]).values()
        assert (sorted(deleted), admin.describe_acls()) == (valid, [])


@on_broker(AS_SUPER_USER)
async def test_the_largest_requests_fit_into_the_metadata_log(wire_broker):
    broker = wire_broker.running.broker
    run_to_completion(broker.administration.create_acls([allow("READ", f"{number:0200}") for number in range(10_000)]))
    async with Admin(wire_broker.address) as admin:
        await admin.acls.create([allow("WRITE")])
        filters = [AclFilter(), AclFilter(operation=Operation.READ)]
        too_many, deleted = (await admin.acls.delete(filters, return_errors=True)).values()
    assert (type(too_many), len(deleted), len(broker.image.access_rules)) == (InvalidRequest, 10_000, 1)


@pytest.mark.parametrize("topic", [TOPIC, "missing"])
@on_broker(AUTHORIZER)
async def test_errors_do_not_reveal_whether_a_topic_exists(broker, topic):
    """KAFKA-3396, KAFKA-5547, KAFKA-12394."""
    run_to_completion(with_topic(broker).administration.create_acls([allow("ALL", "g", resource=Resource.GROUP)]))
    await broker.request(FindCoordinatorRequest(key="g"), 3)
    offsets = ListOffsetsRequest(topics=[ListOffsetsTopic(name=topic, partitions=[ListOffsetsPartition()])])
    commits = OffsetFetchRequest(group_id="g", topics=[OffsetFetchRequestTopic(name=topic, partition_indexes=[0])])
    rows = [
        (await broker.request(offsets, 7)).topics[0].partitions[0],
        (await broker.request(commits, 7)).topics[0].partitions[0],
        (await broker.request(DeleteTopicsRequest(topic_names=[topic], timeout_ms=1000), 5)).responses[0],
    ]
    assert {*await codes(broker, topic), *(row.error_code for row in rows)} == {DENIED}


@on_broker(AUTHORIZER)
async def test_a_denial_is_one_log_line_and_a_filtered_listing_none(broker, caplog):
    """redpanda#21552."""
    with_topic(broker)
    with caplog.at_level(logging.INFO, "ottla.server.broker.security.authorizer"):
        assert (await broker.request(MetadataRequest(topics=None), 12)).topics == []
        await broker.produce(TOPIC, batch(b"v"))
        await broker.request(produce_request({TOPIC: dict.fromkeys(range(3), batch(b"v"))}), 12)
    logged = [(one.principal, one.operation, one.resource) for one in caplog.records if one.message == "access denied"]
    assert logged == [(ANONYMOUS, "WRITE", "TOPIC:abc")] * 2


@on_broker(AUTHORIZER)
async def test_write_permission_suffices_for_an_idempotent_producer_and_nothing_else(broker):
    """KAFKA-10619."""
    with_topic(broker, "WRITE")
    async with Producer(broker.address) as producer, Admin(broker.address) as admin:
        assert (await producer.send(TOPIC, b"v")).offset == 0
        with pytest.raises(ClusterAuthorizationFailed):
            await admin.users.alter_quotas({QuotaEntity("ann"): {"producer_byte_rate": 1}})
    assert (await broker.request(FindCoordinatorRequest(key="x", key_type=1), 3)).error_code == 53


@pytest.mark.parametrize("transactional_id", [None, "x"])
@on_broker(AUTHORIZER)
async def test_a_denied_produce_without_acks_closes_the_connection(broker, transactional_id):
    with_topic(broker)
    broker.peer.send(produce_request({TOPIC: {0: batch(b"v")}}, acks=0, transactional_id=transactional_id), 12)
    assert await broker.peer.is_ended()


@pytest.mark.parametrize("acks", [1, -1])
@pytest.mark.parametrize(("transactional_id", "code"), [(None, 29), ("x", 53)])
@on_broker(AUTHORIZER)
async def test_a_denied_produce_with_acks_gets_an_error_and_keeps_the_connection(broker, transactional_id, code, acks):
    with_topic(broker)
    records = batch(b"v", producer=(7, 0, 0), is_transactional=transactional_id is not None)
    request = produce_request({TOPIC: {0: records}}, acks=acks, transactional_id=transactional_id)
    for _ in range(2):
        assert (await broker.request(request, 12)).responses[0].partition_responses[0].error_code == code


@on_broker(AUTHORIZER)
async def test_a_fetch_session_follows_changed_permissions(wire_broker):
    broker = with_topic(wire_broker, "READ")
    request = fetch_request({TOPIC: {0: 0}})
    request.session_epoch = 0
    request.session_id, request.topics = (await wire_broker.request(request, 12)).session_id, []

    async def incremental():
        request.session_epoch += 1
        return [
            row.error_code for topic in (await wire_broker.request(request, 12)).responses for row in topic.partitions
        ]

    assert await incremental() == []
    revoke(broker)
    assert await incremental() == [DENIED]
    grant(broker, "READ", TOPIC)
    assert await incremental() == [0]


@on_broker(AUTHORIZER)
async def test_a_waiting_fetch_gets_no_records_after_its_permission_is_revoked(wire_broker):
    broker = with_topic(wire_broker, "READ", "WRITE")
    reader = await wire_broker.connect()
    await reader.request(MetadataRequest(), 12)
    waiting = reader.send(fetch_request({TOPIC: {0: 0}}, max_wait_ms=60_000, min_bytes=1), 12)
    await wire_broker.request(MetadataRequest(), 12)
    revoke(broker, "READ")
    await wire_broker.append(TOPIC, b"secret")

    (row,) = (await reader.receive_response(FetchResponse, 12, waiting)).responses[0].partitions
    assert (row.error_code, bytes(row.records)) == (DENIED, b"")
