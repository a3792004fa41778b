"""A replay's receipts and marks are no rows of a dead-letter topic, but an export keeps them."""

import json

import pytest

from ottla.client import DeadLetters, sync
from ottla.client.registry import Schema
from ottla.common.schemas.wire import frame
from ottla.tables import read_topic
from tests.cli.harness import Ottla

pytestmark = pytest.mark.slow

READING = Schema(json.dumps({"type": "record", "name": "Reading", "fields": [{"name": "seq", "type": "long"}]}))


def replay(broker, topic):
    """Finish the first letter, and return the keys of all that were due."""
    keys = []

    def handle(record):
        keys.append(record.key)
        if record.offset:
            raise LookupError

    with sync.Consumer(broker.address, group="price") as consumer:
        consumer.replay(handle, DeadLetters(topic, bad=LookupError, max_attempts=1))
    return keys


@pytest.fixture(params=["json", "avro", "text"])
def form(request, ottla_broker):
    """Store two dead letters in `dead`, and finish the first."""
    with sync.RegistryClient(ottla_broker.registry_url) as registry:
        number, parsed = registry.register("dead-value", READING), registry.parse(READING)
        if request.param == "avro":
            registry.register("copy-value", READING)
    for seq in (1, 2):
        values = {"json": f'{{"seq":{seq}}}', "avro": frame(number, parsed.encode({"seq": seq})), "text": "a b"}
        ottla_broker.produce("readings", values[request.param], key=str(seq))
    with sync.Consumer(ottla_broker.address, group="price") as consumer:
        consumer.subscribe("readings")
        consumer.process(lambda _: {}[0], on_error=DeadLetters("dead", bad=LookupError, max_attempts=1), until_end=True)
    assert replay(ottla_broker, "dead") == [b"1", b"2"]
    return request.param


@pytest.fixture
def ottla(ottla_broker, capsys, monkeypatch, tmp_path):
    monkeypatch.setenv("OTTLA_BOOTSTRAP", ottla_broker.address)
    monkeypatch.setenv("OTTLA_REGISTRY", ottla_broker.registry_url)
    monkeypatch.chdir(tmp_path)
    return Ottla(capsys, monkeypatch)


def test_a_table_has_only_the_letters(form, ottla, ottla_broker):
    assert ottla("sql", "select count(*) n, sum(_key) k from dead", "--csv").out == "n,k\n2,3\n"
    assert read_topic(ottla_broker.address, "dead", registry=ottla_broker.registry_url).to_arrow().num_rows == 2


@pytest.mark.parametrize("by_command", [True, False])
def test_a_reloaded_export_makes_no_finished_letter_due(form, ottla, ottla_broker, by_command):
    stored = len(ottla_broker.records("dead"))
    if by_command:
        for name in ("dead.csv", "dead.xlsx", "dead.parquet"):
            assert json.loads(ottla("export", "dead", name, "--json").out)["rows"] == stored
    else:
        table = read_topic(ottla_broker.address, "dead", registry=ottla_broker.registry_url)
        assert table.to_parquet("dead.parquet") == stored
    schema = ["--encode"] if form == "avro" else []
    assert ottla("produce", "copy", "dead.parquet", "--input", "parquet", "--quiet", *schema).code == 0
    originals, copies = ([(one.key, one.headers) for one in ottla_broker.records(name)] for name in ("dead", "copy"))
    assert copies == originals
    assert replay(ottla_broker, "copy") == [b"2"]
