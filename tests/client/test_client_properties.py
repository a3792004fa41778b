"""Kafka's property names, and the files that hold them."""

from dataclasses import fields

import pytest

from ottla.client import ClusterSettings, ConnectionSettings, FetchSettings, GroupSettings, ProducerSettings
from ottla.client.config.profiles import read_profile, write_profile
from ottla.client.config.properties import PROPERTIES, ClientProperties
from ottla.common.config.values import ConfigError


def test_every_property_names_a_field():
    classes = {
        "cluster": ClusterSettings,
        "connection": ConnectionSettings,
        "fetch": FetchSettings,
        "group": GroupSettings,
        "producer": ProducerSettings,
    }
    for name, row in PROPERTIES.items():
        if row.section in classes:
            assert (row.field or name.replace(".", "_")) in {field.name for field in fields(classes[row.section])}


@pytest.mark.parametrize(
    "given",
    [
        {
            "compression.type": "zstd ",
            "compression.zstd.level": "7",
            "buffer.memory": "2048",
            "auto.offset.reset": "earliest",
            "partition.assignment.strategy": "org.apache.kafka.clients.consumer.RoundRobinAssignor",
        },
        {
            "compression.codec": "zstd",
            "compression.level": 7,
            "queue.buffering.max.kbytes": 2,
            "auto.offset.reset": "smallest",
            "partition.assignment.strategy": "roundrobin",
        },
    ],
    ids=["java", "librdkafka"],
)
def test_both_spellings(given):
    properties = ClientProperties({"group.id": "g", "buffer.memory": 1, "other": "x"}, given)
    assert properties.producer_settings() == ProducerSettings(
        compression_type="zstd", compression_level=7, buffer_memory=2048
    )
    assert properties.fetch_settings() == FetchSettings(auto_offset_reset="earliest")
    assert properties.group_settings() == GroupSettings(group_id="g", assignors=("roundrobin",))
    assert properties.ignored == ("other",)


@pytest.mark.parametrize(
    ("data", "message"),
    [
        ("acks=1".encode("utf-16-be"), "save it as UTF-8"),
        ("# note\nacks\u00a0= 1".encode(), "line 2: unexpected character"),
        ("\u200backs=1".encode(), "line 1: unexpected character"),
        (b'{"acks": 1}', "expected key=value"),
        (b"#" * 2_000_000, "limited to"),
    ],
    ids=lambda value: str(value)[:20],
)
def test_garbled_files_are_refused(tmp_path, data, message):
    (tmp_path / "file").write_bytes(data)
    with pytest.raises(ConfigError, match=message):
        ClientProperties.from_file(tmp_path / "file")


def test_byte_order_marks_do_not_hide_keys(tmp_path):
    (tmp_path / "file").write_bytes(b"\xef\xbb\xbfacks=1\n\xef\xbb\xbfclient.id=Zo\xc3\xab\n")
    properties = ClientProperties.from_file(tmp_path / "file")
    assert (properties.get("acks"), properties.get("client.id")) == ("1", "Zoë")


def test_a_profile_keeps_any_value():
    properties = {"a=b": " back\\slash\nü#\\", "empty": ""}
    write_profile("values", properties)
    assert read_profile("values") == properties


def test_a_given_api_timeout_replaces_the_patience_of_a_tool():
    patient = ClusterSettings(api_timeout_ms=5000, min_call_timeout_ms=120_000)
    assert ClientProperties({}).cluster_settings(patient) == patient
    assert ClientProperties({"default.api.timeout.ms": 7000}).cluster_settings(patient).min_call_timeout_ms == 5000
