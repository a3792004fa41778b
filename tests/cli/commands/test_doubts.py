"""A likely mistake stops a command before the harm. Once it is confirmed, it draws one warning."""

import json
import re
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.cli.harness import Ottla
from tests.client.registry.scripted import scripted_registry

AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
VISIT = {
    "type": "record",
    "name": "Visit",
    "fields": [{"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}}],
}
REQUIRED = "ottla.required.groups"
FUTURE_TRIM = "topics trim orders --before @2162-05-04"


@pytest.fixture
def ottla(ottla_broker, capsys, monkeypatch, tmp_path):
    """The topic `orders` has three records, of which the group `billing` has read one."""
    monkeypatch.setenv("OTTLA_BOOTSTRAP", ottla_broker.address)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    Path("visit.avsc").write_text(json.dumps(VISIT))
    ottla_broker.create_topic("orders", partitions=1)
    harness = Ottla(capsys, monkeypatch)

    def run(line, stdin=""):
        return harness(*line.split(), stdin=stdin.encode())

    run("produce orders", "a\nb\nc\n")
    run("groups reset billing --to 1 --topic orders")
    return run


def state(ottla):
    commands = ("topics list", "topics describe orders", "groups list", "groups describe billing", "quotas list")
    others = ("configs get broker default", "acls list", "profiles list")
    return [ottla(f"{command} --json").out for command in commands + others], sorted(Path().iterdir())


SLIPS = [
    ("topics trim orders --before @0226-05-04", "", "in the year 226"),
    ("topics trim orders --before @2", "", "leave out the @"),
    ("topics alter orders -c retention.ms=604800", "", "after 604.8 seconds"),
    ("configs set topic orders retention.bytes=0", "", "less than 1 MiB"),
    ("configs set broker default log.retention.ms=86400", "", "after 86.4 seconds"),
    ("topics create audit -c retention.ms=7", "", "counts milliseconds"),
    ("topics create payments 3", "", "use --partitions"),
    ("topics delete orders 0", "", "ottla topics trim"),
    ("groups reset billing --to 1000", "", "reset it to the end"),
    ("groups reset billing --to @2162-05-04", "", "use --to end"),
    ("consume orders --until end --group billing --filter z", "", "enable.auto.commit"),
    ("consume orders --from @-1h --until @-2h", "", "nothing is read"),
    ("consume orders --from 2 --until @-2h", "", "nothing is read"),
    ("consume orders --until @2", "", "first days of 1970"),
    ("topics offsets orders --at 2", "", "first days of 1970"),
    ("export orders a.parquet --from @-1h --until @-2h", "", "nothing is read"),
    ("export orders b.parquet --from 2 --until 1", "", "nothing is read"),
    ("export orders c.parquet --from -1 --until @-2h", "", "nothing is read"),
    ("export orders d.parquet --from @2162-05-04", "", "is in the future"),
    ("export orders e.parquet --until @2", "", "leave out the @"),
    ("groups forget billing --topic orders --topic nope", "", "no offsets to forget"),
    (FUTURE_TRIM, "", "use --before end"),
    ("produce orders --key-separator :", '{"order":42}\n' * 2, "cuts a JSON object"),
    ("produce orders --key-separator :", '[ { "order": 42 } ]\n', "cuts a JSON object"),
    ("produce orders --key :", "ann:1\n", "use --key-separator"),
    ("produce orders -H source:shop", "d\n", "NAME=VALUE"),
    ("produce orders", "d\re\r", "--delimiter"),
    ("produce orders -i csv", "1,2\n3,4\n", "--columns"),
    ("produce orders -i json", '{"sensor":"a","value":1}\n' * 2, "omit --input json"),
    ("produce orders -i json", '{"value":1,"timestamp_ms":1772619300}\n' * 2, "looks like seconds"),
    ("acls add alice read --topic orders*", "", "may never match"),
    ("acls add alice read alter --group billing", "", "no request needs ALTER"),
    ("acls add alice write --topic orders --group billing", "", "no request needs WRITE"),
]


@pytest.mark.slow
@pytest.mark.ottla({"authorizer.class.name": AUTHORIZER, "super.users": "User:ANONYMOUS"})
def test_a_command_stops_at_a_slip_and_changes_nothing(ottla):
    before = state(ottla)
    for command, stdin, remedy in SLIPS:
        stopped = ottla(command, stdin)
        way_on = "--allow " if command.startswith("produce") else "--no-strict"
        assert (stopped.code, remedy in stopped.err, way_on in stopped.err) == (1, True, True), stopped
    assert state(ottla) == before


@pytest.mark.slow
@pytest.mark.ottla(
    {
        "authorizer.class.name": AUTHORIZER,
        "super.users": "User:ANONYMOUS",
        # Retention would apply the first slips, and delete the records that the later ones need.
        "log.initial.task.delay.ms": 3_600_000,
        "log.retention.check.interval.ms": 3_600_000,
    }
)
def test_a_confirmed_command_continues_with_a_warning(ottla):
    for command, stdin, remedy in SLIPS:
        if not command.startswith("topics delete"):
            done = ottla(f"{command} --no-strict", stdin)
            assert (done.code, remedy in done.err, "warning" in done.err) == (0, True, True), (command, done)


@pytest.mark.parametrize("flags", ["--no-strict", "--force", "--strict --force"])
@pytest.mark.parametrize("command", [FUTURE_TRIM, "groups reset billing --to 1000"])
def test_either_flag_confirms_a_slip(ottla, command, flags):
    assert [ottla(line).code for line in (command, f"{command} {flags}")] == [1, 0]


def test_a_trim_at_one_offset_or_at_a_local_time_is_a_doubt(ottla, ottla_broker):
    ottla_broker.create_topic("t", partitions=2)
    for partition in (0, 1):
        ottla_broker.produce("t", "v", partition=partition)
    local = (datetime.now(UTC) + timedelta(hours=1)).strftime("%Y-%m-%dT%H:%M")
    assert [ottla(f"topics trim t --strict --before {where}").code for where in ("1", f"@{local}")] == [1, 1]
    assert len(ottla_broker.records("t")) == 2
    assert ottla("topics trim t --strict --before 1 -p 0 -p 1").code == 0


@pytest.mark.parametrize("name", ["bootstrap.server", "bootstrap_servers", "metadata.brokers.list", "akcs"])
def test_a_misspelled_client_property_is_refused_even_with_force(ottla, ottla_broker, name):
    Path("client.properties").write_text(f"{name}=1\n")
    for line in (f"topics delete orders -X {name}=1", "topics delete orders -F client.properties"):
        result = ottla(f"{line} --force --no-strict")
        assert (result.code, "did you mean" in result.err) == (1, True)
    assert len(ottla_broker.records("orders")) == 3
    assert ottla(f"profiles set local {name}=1 --force").code == 1


def test_a_replacement_for_kafkas_script_accepts_misspelled_and_repeated_properties(ottla, monkeypatch):
    monkeypatch.setenv("OTTLA_IN_KAFKA_SCRIPT", "1")
    assert ottla("produce orders -X linger.sm=1 -X acks=1 -X acks=all", "d\n").code == 0


@pytest.mark.parametrize("name", ["max.poll.records", "queue.buffering.max.messages", "admin.bootstrap.servers"])
def test_a_property_of_another_client_stops_nothing(ottla, name):
    assert ottla(f"topics list -X {name}=1").code == 0


@pytest.mark.ottla({"authorizer.class.name": AUTHORIZER, "super.users": "User:ANONYMOUS"})
def test_deleting_acls_stops_if_one_of_the_resources_has_none(ottla):
    ottla("acls add alice read --topic orders --topic payments")
    stopped = ottla("acls delete alice --topic orders --topic paymnets")
    assert (stopped.code, "no ACL matches for the topic 'paymnets'" in stopped.err) == (1, True)
    assert ottla("acls delete alice read write --topic orders --topic payments").code == 0


@pytest.mark.slow
def test_a_reset_to_one_offset_is_a_doubt_if_it_skips_records_of_unnamed_partitions(ottla, ottla_broker):
    for topic in "ab":
        ottla_broker.create_topic(topic, partitions=2)
        for partition in (0, 0, 0, 1, 1, 1):
            ottla_broker.produce(topic, "v", partition=partition)
    ottla("groups reset g --to 1 -t a -t b --force")
    for selection, remedy in (("", "--partition"), ("-t a", "--partition"), ("-p 0", "--topic")):
        for where in ("2", "+1"):
            stopped = ottla(f"groups reset g --to {where} --strict {selection}")
            assert (stopped.code, f"select with {remedy}" in stopped.err) == (1, True)
    for meant in ("2 -t a -p 0", "2 -t a -p 0 -p 1", "2 -p 1 -t a -t b", "+1 -t b -p 0", "-1", "1", "0"):
        done = ottla(f"groups reset g --strict --to {meant}")
        assert (done.code, done.err) == (0, ""), meant


@pytest.mark.slow
@pytest.mark.parametrize("command", ["topics trim t --before", "groups reset g -t t --to"])
def test_one_offset_is_a_doubt_although_only_the_other_partition_would_move(ottla, ottla_broker, command):
    ottla_broker.create_topic("t", partitions=2)
    for partition in (0, 0, 1, 1):
        ottla_broker.produce("t", "v", partition=partition)
    assert ottla(f"{command} 1 --strict -p 0").code == 0
    stopped = ottla(f"{command} 1 --strict")
    assert (stopped.code, "select with --partition" in stopped.err) == (1, True)
    assert ottla(f"{command} 1 --strict -p 1").code == 0
    assert ottla(f"{command} 1 --strict").code == 0  # nothing moves


def test_a_reset_says_that_it_creates_a_group(ottla):
    said = [ottla(f"groups reset biling --to 1 -t orders --strict {flag}").err for flag in ("--dry-run", "", "")]
    kind = "as a consumer group, which a queue's workers cannot join; for a queue,"
    assert f"'biling' did not exist and would be created {kind} add --share\n" in said[0]
    assert said[1:] == [
        f"group 'biling' did not exist and was created {kind} delete it and reset it with --share\n",
        "",
    ]
    assert ottla("groups delete biling").code == 0
    said = ottla("groups reset biling --to 1 -t orders --strict --share").err
    assert said == "group 'biling' did not exist and was created as a queue (share group)\n"


@pytest.mark.ottla({"authorizer.class.name": AUTHORIZER, "super.users": "User:ANONYMOUS"})
@pytest.mark.parametrize("flag", ["", "--deny"])
def test_a_surplus_pair_of_operation_and_resource_is_no_doubt(ottla, flag):
    done = ottla(f"acls add billing read write --topic orders --group billing --strict {flag}")
    assert (done.code, done.err) == (0, "")


@pytest.mark.slow
def test_plain_values_for_a_topic_with_a_schema_stop_after_one_request(ottla, monkeypatch):
    ottla("export orders orders.parquet")
    with scripted_registry({"/subjects/orders-value/versions": (200, [1])}) as server:
        monkeypatch.setenv("OTTLA_REGISTRY", server.url)
        for options, stdin in (("", "{}\n{}\n"), ("-i csv", "id\n1\n2\n"), ("-i parquet orders.parquet", "")):
            done = ottla(f"produce orders --strict {options}", stdin)
            assert (done.code, done.err.count("add --encode")) == (1, 1)
        assert len(server.paths) == 3
        for command, stdin in (("other", "{}\n"), ("orders --null x", "x\n")):
            assert ottla(f"produce {command} --strict -q", stdin) == (0, "", "")
        server.failure = 500, {"error_code": 50001}
        assert ottla("produce orders --strict -q", "{}\n") == (0, "", "")
    for unusable in (server.url, "no-url"):
        monkeypatch.setenv("OTTLA_REGISTRY", unusable)
        assert ottla("produce orders --strict -q", "{}\n") == (0, "", "")


def test_lines_for_an_internal_topic_stop_the_command(ottla):
    done = ottla("produce _schemas --key k --strict", "v\n")
    assert (done.code, "can lose the registry's schemas" in done.err) == (1, True)


@pytest.mark.slow
def test_a_strict_copy_does_not_stop_at_what_is_stored(ottla, ottla_broker, monkeypatch):
    monkeypatch.setenv("OTTLA_REGISTRY", ottla_broker.registry_url)
    other = VISIT | {"name": "Call"}
    Path("either.avsc").write_text(json.dumps([VISIT, other]))
    line = '{"value":{"Call":{"at":1772619300000000}},"timestamp_ms":1772619300}\n'
    assert ottla("produce visits -i json --schema either.avsc --no-strict", line).code == 0
    ottla("topics create copies -c retention.ms=-1")
    copied = ottla("produce copies -i json --strict", ottla("consume visits --until end --decode --json").out)
    assert copied.code == 0, copied
    (original,), (copy,) = ottla_broker.records("visits"), ottla_broker.records("copies")
    assert (copy.value, copy.timestamp_ms) == (original.value, original.timestamp_ms)


@pytest.mark.slow
def test_a_strict_import_of_an_export_does_not_stop_at_what_is_stored(ottla, ottla_broker, monkeypatch):
    monkeypatch.setenv("OTTLA_REGISTRY", ottla_broker.registry_url)
    ottla("produce visits --schema visit.avsc --no-strict", '{"at":1772619300000000}\n')
    ottla("export visits visits.parquet")
    copied = ottla("produce visits visits.parquet -i parquet --encode --strict")
    assert copied.code == 0, copied
    original, copy = ottla_broker.records("visits")
    assert copy.value == original.value


def test_the_environment_confirms_the_slips_of_a_whole_script(ottla, monkeypatch):
    monkeypatch.setenv("OTTLA_STRICT", "0")
    assert [ottla(f"{FUTURE_TRIM} {flag}").code for flag in ("--strict", "")] == [1, 0]


@pytest.mark.slow
def test_what_is_meant_passes_without_a_warning(ottla):
    for command, stdin in (
        ("topics trim orders --before @2020-01-01", ""),
        ("topics alter orders -c retention.ms=900000 -c retention.bytes=-1", ""),
        ("topics create short-lived -c retention.ms=90000", ""),
        ("topics create sales 2026 --partitions 2", ""),
        ("topics delete sales 2026", ""),
        ("consume orders --from @1000-01-01 --until @3000-12-31", ""),
        ("commitlog append values.log visit.avsc", ""),
        ("quotas unset --user alice producer_byte_rate", ""),
        ("topics create brief -c retention.ms=1000", ""),
        ("groups reset billing --to -100", ""),
        ("groups reset billing2 --to 3 --topic orders", ""),
        ("consume orders --until end --group billing --filter z -X enable.auto.commit=true", ""),
        ("produce borders", "d\n"),
        ("groups reset filling --to start --topic orders", ""),
        (r"produce orders --key-separator \t", "ann\t1\n"),
        ("produce orders --key-separator SEP", "annSEP1\n"),
        ("produce orders --key-separator |", '{"id":1}|{"paid":true}\n'),
        ("topics create history -c retention.ms=-1", ""),
        ("produce history -i json", '{"value":1,"timestamp_ms":1000}\n'),
    ):
        done = ottla(f"--strict {command}", stdin)
        assert (done.code, "warning" in done.err) == (0, False), (command, done)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("form", "template"), [("csv", "at\n1772619300000\n%s\n0\n"), ("lines", '{"at":0}\n{"at":%s}\n')]
)
def test_a_strict_import_sends_the_lines_before_a_doubtful_time_and_no_other(ottla, ottla_broker, form, template):
    for count, number in enumerate((1772619300, 20261227, 46383), 1):
        command = f"produce visits -i {form} --schema visit.avsc --registry {ottla_broker.registry_url} --strict"
        stopped = ottla(command, template % number)
        assert (stopped.code, f"line {3 if form == 'csv' else 2}: " in stopped.err) == (1, True), stopped
        assert len(ottla_broker.records("visits")) == count


def test_produce_looks_up_nothing_but_the_topic_and_its_settings(ottla):
    requests = re.findall(r"-> \S+ (\w+)", ottla("produce orders -v", "d\n").err)
    assert set(requests) == {"ApiVersions", "Metadata", "DescribeConfigs", "InitProducerId", "Produce"}
    assert requests.count("DescribeConfigs") == 1
    assert ["was created" in ottla("produce ordres", "d\n").err for _ in range(2)] == [True, False]


def test_a_registry_that_fails_is_not_taken_for_a_missing_one(ottla):
    with scripted_registry() as server:
        server.failure = 500, {"error_code": 500, "message": "The registry cannot run protoc"}
        failed = ottla(f"schemas list --registry {server.url} -X max.retries=0")
    assert (failed.code, "cannot run protoc" in failed.err) == (1, True)
    assert "cannot reach" not in failed.err and "running?" not in failed.err


@pytest.mark.parametrize("code", [50001, 50002])
def test_a_registry_without_its_cluster_counts_as_unreachable(ottla, code):
    replay = '{"value":1,"value_schema":{"id":1,"type":"AVRO"}}\n'
    with scripted_registry() as server:
        server.failure = 500, {"error_code": code, "message": "The registry cannot use the Kafka cluster"}
        for command in ("schemas list", "schemas check visits-value visit.avsc", "produce orders -i json"):
            failed = ottla(f"{command} -X schema.registry.url={server.url} -X max.retries=0", replay)
            assert (failed.code, "running?" in failed.err) == (3, False), failed


def test_plain_json_lines_are_refused_with_the_remedy(ottla):
    for line in ('{"id":1}', "[1]"):
        refused = ottla("produce orders --input json", line)
        assert (refused.code, "omit --input json" in refused.err) == (1, True)
