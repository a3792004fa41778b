"""The handlers that administrators' tools ask, beside the recordings."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from ottla.common.config.resource_type import ResourceType
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.add_raft_voter import AddRaftVoterRequest
from ottla.common.protocol.messages.alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterClientQuotasRequestEntryData,
    EntityData,
    OpData,
)
from ottla.common.protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    ReassignablePartition,
    ReassignableTopic,
)
from ottla.common.protocol.messages.alter_replica_log_dirs import (
    AlterReplicaLogDir,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirTopic,
)
from ottla.common.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    ScramCredentialUpsertion,
)
from ottla.common.protocol.messages.create_acls import AclCreation, CreateAclsRequest
from ottla.common.protocol.messages.create_delegation_token import CreateDelegationTokenRequest
from ottla.common.protocol.messages.delete_acls import DeleteAclsFilter, DeleteAclsRequest
from ottla.common.protocol.messages.describe_acls import DescribeAclsRequest
from ottla.common.protocol.messages.describe_client_quotas import ComponentData, DescribeClientQuotasRequest
from ottla.common.protocol.messages.describe_log_dirs import DescribableLogDirTopic, DescribeLogDirsRequest
from ottla.common.protocol.messages.describe_producers import DescribeProducersRequest, TopicRequest
from ottla.common.protocol.messages.describe_quorum import (
    DescribeQuorumRequest,
    DescribeQuorumRequestPartitionData,
    DescribeQuorumRequestTopicData,
)
from ottla.common.protocol.messages.describe_user_scram_credentials import DescribeUserScramCredentialsRequest
from ottla.common.protocol.messages.elect_leaders import ElectLeadersRequest, TopicPartitions
from ottla.common.protocol.messages.get_telemetry_subscriptions import GetTelemetrySubscriptionsRequest
from ottla.common.protocol.messages.list_partition_reassignments import ListPartitionReassignmentsRequest
from ottla.common.protocol.messages.push_telemetry import PushTelemetryRequest
from ottla.common.protocol.messages.remove_raft_voter import RemoveRaftVoterRequest
from ottla.common.protocol.messages.unregister_broker import UnregisterBrokerRequest
from ottla.common.protocol.messages.unregister_controller import UnregisterControllerRequest
from ottla.common.protocol.messages.update_features import FeatureUpdateKey, UpdateFeaturesRequest
from ottla.errors import KafkaStorageError
from ottla.model import TopicPartition, format_uuid
from ottla.server.broker.broker import Broker
from ottla.server.broker.metadata.alter_configs import ConfigAlteration
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.broker.runtime.time_slices import run_to_completion
from ottla.server.dialects.kafka.errors import CloseConnection
from ottla.server.dialects.kafka.handlers import (
    acls,
    add_raft_voter,
    alter_client_quotas,
    alter_partition_reassignments,
    alter_replica_log_dirs,
    alter_user_scram_credentials,
    delegation_tokens,
    describe_client_quotas,
    describe_log_dirs,
    describe_producers,
    describe_quorum,
    describe_user_scram_credentials,
    elect_leaders,
    get_telemetry_subscriptions,
    list_partition_reassignments,
    push_telemetry,
    remove_raft_voter,
    unregister_broker,
    unregister_controller,
    update_features,
)
from ottla.server.dialects.kafka.responses import RequestContext
from ottla.server.dialects.kafka.router import Router
from ottla.server.dialects.session import Peer
from ottla.testing.cluster import running_broker
from tests.server.broker.harness import batch
from tests.server.dialects.kafka.handlers.harness import LISTENER, HandlerHarness
from tests.server.storage.harness import make_batch
from tests.support.polling import until
from tests.support.turns import finish, start

UNKNOWN_TOPIC, INVALID_TOPIC, SECURITY_DISABLED, STORAGE_ERROR, NO_SUCH_DIRECTORY = 3, 17, 54, 56, 57


@pytest.fixture
def harness(tmp_path: Path) -> HandlerHarness:
    harness = HandlerHarness(tmp_path)
    harness.controller.create_topics([TopicSpec("a", 2, 1), TopicSpec("b", 1, 1)])
    return harness


def settled_with_failure(harness: HandlerHarness, module: Any, request: Any, version: int) -> Any:
    """Return the response to a request whose records never became durable."""
    responses = []
    start(module.handle(request, harness.context(version)), responses.append)
    harness.store.tickets[-1].settle(KafkaStorageError("the disk is gone"))
    return responses[0]


def user_quota(rate: float) -> AlterClientQuotasRequest:
    entry = AlterClientQuotasRequestEntryData(
        entity=[EntityData(entity_type="user", entity_name="u")],
        ops=[OpData(key="producer_byte_rate", value=rate)],
    )
    return AlterClientQuotasRequest(entries=[entry])


def user_credential() -> AlterUserScramCredentialsRequest:
    upsertion = ScramCredentialUpsertion(name="u", mechanism=1, iterations=4096, salt=b"s", salted_password=b"p")
    return AlterUserScramCredentialsRequest(upsertions=[upsertion])


# -- log directories ----------------------------------------------------------------------------------------------


def test_log_directories_have_the_sizes_of_what_was_appended(harness: HandlerHarness) -> None:
    records = batch(b"one", b"two")
    harness.broker.append(harness.broker.partition("a", 1), records)
    response = harness.request(describe_log_dirs, DescribeLogDirsRequest(topics=None), 5)
    (directory,) = response.results
    assert {
        (topic.name, row.partition_index): row.partition_size for topic in directory.topics for row in topic.partitions
    } == {("a", 0): 0, ("a", 1): len(records), ("b", 0): 0}
    assert 0 < directory.usable_bytes <= directory.total_bytes


def test_sizes_are_reported_without_opening_the_logs(tmp_path: Path) -> None:
    """Describing ten thousand partitions must not open them all."""
    (tmp_path / "t-0").mkdir()
    (tmp_path / "t-0" / "00000000000000000000.log").write_bytes(bytes(100))
    (tmp_path / "t-0" / "00000000000000000005.log").write_bytes(bytes(11))
    (tmp_path / "t-0" / "00000000000000000005.index").write_bytes(bytes(8))
    (tmp_path / ".kafka_cleanshutdown").touch()
    harness = HandlerHarness(tmp_path)
    assert harness.broker.administration.size_bytes(TopicPartition("t", 0)) == 111


def test_partitions_that_are_not_here_are_left_out(harness: HandlerHarness) -> None:
    requested = [
        DescribableLogDirTopic(topic="b", partitions=[0, 7]),
        DescribableLogDirTopic(topic="nope", partitions=[0]),
    ]
    (directory,) = harness.request(describe_log_dirs, DescribeLogDirsRequest(topics=requested), 4).results
    assert [(topic.name, [row.partition_index for row in topic.partitions]) for topic in directory.topics] == [
        ("b", [0])
    ]


def test_alter_replica_log_dirs_validates_partition_and_directory(harness: HandlerHarness, tmp_path: Path) -> None:
    def exchange(path: str, topic: str, number: int) -> int:
        requested = AlterReplicaLogDirTopic(name=topic, partitions=[number])
        request = AlterReplicaLogDirsRequest(dirs=[AlterReplicaLogDir(path=path, topics=[requested])])
        (row,) = harness.request(alter_replica_log_dirs, request, 2).results
        return int(row.partitions[0].error_code)

    (directory,) = harness.broker.administration.log_directories()
    assert exchange(directory.path, "a", 0) == 0
    assert exchange(directory.path, "a", 7) == UNKNOWN_TOPIC
    assert exchange(f"{directory.path}/", "a", 0) == NO_SUCH_DIRECTORY
    assert exchange("/nope", "nope", 0) == NO_SUCH_DIRECTORY


def test_the_last_directory_wins_for_a_duplicate_partition(harness: HandlerHarness) -> None:
    (directory,) = harness.broker.administration.log_directories()
    requested = AlterReplicaLogDirTopic(name="a", partitions=[0, 0])
    request = AlterReplicaLogDirsRequest(
        dirs=[
            AlterReplicaLogDir(path=directory.path, topics=[requested]),
            AlterReplicaLogDir(path="/nope", topics=[requested]),
        ]
    )
    (topic,) = harness.request(alter_replica_log_dirs, request, 2).results
    assert [(row.partition_index, row.error_code) for row in topic.partitions] == [(0, NO_SUCH_DIRECTORY)]


def test_describe_producers_gives_kafkas_errors(harness: HandlerHarness) -> None:
    requested = [
        TopicRequest(name="a", partition_indexes=[0, 9]),
        TopicRequest(name="nope", partition_indexes=[0]),
        TopicRequest(name="..", partition_indexes=[0]),
        TopicRequest(name="b"),
    ]
    response = harness.request(describe_producers, DescribeProducersRequest(topics=requested), 0)
    rows = [[(row.error_code, row.error_message is None) for row in topic.partitions] for topic in response.topics]
    assert rows == [[(0, True), (UNKNOWN_TOPIC, True)], [(UNKNOWN_TOPIC, False)], [(INVALID_TOPIC, False)], []]


# -- leaders and replicas -----------------------------------------------------------------------------------------


def test_no_election_is_needed(harness: HandlerHarness) -> None:
    requested = [TopicPartitions(topic="a", partitions=[0, 9])]
    (topic,) = harness.request(
        elect_leaders, ElectLeadersRequest(topic_partitions=requested), 2
    ).replica_election_results
    assert [(row.partition_id, row.error_code) for row in topic.partition_result] == [(0, 84), (9, 3)]
    every = harness.request(elect_leaders, ElectLeadersRequest(topic_partitions=None), 2).replica_election_results
    assert sorted((topic.topic, topic.partition_result) for topic in every) == [("a", []), ("b", [])]


def test_an_unknown_election_type_is_rejected_unless_no_partition_is_named(harness: HandlerHarness) -> None:
    assert harness.request(elect_leaders, ElectLeadersRequest(election_type=7, topic_partitions=[]), 2).error_code == 0
    refused = harness.request(elect_leaders, ElectLeadersRequest(election_type=7, topic_partitions=None), 2)
    assert (refused.error_code, refused.replica_election_results) == (42, [])


def test_a_reassignment_to_the_current_replicas_changes_nothing(harness: HandlerHarness) -> None:
    requested = ReassignableTopic(
        name="a",
        partitions=[ReassignablePartition(partition_index=0, replicas=[1]), ReassignablePartition(partition_index=1)],
    )
    request = AlterPartitionReassignmentsRequest(topics=[requested, ReassignableTopic(name="e")])
    topic, empty = harness.request(alter_partition_reassignments, request, 1).responses
    assert [(row.error_code, row.error_message) for row in topic.partitions] == [(0, None), (85, None)]
    assert (empty.name, empty.partitions) == ("e", [])
    assert harness.request(list_partition_reassignments, ListPartitionReassignmentsRequest(), 0).topics == []


# -- the cluster --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("version", [0, 1, 2])
def test_describe_quorum_accepts_only_the_single_metadata_partition(harness: HandlerHarness, version: int) -> None:
    def request(*partitions: int) -> Any:
        rows = [DescribeQuorumRequestPartitionData(partition_index=number) for number in partitions]
        topic = DescribeQuorumRequestTopicData(topic_name="__cluster_metadata", partitions=rows)
        return harness.request(describe_quorum, DescribeQuorumRequest(topics=[topic]), version)

    response = request(0)
    (row,) = response.topics[0].partitions
    assert (row.error_code, row.leader_id, [voter.replica_id for voter in row.current_voters]) == (0, 1, [1])
    assert len(response.nodes) == (1 if version >= 2 else 0)
    assert [one.error_code for one in request(0, 1).topics[0].partitions] == [UNKNOWN_TOPIC, UNKNOWN_TOPIC]
    assert request().topics[0].partitions == []


def test_features_are_updated_and_named_where_kafka_names_them(harness: HandlerHarness) -> None:
    update = FeatureUpdateKey(feature="transaction.version", max_version_level=1, upgrade_type=2)
    same = FeatureUpdateKey(feature="metadata.version", max_version_level=33)
    response = harness.request(update_features, UpdateFeaturesRequest(feature_updates=[update, same]), 1)
    assert [(row.feature, row.error_code, row.error_message) for row in response.results] == [
        ("transaction.version", 0, "NONE")
    ]
    assert harness.broker.metadata.features["transaction.version"] == 1


def test_update_features_with_validate_only_changes_nothing(harness: HandlerHarness) -> None:
    update = FeatureUpdateKey(feature="transaction.version", max_version_level=0, upgrade_type=2)
    harness.request(update_features, UpdateFeaturesRequest(feature_updates=[update], validate_only=True), 2)
    assert harness.broker.metadata.features["transaction.version"] == 2


@pytest.mark.parametrize(("allowed", "code"), [(False, 95), (True, 0)])
def test_the_first_version_allows_downgrades_with_a_flag(harness: HandlerHarness, allowed: bool, code: int) -> None:
    update = FeatureUpdateKey(feature="transaction.version", max_version_level=1, allow_downgrade=allowed)
    assert harness.request(update_features, UpdateFeaturesRequest(feature_updates=[update]), 0).error_code == code


def test_unregistering_nodes_and_changing_voters_get_kafkas_errors(harness: HandlerHarness) -> None:
    assert harness.request(unregister_broker, UnregisterBrokerRequest(broker_id=9), 0).error_code == 102
    assert harness.request(unregister_broker, UnregisterBrokerRequest(broker_id=1), 0).error_code == 42
    assert harness.request(unregister_controller, UnregisterControllerRequest(controller_id=9), 0).error_code == 136
    assert harness.request(unregister_controller, UnregisterControllerRequest(controller_id=1), 0).error_code == 42
    assert harness.request(add_raft_voter, AddRaftVoterRequest(cluster_id="wrong"), 1).error_code == 104
    removal = RemoveRaftVoterRequest(cluster_id="a-cluster", voter_id=1, voter_directory_id=b"d" * 16)
    assert harness.request(remove_raft_voter, removal, 0).error_code == 127


# -- users, quotas, rules -----------------------------------------------------------------------------------------


def test_a_quota_is_set_and_found(harness: HandlerHarness) -> None:
    (row,) = harness.request(alter_client_quotas, user_quota(5.0), 1).entries
    assert (row.error_code, row.error_message) == (0, None)
    requested = DescribeClientQuotasRequest(components=[ComponentData(entity_type="user", match_type=0, match="u")])
    (entry,) = harness.request(describe_client_quotas, requested, 1).entries
    assert [(value.key, value.value) for value in entry.values] == [("producer_byte_rate", 5.0)]


def test_the_response_names_a_quotas_client_id_before_its_user(harness: HandlerHarness) -> None:
    request = user_quota(5.0)
    request.entries[0].entity.append(EntityData(entity_type="client-id", entity_name=None))
    (row,) = harness.request(alter_client_quotas, request, 1).entries
    assert [(part.entity_type, part.entity_name) for part in row.entity] == [("client-id", None), ("user", "u")]


def test_a_credential_is_set_and_described_without_its_secret(harness: HandlerHarness) -> None:
    (row,) = harness.request(alter_user_scram_credentials, user_credential(), 0).results
    assert (row.user, row.error_code) == ("u", 0)
    (user,) = harness.request(
        describe_user_scram_credentials, DescribeUserScramCredentialsRequest(users=None), 0
    ).results
    assert [(one.mechanism, one.iterations) for one in user.credential_infos] == [(1, 4096)]


def test_a_failed_metadata_flush_gives_kafka_storage_error(harness: HandlerHarness) -> None:
    assert settled_with_failure(harness, alter_client_quotas, user_quota(5.0), 1).entries[0].error_code == STORAGE_ERROR
    scram = settled_with_failure(harness, alter_user_scram_credentials, user_credential(), 0)
    assert [(row.user, row.error_code) for row in scram.results] == [("u", STORAGE_ERROR)]
    update = FeatureUpdateKey(feature="transaction.version", max_version_level=1, upgrade_type=2)
    features = settled_with_failure(harness, update_features, UpdateFeaturesRequest(feature_updates=[update]), 2)
    assert features.error_code == STORAGE_ERROR


def test_acl_requests_get_security_disabled_without_an_authorizer(harness: HandlerHarness) -> None:
    context = harness.context(2)
    described = harness.begin(
        acls.describe(DescribeAclsRequest(resource_type_filter=2, operation=3, permission_type=3), context)
    )
    assert described.error_code == SECURITY_DISABLED
    creation = AclCreation(resource_type=2, operation=3, permission_type=3)
    created = harness.begin(acls.create(CreateAclsRequest(creations=[creation]), context))
    assert [row.error_code for row in created.results] == [SECURITY_DISABLED]
    deletion = DeleteAclsFilter(resource_type_filter=2, operation=3, permission_type=3)
    deleted = harness.begin(acls.delete(DeleteAclsRequest(filters=[deletion]), context))
    assert [row.error_code for row in deleted.filter_results] == [SECURITY_DISABLED]


def test_an_acl_with_an_unknown_enum_value_closes_the_connection(harness: HandlerHarness) -> None:
    context = harness.context(2)
    with pytest.raises(CloseConnection):
        harness.begin(acls.describe(DescribeAclsRequest(), context))
    with pytest.raises(CloseConnection):
        harness.begin(acls.create(CreateAclsRequest(creations=[AclCreation(resource_type=2)]), context))
    with pytest.raises(CloseConnection):
        harness.begin(acls.delete(DeleteAclsRequest(filters=[DeleteAclsFilter(operation=3)]), context))


@pytest.mark.parametrize(("version", "requester"), [(2, ""), (3, "ANONYMOUS")])
def test_an_anonymous_client_cannot_create_a_delegation_token(
    harness: HandlerHarness, version: int, requester: str
) -> None:
    response = harness.begin(delegation_tokens.create(CreateDelegationTokenRequest(), harness.context(version)))
    assert (response.error_code, response.principal_name, response.token_requester_principal_name) == (
        64,
        "ANONYMOUS",
        requester,
    )


# -- telemetry ----------------------------------------------------------------------------------------------------


def test_telemetry_is_served_without_requesting_metrics(harness: HandlerHarness) -> None:
    found = harness.request(get_telemetry_subscriptions, GetTelemetrySubscriptionsRequest(), 0)
    assert (found.error_code, found.requested_metrics) == (0, [])
    push = PushTelemetryRequest(
        client_instance_id=found.client_instance_id, subscription_id=found.subscription_id, metrics=b"x"
    )
    assert harness.request(push_telemetry, push, 0).error_code == 0
    assert ApiKey.PUSH_TELEMETRY in Router().served()


def test_a_moving_log_is_a_future_replica_and_its_new_directory_is_recorded(tmp_path: Path) -> None:
    throttle = "replica.alter.log.dirs.io.max.bytes.per.second"

    def limit(broker: Broker, rate: int) -> None:
        run_to_completion(
            broker.administration.alter_configs(
                [ConfigAlteration(ResourceType.BROKER, "1", [(throttle, 0, str(rate))])]
            )
        )

    def request(broker: Broker, path: Path, topic: str) -> int:
        requested = [AlterReplicaLogDir(path=str(path), topics=[AlterReplicaLogDirTopic(name=topic, partitions=[0])])]
        context = RequestContext(broker, Peer(LISTENER, "localhost", 50_000), api_version=2)
        (row,) = finish(alter_replica_log_dirs.handle(AlterReplicaLogDirsRequest(dirs=requested), context))[0].results
        return row.partitions[0].error_code

    def replicas(broker: Broker) -> dict[str, list[tuple[int, int, bool]]]:
        context = RequestContext(broker, Peer(LISTENER, "localhost", 50_000), api_version=4)
        results = finish(describe_log_dirs.handle(DescribeLogDirsRequest(topics=None), context))[0].results
        return {
            Path(directory.log_dir).name: [
                (row.partition_size, row.offset_lag, row.is_future_key)
                for topic in directory.topics
                for row in topic.partitions
            ]
            for directory in results
        }

    async def scenario() -> None:
        one, two = tmp_path / "one", tmp_path / "two"
        async with running_broker({"log.dirs": f"{one},{two}"}) as running:
            broker = running.broker
            assert request(broker, two, "t") == UNKNOWN_TOPIC  # and yet it is made there
            broker.metadata.create_topics([TopicSpec("t", 1, 1)])
            assert (two / "t-0").exists()
            for _ in range(5):
                broker.append(broker.partition("t", 0), memoryview(make_batch(value=b"x" * 100_000)))
            ((size_bytes, _, _),) = replicas(broker)["two"]
            limit(broker, 1)
            assert request(broker, one, "t") == 0
            assert replicas(broker) == {"one": [(0, 5, True)], "two": [(size_bytes, 0, False)]}
            limit(broker, 10**9)
            await until(lambda: (one / "t-0").exists() and not (two / "t-0").exists(), "the move")
            assert replicas(broker) == {"one": [(size_bytes, 0, False)], "two": []}
            where = broker.image.topic("t")
            assert where is not None
            (directory_id,) = where.partitions[0].directories
            assert format_uuid(directory_id) in (one / "meta.properties").read_text()

    asyncio.run(scenario())


def test_describe_log_dirs_marks_cordoned_directories(tmp_path: Path) -> None:
    one, two = str(tmp_path / "one"), str(tmp_path / "two")

    async def scenario() -> None:
        async with running_broker({"log.dirs": f"{one},{two}", "cordoned.log.dirs": two}) as running:
            context = RequestContext(running.broker, Peer(LISTENER, "localhost", 50_000), api_version=5)
            results = finish(describe_log_dirs.handle(DescribeLogDirsRequest(topics=None), context))[0].results
            assert {result.log_dir: result.is_cordoned for result in results} == {one: False, two: True}

    asyncio.run(scenario())
