"""DescribeConfigs, IncrementalAlterConfigs, AlterConfigs and ListConfigResources, beside the recordings."""

import logging
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla.common.protocol.messages import alter_configs as replacing
from ottla.common.protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResource
from ottla.common.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
)
from ottla.common.protocol.messages.list_config_resources import ListConfigResourcesRequest
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.dialects.kafka.handlers import (
    alter_configs,
    describe_configs,
    incremental_alter_configs,
    list_config_resources,
)
from tests.server.dialects.kafka.handlers.harness import HandlerHarness

TOPIC, BROKER, LOGGER, METRICS, GROUP = 2, 4, 8, 16, 32
NONE, UNKNOWN_TOPIC, UNSUPPORTED_VERSION, INVALID_REQUEST = 0, 3, 35, 42
SET = 0


@pytest.fixture
def harness(tmp_path: Path) -> HandlerHarness:
    harness = HandlerHarness(tmp_path)
    harness.controller.create_topics([TopicSpec("t", 1, 1)])
    return harness


def setting(resource_type: int, name: str, key: str, value: str) -> IncrementalAlterConfigsRequest:
    config = AlterableConfig(name=key, config_operation=SET, value=value)
    resource = AlterConfigsResource(resource_type=resource_type, resource_name=name, configs=[config])
    return IncrementalAlterConfigsRequest(resources=[resource])


def described(harness: HandlerHarness, resource_type: int, name: str, key: str) -> tuple[str | None, int]:
    """The value of one setting and its source."""
    resource = DescribeConfigsResource(resource_type=resource_type, resource_name=name, configuration_keys=[key])
    (result,) = harness.request(describe_configs, DescribeConfigsRequest(resources=[resource]), 4).results
    (row,) = result.configs
    return row.value, row.config_source


def test_a_topics_setting_reaches_its_log_and_its_description(harness: HandlerHarness) -> None:
    harness.request(incremental_alter_configs, setting(TOPIC, "t", "retention.ms", "5000"), 1)
    assert described(harness, TOPIC, "t", "retention.ms") == ("5000", 1)
    assert harness.broker.partition("t", 0).config.retention_ms == 5_000


def test_a_setting_of_all_brokers_reaches_topics_that_set_nothing(harness: HandlerHarness) -> None:
    harness.request(incremental_alter_configs, setting(BROKER, "", "log.retention.ms", "7000"), 1)
    assert described(harness, TOPIC, "t", "retention.ms") == ("7000", 3)
    assert harness.broker.partition("t", 0).config.retention_ms == 7_000


def test_validating_changes_nothing(harness: HandlerHarness) -> None:
    request = setting(TOPIC, "t", "retention.ms", "5000")
    request.validate_only = True
    (row,) = harness.begin(incremental_alter_configs.handle(request, harness.context(1))).responses
    assert row.error_code == NONE
    assert described(harness, TOPIC, "t", "retention.ms")[1] == 5


def test_alter_configs_replaces_all_earlier_settings(harness: HandlerHarness) -> None:
    harness.request(incremental_alter_configs, setting(TOPIC, "t", "retention.ms", "5000"), 1)
    config = replacing.AlterableConfig(name="segment.ms", value="9000")
    resource = replacing.AlterConfigsResource(resource_type=TOPIC, resource_name="t", configs=[config])
    harness.request(alter_configs, replacing.AlterConfigsRequest(resources=[resource]), 2)
    assert described(harness, TOPIC, "t", "segment.ms") == ("9000", 1)
    assert described(harness, TOPIC, "t", "retention.ms")[1] == 5


def test_an_unknown_topic_has_no_settings(harness: HandlerHarness) -> None:
    resource = DescribeConfigsResource(resource_type=TOPIC, resource_name="nope", configuration_keys=None)
    (result,) = harness.request(describe_configs, DescribeConfigsRequest(resources=[resource]), 4).results
    assert (result.error_code, result.error_message, result.configs) == (UNKNOWN_TOPIC, "", [])


def test_every_broker_setting_is_described_with_documentation(harness: HandlerHarness) -> None:
    resource = DescribeConfigsResource(resource_type=BROKER, resource_name="1", configuration_keys=None)
    request = DescribeConfigsRequest(resources=[resource], include_synonyms=True, include_documentation=True)
    (result,) = harness.request(describe_configs, request, 4).results
    assert len(result.configs) > 300
    assert all(row.documentation for row in result.configs)
    assert not [row.name for row in result.configs if row.name.startswith("ottla.")]


@pytest.fixture
def _quiet() -> Iterator[None]:
    """Loggers belong to the process: give them back as they were."""
    yield
    logging.getLogger("ottla").setLevel(logging.NOTSET)


@pytest.mark.usefixtures("_quiet")
def test_one_request_can_alter_loggers_and_topics(harness: HandlerHarness) -> None:
    request = IncrementalAlterConfigsRequest(
        resources=[
            *setting(LOGGER, "1", "root", "ERROR").resources,
            *setting(TOPIC, "t", "retention.ms", "5000").resources,
            *setting(LOGGER, "2", "root", "ERROR").resources,
        ]
    )
    rows = harness.request(incremental_alter_configs, request, 1).responses
    assert [(row.resource_type, row.error_code) for row in rows] == [(LOGGER, 0), (TOPIC, 0), (LOGGER, 42)]
    assert described(harness, LOGGER, "1", "root") == ("ERROR", 6)
    assert described(harness, TOPIC, "t", "retention.ms") == ("5000", 1)


def test_levels_of_loggers_cannot_be_replaced_as_a_whole(harness: HandlerHarness) -> None:
    config = replacing.AlterableConfig(name="root", value="ERROR")
    resource = replacing.AlterConfigsResource(resource_type=LOGGER, resource_name="1", configs=[config])
    (row,) = harness.request(alter_configs, replacing.AlterConfigsRequest(resources=[resource]), 2).responses
    assert row.error_code == 42


def test_a_loggers_documentation_is_empty_and_not_missing(harness: HandlerHarness) -> None:
    resource = DescribeConfigsResource(resource_type=LOGGER, resource_name="01", configuration_keys=None)
    for include in (False, True):
        request = DescribeConfigsRequest(resources=[resource], include_documentation=include)
        (result,) = harness.request(describe_configs, request, 4).results
        assert {row.documentation for row in result.configs} == {""}


def test_resources_are_listed_by_type_and_without_types_all_of_them(harness: HandlerHarness) -> None:
    harness.request(incremental_alter_configs, setting(METRICS, "m", "interval.ms", "60000"), 1)
    harness.request(incremental_alter_configs, setting(GROUP, "g", "consumer.session.timeout.ms", "50000"), 1)

    def listed(version: int, *types: int) -> list[tuple[str, int]]:
        response = harness.request(
            list_config_resources, ListConfigResourcesRequest(resource_types=list(types)), version
        )
        return [(row.resource_name, row.resource_type) for row in response.config_resources]

    assert listed(0) == [("m", METRICS)]
    assert listed(1, TOPIC, GROUP) == [("t", TOPIC), ("g", GROUP)]
    assert listed(1) == [("t", TOPIC), ("1", BROKER), ("1", LOGGER), ("m", METRICS), ("g", GROUP)]


def test_an_unknown_type_cannot_be_listed(harness: HandlerHarness) -> None:
    response = harness.request(list_config_resources, ListConfigResourcesRequest(resource_types=[TOPIC, 77]), 1)
    assert (response.error_code, response.config_resources) == (UNSUPPORTED_VERSION, [])


@pytest.mark.parametrize("resource_type", [0, 1, 3, 127, -1])
def test_a_type_that_does_not_exist_refuses_the_whole_request(harness: HandlerHarness, resource_type: int) -> None:
    resources = [
        DescribeConfigsResource(resource_type=TOPIC, resource_name="t", configuration_keys=None),
        DescribeConfigsResource(resource_type=resource_type, resource_name="t", configuration_keys=None),
    ]
    results = harness.request(describe_configs, DescribeConfigsRequest(resources=resources), 4).results
    assert [(result.resource_type, result.error_code, result.configs) for result in results] == [
        (TOPIC, INVALID_REQUEST, []),
        (resource_type, INVALID_REQUEST, []),
    ]
