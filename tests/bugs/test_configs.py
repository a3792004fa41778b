"""Settings over the wire: what is refused, what is stored, and where a value is said to come from."""

import asyncio
from collections.abc import Sequence
from pathlib import Path

import pytest

from ottla.common.protocol.messages import alter_configs, create_topics, describe_configs
from ottla.common.protocol.messages import incremental_alter_configs as incremental
from tests.support.wire import WireBroker, on_broker, open_broker

pytestmark = pytest.mark.slow

UNKNOWN_TOPIC_OR_PARTITION = 3
INVALID_CONFIG = 40
INVALID_REQUEST = 42
TOPIC, BROKER, BROKER_LOGGER = 2, 4, 8
SET, DELETE, APPEND, SUBTRACT = 0, 1, 2, 3
DYNAMIC_TOPIC = 1

BAD = [
    ("cleanup.policy", "junk"),
    ("retention.ms", "-2"),
    ("segment.ms", "0"),
    ("max.message.bytes", "abc"),
    ("max.message.bytes", "1.5"),
    ("min.cleanable.dirty.ratio", "2"),
    ("compression.type", "brotli"),
    ("preallocate", "maybe"),
    ("segment.bytes", str(1 << 31)),
    ("no.such.setting", "1"),
    ("retention.ms", None),
]


async def set_incrementally(
    broker: WireBroker, *changes: tuple[str, int, str | None], resource: tuple[int, str] = (TOPIC, "t")
) -> tuple[int, str]:
    """Alter one resource; returns code and message."""
    configs = [incremental.AlterableConfig(name=n, config_operation=o, value=v) for n, o, v in changes]
    row = incremental.AlterConfigsResource(resource_type=resource[0], resource_name=resource[1], configs=configs)
    response = await broker.request(incremental.IncrementalAlterConfigsRequest(resources=[row]), 1)
    (result,) = response.responses
    return result.error_code, result.error_message or ""


async def replace(broker: WireBroker, *configs: tuple[str, str | None]) -> tuple[int, str]:
    """AlterConfigs, which replaces all settings of the topic."""
    rows = [alter_configs.AlterableConfig(name=name, value=value) for name, value in configs]
    resource = alter_configs.AlterConfigsResource(resource_type=TOPIC, resource_name="t", configs=rows)
    response = await broker.request(alter_configs.AlterConfigsRequest(resources=[resource]), 2)
    (result,) = response.responses
    return result.error_code, result.error_message or ""


async def create_with(broker: WireBroker, *configs: tuple[str, str | None]) -> tuple[int, str]:
    rows = [create_topics.CreatableTopicConfig(name=name, value=value) for name, value in configs]
    topic = create_topics.CreatableTopic(name="new", num_partitions=1, replication_factor=1, configs=rows)
    response = await broker.request(create_topics.CreateTopicsRequest(topics=[topic]), 7)
    (result,) = response.topics
    return result.error_code, result.error_message or ""


async def describe(
    broker: WireBroker, resource: tuple[int, str] = (TOPIC, "t"), keys: Sequence[str] | None = None
) -> describe_configs.DescribeConfigsResult:
    wanted = describe_configs.DescribeConfigsResource(
        resource_type=resource[0],
        resource_name=resource[1],
        configuration_keys=None if keys is None else list(keys),
    )
    response = await broker.request(
        describe_configs.DescribeConfigsRequest(resources=[wanted], include_synonyms=True), 4
    )
    row: describe_configs.DescribeConfigsResult = response.results[0]
    return row


async def stored(broker: WireBroker) -> dict[str, str | None]:
    """What the topic itself sets."""
    row = await describe(broker)
    return {config.name: config.value for config in row.configs if config.config_source == DYNAMIC_TOPIC}


@pytest.mark.parametrize(("name", "value"), BAD)
@on_broker()
async def test_a_bad_setting_is_named_and_changes_nothing(broker: WireBroker, name: str, value: str | None) -> None:
    """KAFKA-13863 apache/kafka#12109 "Prevent null config value when create topic", KAFKA-9695,
    redpanda-data/redpanda#3081, KAFKA-7781, KAFKA-6637 "Avoid divide by zero error with segment.ms set to zero",
    KAFKA-13899 apache/kafka#12162 "Use INVALID_CONFIG error code consistently"."""
    await broker.create("t", configs={"retention.bytes": "5000000"})
    responses = [
        await create_with(broker, ("flush.ms", "5"), (name, value)),
        await replace(broker, ("flush.ms", "5"), (name, value)),
        await set_incrementally(broker, ("flush.ms", SET, "5"), (name, SET, value)),
    ]

    for code, message in responses:
        assert code in (INVALID_CONFIG, INVALID_REQUEST) if value is None else code == INVALID_CONFIG, responses
        assert name in message
    assert await stored(broker) == {"retention.bytes": "5000000"}
    assert (await describe(broker, (TOPIC, "new"))).error_code == UNKNOWN_TOPIC_OR_PARTITION


def test_list_values_and_repeated_keys_never_fail_startup(tmp_path: Path) -> None:
    """KAFKA-7466 apache/kafka#6247 (duplicate keys), KAFKA-19875 apache/kafka#20960 "Duplicated topic config prevents
    broker start", KAFKA-19931 apache/kafka#21005."""
    settings = {"log.dirs": str(tmp_path)}

    async def step(number: int) -> None:
        async with open_broker(settings) as broker:
            if number == 0:
                await broker.create("t")
                twice = [("flush.ms", SET, "5"), ("flush.ms", SET, "6")]
                assert (await set_incrementally(broker, *twice))[0] == INVALID_REQUEST
                assert (await replace(broker, ("flush.ms", "5"), ("flush.ms", "6")))[0] in (INVALID_REQUEST, 0)
            elif number == 1:
                code, _ = await set_incrementally(broker, ("cleanup.policy", SET, "delete,delete"))
                value = (await stored(broker)).get("cleanup.policy")
                assert (code, value) in [(0, "delete"), (INVALID_CONFIG, None)]
            elif number == 2:
                for _ in range(2):
                    assert (await set_incrementally(broker, ("cleanup.policy", APPEND, "compact")))[0] == 0
                assert set(str((await stored(broker))["cleanup.policy"]).split(",")) == {"delete", "compact"}
            elif number == 3:
                for _ in range(2):
                    assert (await set_incrementally(broker, ("cleanup.policy", SUBTRACT, "compact")))[0] == 0
                assert (await stored(broker))["cleanup.policy"] == "delete"
            else:
                assert (await set_incrementally(broker, ("cleanup.policy", DELETE, None)))[0] == 0
                assert "cleanup.policy" not in await stored(broker)
            await broker.append("t", b"v", keys=[b"k"])

    for number in range(5):
        asyncio.run(step(number))


@on_broker()
async def test_a_resource_that_is_named_twice_is_refused(broker: WireBroker) -> None:
    """KAFKA-7466 apache/kafka#6247."""
    await broker.create("t")
    configs = [incremental.AlterableConfig(name="flush.ms", config_operation=SET, value="5")]
    row = incremental.AlterConfigsResource(resource_type=TOPIC, resource_name="t", configs=configs)
    response = await broker.request(incremental.IncrementalAlterConfigsRequest(resources=[row, row]), 1)

    assert {result.error_code for result in response.responses} == {INVALID_REQUEST}
    assert await stored(broker) == {}


@on_broker()
async def test_a_value_that_equals_the_default_is_still_the_topics_own(broker: WireBroker) -> None:
    """redpanda "fix config source for cleanup policy" and "revert broken fix for cleanup.policy", nisshi-io/nisshi#495,
    #496: everything reported as the topic's, or nothing."""
    await broker.create("t")
    untouched = await describe(broker)
    assert DYNAMIC_TOPIC not in {config.config_source for config in untouched.configs}
    assert await set_incrementally(broker, ("cleanup.policy", SET, "delete")) == (0, "")
    sources = {config.name: config.config_source for config in (await describe(broker)).configs}

    assert sources.pop("cleanup.policy") == DYNAMIC_TOPIC
    assert DYNAMIC_TOPIC not in sources.values()


@on_broker()
async def test_exactly_the_requested_keys_are_described(broker: WireBroker) -> None:
    """KAFKA-12235 "describeConfigs does not work on 2+ config keys", KAFKA-10220 (null keys), KAFKA-6778."""
    await broker.create("t")

    async def names(keys: Sequence[str] | None) -> list[str]:
        return sorted(config.name for config in (await describe(broker, keys=keys)).configs)

    every = await names(None)
    assert len(every) > 25
    assert await names(["retention.ms"]) == ["retention.ms"]
    assert await names(["retention.ms", "cleanup.policy"]) == ["cleanup.policy", "retention.ms"]
    assert await names(["retention.ms", "no.such.setting"]) == ["retention.ms"]
    assert await names([]) == every, "Kafka takes an empty list for all"


@on_broker()
async def test_describing_unknown_or_invalid_resources_gives_kafkas_errors(broker: WireBroker) -> None:
    """KAFKA-6778, redpanda (panic on resources that are no topics)."""
    codes = {
        resource: (await describe(broker, resource)).error_code
        for resource in [
            (TOPIC, "missing"),
            (TOPIC, "bad name"),
            (TOPIC, ""),
            (BROKER, "1"),
            (BROKER, ""),
            (BROKER, "77"),
            (BROKER, "x"),
            (BROKER_LOGGER, "1"),
            (99, "t"),
            (0, ""),
        ]
    }

    assert codes[TOPIC, "missing"] == UNKNOWN_TOPIC_OR_PARTITION
    assert codes[TOPIC, "bad name"] == codes[TOPIC, ""] == 17
    assert codes[BROKER, "1"] == codes[BROKER, ""] == codes[BROKER_LOGGER, "1"] == 0
    assert codes[BROKER, "77"] == codes[BROKER, "x"] == codes[99, "t"] == codes[0, ""] == INVALID_REQUEST
