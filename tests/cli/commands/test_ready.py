"""`ottla ready` says yes when everything would work, and not before."""

import pytest

from ottla.cli.commands.ready import why_not_ready
from ottla.cli.common.output import code_of
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.codec import Message
from ottla.common.protocol.messages.api_versions import ApiVersionsResponse
from ottla.common.protocol.messages.create_topics import CreateTopicsResponse
from ottla.common.protocol.messages.describe_configs import DescribeConfigsResponse
from ottla.common.protocol.messages.list_groups import ListGroupsRequest, ListGroupsResponse
from ottla.errors import CoordinatorLoadInProgress, KafkaError, UnsupportedVersion
from tests.client.scripted import BOOTSTRAP, SERVED, ScriptedBroker, ScriptedCluster, hang_up, silence


class Starting(ScriptedBroker):
    """A broker that serves topics and producers; what of groups, its cluster says."""

    served = (*SERVED, ApiKey.CREATE_TOPICS, ApiKey.LIST_GROUPS)

    def _create_topics(self, request: Message) -> Message:
        return CreateTopicsResponse(topics=[])

    def _list_groups(self, request: ListGroupsRequest) -> Message:
        return ListGroupsResponse(error_code=0, groups=[])


class Cluster(ScriptedCluster):
    broker_type = Starting


def loading(broker: ScriptedBroker, request: Message) -> Message:
    return ListGroupsResponse(error_code=CoordinatorLoadInProgress.code, groups=[])


def old(broker: ScriptedBroker, request: Message) -> Message:
    """Versions of a broker that cannot be asked for some groups only."""
    response = broker.usual(request)
    assert isinstance(response, ApiVersionsResponse)
    for row in response.api_keys:
        if row.api_key == ApiKey.LIST_GROUPS:
            row.max_version = 3
    return response


def exchange(cluster: Cluster) -> KafkaError | None:
    return cluster.run(lambda: why_not_ready(BOOTSTRAP, 1.0))


def test_a_broker_that_still_reads_its_groups_is_not_ready() -> None:
    """A member that joins now would be turned away."""
    cluster = Cluster()
    cluster.reply(ApiKey.LIST_GROUPS, loading)
    assert isinstance(exchange(cluster), CoordinatorLoadInProgress)
    assert exchange(cluster) is None


def test_an_old_broker_is_not_asked_about_groups() -> None:
    cluster = Cluster()
    cluster.reply(ApiKey.API_VERSIONS, old, old)
    assert not isinstance(exchange(cluster), UnsupportedVersion)
    assert cluster.sent(ListGroupsRequest) == []


@pytest.mark.parametrize("respond", [silence, hang_up])
@pytest.mark.parametrize("key", [ApiKey.CREATE_TOPICS, ApiKey.INIT_PRODUCER_ID, ApiKey.LIST_GROUPS])
def test_a_broker_that_has_responded_is_not_unreachable(key, respond) -> None:
    cluster = Cluster()
    cluster.reply(key, respond)
    error = exchange(cluster)
    assert code_of(error) == 1
    assert "the cluster responds" in str(error)


def test_a_broker_that_never_responds_is_unreachable() -> None:
    cluster = Cluster()
    cluster.reply(ApiKey.API_VERSIONS, silence)
    assert code_of(exchange(cluster)) == 3


class Hidden(Starting):
    """Every broker but the first is behind a firewall."""

    served = (*Starting.served, ApiKey.DESCRIBE_CONFIGS)

    def receive(self, wire, frame):
        if self.node_id == 1:
            super().receive(wire, frame)

    def _describe_configs(self, request):
        return DescribeConfigsResponse(results=[])


class PartlyHidden(ScriptedCluster):
    broker_type = Hidden


@pytest.mark.parametrize("bootstrap", [BOOTSTRAP, f"node-2:9092,{BOOTSTRAP}"])
def test_the_silent_brokers_are_named_and_not_the_one_that_responds(bootstrap) -> None:
    error = PartlyHidden(brokers=3).run(lambda: why_not_ready(bootstrap, 1.0))
    assert code_of(error) == 3
    assert str(error).startswith("node-2:9092, node-3:9092: no response from broker 2, broker 3 within")


def test_a_firewall_is_suspected_if_the_bootstrap_address_is_silent() -> None:
    assert "firewall" in str(PartlyHidden(brokers=2).run(lambda: why_not_ready("node-2:9092", 1.0)))
