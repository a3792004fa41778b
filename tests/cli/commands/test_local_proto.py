"""`produce` and `consume` with a local .proto file."""

import json
from pathlib import Path

import pytest

from tests.cli.harness import Ottla

FILES = {
    "protos/common/place.proto": 'syntax = "proto3"; package common; message Place { string city = 1; }',
    "protos/shop/shop.proto": """syntax = "proto3"; package shop;
        import "common/place.proto"; import "google/protobuf/timestamp.proto";
        message Id { int32 n = 1; }
        message Shipment { int32 grams = 1; common.Place to = 2; google.protobuf.Timestamp at = 3; }""",
    "loop.proto": 'syntax = "proto3"; import "loop.proto";',
}
PROTO = "--proto protos/shop/shop.proto -I protos"
BOTH = f"{PROTO} --message Shipment --key-message Id"
VALUE, STORED = '{"grams":5,"to":{"city":"Ulm"}}', b"\x08\x05\x12\x05\n\x03Ulm"


@pytest.fixture
def ottla(ottla_broker, capsys, monkeypatch, tmp_path):
    monkeypatch.setenv("OTTLA_BOOTSTRAP", ottla_broker.address)
    monkeypatch.chdir(tmp_path)
    for name, text in FILES.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)
    ottla_broker.create_topic("t", partitions=1)
    run = Ottla(capsys, monkeypatch)
    return lambda line, stdin="": run(*line.split(), stdin=stdin.encode())


def test_proto_path_adds_to_the_default_directories(ottla):
    Path("protos/shop/all.proto").write_text('syntax = "proto3"; import "shop.proto"; message All { shop.Id id = 1; }')
    assert ottla("produce t -q --proto protos/shop/all.proto -I protos", '{"id":{"n":1}}\n') == (0, "", "")


def test_a_missing_temporary_directory_is_named(ottla, monkeypatch, tmp_path):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "missing"))
    failed = ottla(f"produce t {BOTH} --key 1", "{}\n")
    assert (failed.code, "needs a writable temporary directory" in failed.err) == (1, True)


def stored(broker, topic):
    return [(record.key, record.value) for record in broker.records(topic)]


def test_records_without_a_prefix_are_written_read_filtered_and_copied(ottla, ottla_broker):
    assert (
        ottla(f"produce t --key-separator | --null - {BOTH}", f'{{"n":1}}|{VALUE}\n{{"n":2}}|{{}}\n{{"n":3}}|-\n').code
        == 0
    )
    assert stored(ottla_broker, "t") == [(b"\x08\1", STORED), (b"\x08\2", b""), (b"\x08\3", None)]
    assert ottla(f"consume t -u end -k --where to.city=Ulm {BOTH}").out == f'{{"n":1}}\t{VALUE}\n'
    lines = ottla(f"consume t -u end --json {BOTH}").out
    assert "encode it with --proto" in ottla("produce copy --input json", lines).err
    assert ottla(f"produce copy --input json {BOTH}", lines).code == 0
    assert stored(ottla_broker, "copy") == stored(ottla_broker, "t")


def test_records_of_another_kind_are_reported_and_not_copied_in_part(ottla, ottla_broker):
    for value in (STORED, b"\xff", b"\0\0\0\0\1\0"):
        ottla_broker.produce("t", value)
    result = ottla(f"consume t -u end --json {PROTO} --message Id")
    other, invalid, prefixed = map(json.loads, result.out.splitlines())
    assert (other["value_schema"]["incomplete"], "is it another message?" in result.err) == (True, True)
    assert "not a valid shop.Id" in invalid["value_error"]
    assert "--decode" in prefixed["value_error"]
    assert ottla(f"produce copy --input json {PROTO} --message Id", result.out).code == 1
    assert stored(ottla_broker, "copy") == []


def test_an_unclear_file_or_message_is_refused_before_a_topic_is_created(ottla, ottla_broker):
    for options, problem in (
        (PROTO, "declares shop.Id, shop.Shipment; choose one with --message"),
        (f"{PROTO} --message Order", "no message 'Order'"),
        ("--proto protos/shop/shop.proto --message Id", "--proto-path"),
        ("--proto loop.proto", "cycle"),
        (f"{PROTO} --message Id --encode", "cannot both"),
    ):
        result = ottla(f"produce new {options}", "{}\n")
        assert (result.code > 0, problem in result.err) == (True, True), result.err
    assert "new" not in ottla_broker.topics()
