"""Every API declares its permissions, and can be rejected in every version."""

import pytest

from ottla.common.protocol.apis import API, ApiKey
from ottla.common.protocol.codec import decode, encode
from ottla.common.protocol.schema import StructType
from ottla.errors import NotEnoughReplicas
from ottla.server.dialects.kafka.entries import (
    partition_fields,
)
from ottla.server.dialects.kafka.error_responses import error_response
from ottla.server.dialects.kafka.router import Router
from ottla.server.dialects.kafka.served_apis import SERVED_APIS, Awaited

PLAIN = {"string": "x", "uuid": bytes(range(16)), "int16": 1, "int32": 1, "int64": 1, "int8": 1}


def example(struct, version):
    """A struct with one element in every array."""
    values = {}
    for field in struct.SCHEMA.fields:
        if version in field.versions and field.type == "array":
            values[field.name] = [
                example(field.of, version) if isinstance(field.of, StructType) else PLAIN[field.of.type]
            ]
        elif version in field.versions and field.type in PLAIN:
            values[field.name] = PLAIN[field.type]
    return struct(**values)


def test_every_api_declares_its_permissions():
    assert SERVED_APIS.keys() == API.keys() >= Router().served().keys()
    for key, api in SERVED_APIS.items():
        fields = {field.name for field in API[key].request.SCHEMA.fields}
        assert {one.field for one in api.permissions} <= fields | {None}, key


@pytest.mark.parametrize("api", API.values(), ids=lambda api: api.name)
def test_an_error_reaches_the_client_in_every_version(api):
    first = 3 if api.key is ApiKey.DESCRIBE_LOG_DIRS else api.min_version  # before that, the result is just empty
    for version in range(first, api.max_version + 1):
        response = error_response(example(api.request, version), version, NotEnoughReplicas())
        received = decode(api.response, version, memoryview(encode(response, version)))
        assert f"error_code={NotEnoughReplicas.code}" in repr(received), version


@pytest.mark.parametrize("key", [key for key, api in SERVED_APIS.items() if api.waits_for is Awaited.PARTITIONS])
def test_the_cluster_gate_finds_the_partitions_that_it_waits_for(key):
    topics, name, partitions, number = partition_fields(key)
    (topic,) = getattr(example(API[key].request, API[key].min_version), topics)
    (partition,) = getattr(topic, partitions)
    assert getattr(topic, name or "topic_id") in (PLAIN["string"], PLAIN["uuid"])
    assert getattr(partition, number, partition) == PLAIN["int32"]
