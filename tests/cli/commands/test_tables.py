"""`ottla sql` and `ottla export`."""

import json
import re
import shlex
import signal
import subprocess
import sys
import time
from decimal import Decimal

import duckdb
import openpyxl
import pytest
from pyarrow import parquet

from ottla.client import ProducerSettings, sync
from ottla.client.registry import Schema
from ottla.common.schemas.wire import frame
from ottla.toolkit.tables import ranges
from tests.cli.harness import DEAD, Ottla
from tests.client.registry.scripted import scripted_registry
from tests.support.polling import wait_until
from tests.support.process import OTTLA, started

pytestmark = pytest.mark.slow


@pytest.fixture
def ottla(ottla_broker, capsys, monkeypatch, tmp_path):
    monkeypatch.setenv("OTTLA_BOOTSTRAP", ottla_broker.address)
    monkeypatch.chdir(tmp_path)
    for number, (key, item) in enumerate([("ann", "tea"), ("bob", "cake"), ("ann", "tea")]):
        ottla_broker.produce("orders", json.dumps({"id": number, "item": item}), key=key, timestamp_ms=number * 1000)
    return Ottla(capsys, monkeypatch)


def test_a_cte_may_have_the_name_of_the_topic_that_it_reads(ottla):
    query = "with orders as (from orders where item = 'tea') select count(*) n from orders"
    assert ottla("sql", query, "--csv") == (0, "n\n2\n", "")


def test_a_query_prints_a_table_json_or_csv(ottla):
    query = "select item, count(*) n from orders group by 1 order by 1"
    assert ottla("sql", query) == (0, "item\tn\ncake\t1\ntea\t2\n", "")
    assert ottla("sql", query, "--json").out == '{"item":"cake","n":1}\n{"item":"tea","n":2}\n'
    assert ottla("sql", query, "--csv").out == "item,n\ncake,1\ntea,2\n"


@pytest.mark.parametrize(
    ("expression", "shown"),
    [
        ("12345678901234567890.123456789", "12345678901234567890.123456789"),
        ("sum(9223372036854775807::bigint)", "27670116110564327421"),
        ("0.1::float", "0.1"),
        ("'nan'::double", '"NaN"'),
        ("max(_timestamp)", '"1970-01-01T00:00:02.000000Z"'),
        ("max(_timestamp) - min(_timestamp)", '"PT2S"'),
        ("'2026-05-04 12:00:00.000000001'::timestamp_ns", '"2026-05-04T12:00:00.000000001"'),
        ("'\\xFF'::blob", '"/w=="'),
        ("{'a': ['[1.10,\n2]'::json, null], 'b': map {1: '{}'::json}}", '{"a":[[1.10, 2],null],"b":{"1":{}}}'),
        (f"{2**128 - 1}::uhugeint", f'"{2**128 - 1}"'),
        (f"'{10**40}'::bignum", f'"{10**40}"'),
        ("'12:00:00+02'::timetz", '"12:00:00+02"'),
        ("'101'::bit", '"101"'),
        ("7::variant", '"7"'),
        ("[1, 2]::int[2]", "[1,2]"),
        ("union_value(n := 1)::union(n int, s text)", "1"),
        ("chr(27) || chr(155)", '"\\u001b\\u009b"'),
    ],
)
def test_json_output_keeps_every_digit(ottla, expression, shown):
    assert ottla("sql", f"select distinct {expression} x from orders", "--json") == (0, f'{{"x":{shown}}}\n', "")


def test_csv_tells_null_from_empty_text_and_quotes_the_rest(ottla):
    out = ottla("sql", "select null a, '' b, 'x,\"y\"' c, [1, 2] d, 'null' e", "--csv").out
    assert out == 'a,b,c,d,e\n,"","x,""y""","[1,2]",null\n'


@pytest.mark.parametrize(
    ("words", "ids"),
    [
        (["--from", "1"], [1, 2]),
        (["--from", "-1"], [2]),
        (["--from", "end"], []),
        (["--from", "@1970-01-01T00:00:01", "--until", "@1970-01-01T00:00:02"], [1]),
        (["--until", "1", "-p", "0"], [0]),
        (["--latest"], [1, 2]),
    ],
)
def test_the_options_select_the_records(ottla, words, ids):
    assert ottla("sql", "select _offset from orders", "--csv", *words).out.split()[1:] == list(map(str, ids))


def test_topics_are_found_in_joins_and_under_any_name(ottla, ottla_broker):
    for topic in ("shop.item-prices", "prices.json"):
        ottla_broker.produce(topic, '{"item": "tea", "price": 2}')
    query = 'with o as (from orders) select sum(price) from o join "{}" using (item)'
    assert ottla("sql", query.format("shop.item-prices"), "--csv").out.split()[1] == "4"
    assert ottla("sql", query.format("prices.json"), "--csv", "--topic", "prices.json").out.split()[1] == "4"
    assert ottla("sql", "/* a */ pivot (select item from orders) on item", "--csv").out == "cake,tea\n1,2\n"


def test_fields_that_differ_only_in_case_can_all_be_selected(ottla, ottla_broker):
    ottla_broker.produce("trades", '{"e": 1, "E": 2, "k": [{"t": 3, "T": 4, "T_1": 5}], "j": null}')
    query = "select e, E_1, k[1].t a, k[1].T_2 b, k[1].T_1 c, j from trades"
    assert ottla("sql", query, "--csv") == (0, "e,E_1,a,b,c,j\n1,2,3,4,5,\n", "")
    result = ottla("sql", 'select "E" from trades', "--strict")
    assert (result.code, result.out, "'E' is 'E_1' in SQL" in result.err) == (1, "", True)


def test_a_duration_keeps_its_nanoseconds(ottla, ottla_broker):
    text = """syntax = "proto3"; import "google/protobuf/duration.proto";
    message Call { google.protobuf.Duration took = 1; map<string, google.protobuf.Duration> steps = 2; }"""
    with sync.RegistryClient(ottla_broker.registry_url) as registry:
        number = registry.register("calls-value", schema := Schema(text, "PROTOBUF"))
        value = registry.parse(schema).encode({"took": "1.000000001s", "steps": {"a": "0.000000002s"}}, from_json=True)
    for one in (None, frame(number, value)):
        ottla_broker.produce("calls", one)
    result = ottla("sql", "select took, steps from calls", "--json", "--registry", ottla_broker.registry_url)
    assert result.out == '{"took":null,"steps":null}\n{"took":1000000001,"steps":{"a":2}}\n'


def test_what_avro_declares_keeps_its_type_unless_inference_is_requested(ottla, ottla_broker):
    fields = [{"name": "id", "type": "string"}, {"name": "price", "type": "string"}, {"name": "kg", "type": "double"}]
    schema = Schema(json.dumps({"type": "record", "name": "Item", "fields": fields}))
    with sync.RegistryClient(ottla_broker.registry_url) as registry:
        number, parsed = registry.register("items-value", schema), registry.parse(schema)
    for one in ({"id": "1001", "price": "9.50", "kg": 0.5}, {"id": "1002", "price": "12.25", "kg": 1.0}):
        ottla_broker.produce("items", frame(number, parsed.encode(one)))
    options = ("--json", "--strict", "--registry", ottla_broker.registry_url)
    assert ottla("sql", "select max(id) id, min(kg) kg from items", *options).out == '{"id":"1002","kg":0.5}\n'
    highest = ("sql", "select max(price) p from items", *options)
    assert re.search("a schema .* add --infer-types", ottla(*highest).err)
    assert ottla(*highest, "--infer-types").out == '{"p":12.25}\n'


def test_a_registry_decodes_the_values(ottla, ottla_broker):
    with sync.RegistryClient(ottla_broker.registry_url) as registry:
        ottla_broker.produce("sums", frame(registry.register("sums-value", Schema('"long"')), b"\x0e"))
    query = "select value from sums"
    assert ottla("sql", query, "--registry", ottla_broker.registry_url).out == "value\n7\n"
    assert ottla("sql", query) == (
        1,
        "",
        "ottla: the values of 'sums' name schemas; give a registry, or choose the format bytes\n",
    )
    assert ottla("sql", query, "--registry", f"http://{DEAD}").code == 3
    with scripted_registry() as server:
        server.failure = 500, {"error_code": 500, "message": "The registry cannot run protoc"}
        failed = ottla("sql", query, "--registry", server.url, "-X", "max.retries=0")
    assert (failed.code, "cannot run protoc" in failed.err, "running?" in failed.err) == (3, True, False)


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        (["from nope"], 1, "topic 'nope' does not exist"),
        (["from orders", "-p", "7"], 1, "no partition 7"),
        (["select nope from orders"], 1, 'column "nope" not found'),
        (["selec"], 1, "syntax error"),
        (["select item::int from orders"], 1, "Could not convert"),
        (["select 'infinity'::timestamp"], 1, "outside the years"),
        (["select 'infinity'::date"], 1, "outside the range"),
        (['from orders a, "Orders" b'], 1, "SQL cannot tell 'Orders' from the topic 'orders'"),
        (["from main.orders"], 1, 'double quotes: "main.orders"'),
        (["from shop.orders"], 1, "name in double quotes"),
        (['from "events.json"'], 1, "--topic"),
        (["select 1; select 2"], 1, "expected one query"),
        (["explain analyze load json"], 1, "expected one query"),
        (["/* é */ EXPLAIN (ANALYZE, FORMAT json) copy (select 1) to 'x.csv'"], 1, "expected one query"),
        (["explain analyze explain analyse copy (select 1) to 'x.csv'"], 1, ""),
        (["copy (pivot (select 1 a) on a) to 'x.csv'"], 1, "expected one query"),
        (["explain analyze copy (pivot (select 1 a) on a) to 'x.csv'"], 1, "expected one query"),
        (["with c as (copy (select 1) to 'x.csv') select 1"], 1, "expected one query"),
        (["with c as\xa0(/* a */ COPY (select 1) to 'x.csv') select 1"], 1, "expected one query"),
        (["from orders", "--column", "nope"], 1, "has a field 'nope'; the first has id, item"),
        (["from orders", "--type", "ID=double"], 1, "has a field 'ID'"),
        (["from orders", "--type", "_kye=double"], 1, "has a field '_kye'"),
        (["from orders", "--type", "id.x=double"], 1, "has a field 'id.x'"),
        (["from orders", "--compacted", "order"], 1, "'order', which the query does not read"),
        (["from orders", "--compacted", "orders", "--not-compacted", "orders"], 2, "both name 'orders'"),
        (["from orders", "--output", "o.csv", "--csv"], 2, "mutually exclusive"),
        (["from orders", "--output", "o.json"], 1, "promises a format"),
        (["select interval 1 day", "--output", "o.parquet"], 1, "Parquet cannot store"),
        (["from orders", "--type", "id=real"], 2, "expected the type bigint"),
        (["from orders", "--type", "id"], 2, "expected NAME=TYPE"),
        (["from orders", "--message", "Order"], 2, "requires --proto"),
        (["load json"], 1, "expected one query"),
        (["set autoinstall_known_extensions = true"], 1, "expected one query"),
        (["from orders", "--from", "9", "--strict"], 1, "orders-0 has offsets 0 to 3"),
        (["from orders", "--from", "x"], 2, "expected start, end, OFFSET"),
        (["from orders", "--sample", "0"], 2, "--sample"),
        (["from orders", "--json", "--csv"], 2, "mutually exclusive"),
        (["from orders", "-b", DEAD], 3, "cannot reach the cluster"),
    ],
)
def test_a_failure_is_one_line_and_an_exit_code(ottla, tmp_path, words, code, message):
    result = ottla("sql", *words)
    assert (result.code, result.out) == (code, "")
    assert message in result.err
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("start", ["explain", "/* é */ explain /* a */\xa0analyze", "explain (format json)"])
def test_a_query_can_be_explained(ottla, start):
    result = ottla("sql", f"{start} (select max(id) from orders)")
    assert (result.code, result.err, "max" in result.out) == (0, "", True)


@pytest.mark.parametrize(
    ("words", "out"),
    [
        (["--csv"], "'@a,b,c\n'=1+1,-2,\"-62,3\"\n"),
        (["--spreadsheet"], "\ufeff'@a,b,c\n'=1+1,-2,\"-62,3\"\n"),
        ([], "'@a\tb\tc\n'=1+1\t-2\t-62,3\n"),
    ],
)
def test_a_table_is_guarded_against_formulas_unless_it_must_be_exact(ottla, words, out):
    query = """select '=1+1' "@a", -2 b, '-62,3' c"""
    result = ottla("sql", query, *words)
    assert (result.code, result.out, "into 2 cells" in result.err, "--exact" in result.err) == (0, out, True, True)
    assert ottla("sql", query, *words, "--exact") == (0, out.replace("'", ""), "")


def test_an_exported_csv_file_is_guarded_against_formulas(ottla, ottla_broker, tmp_path):
    ottla_broker.produce("orders", '{"item": "=1+1"}')
    words = ("export", "orders", "o.csv", "--column", "item", "--from", "3", "--overwrite", "-q")
    result = ottla(*words)
    assert (result.code, "into 1 cell " in result.err, (tmp_path / "o.csv").read_text()) == (0, True, "item\n'=1+1\n")
    assert (ottla(*words, "--exact"), (tmp_path / "o.csv").read_text()) == ((0, "", ""), "item\n=1+1\n")


def test_a_compacted_topic_is_a_table_in_a_query_and_a_full_copy_in_an_export(ottla, ottla_broker):
    assert ottla("topics", "create", "customers", "-c", "cleanup.policy=compact").code == 0
    for plan in ("old", "new"):
        ottla_broker.produce("customers", json.dumps({"plan": plan}), key="ann")
    query = ("sql", "select count(*) n from orders join customers using (_key)", "--csv")
    assert [ottla(*query, *words).out for words in ([], ["--history"], ["--latest"])] == ["n\n2\n", "n\n4\n", "n\n1\n"]
    assert ottla("export", "customers", "all.csv").err == "wrote 2 rows to all.csv\n"
    assert ottla("export", "customers", "latest.xlsx", "--latest").err == "wrote 1 row to latest.xlsx\n"


@pytest.fixture
def joined(ottla, ottla_broker):
    """Count the orders with a customer. Ann has not changed since the first order, and Bob has changed twice."""
    assert ottla("topics", "create", "customers", "-c", "cleanup.policy=compact").code == 0
    for key, plan, time_ms in [("ann", "old", 0), ("bob", "old", 0), ("bob", "new", 5000)]:
        ottla_broker.produce("customers", json.dumps({"plan": plan}), key=key, timestamp_ms=time_ms)
    query = "select string_agg(plan, ' ' order by id) from customers join orders using (_key)"
    return lambda *words: ottla("sql", query, "--csv", *words)


@pytest.mark.parametrize(
    ("words", "plans"),
    [
        (["--from", "@1970-01-01T00:00:01"], "new old"),
        (["--from", "2"], "old"),
        (["--until", "2"], "old new"),
        (["--until", "-1"], "old new"),
        (["--until", "@1970-01-01T00:00:02"], "old old"),
    ],
)
def test_only_an_end_time_cuts_a_compacted_topic_that_is_joined_with_a_log(joined, words, plans):
    result = joined(*words)
    assert (result.out.splitlines()[1:], result.err) == ([plans], "")


def test_a_partition_is_chosen_only_in_the_log_of_a_join(ottla, ottla_broker, joined):
    ottla_broker.create_topic("sales", partitions=2)
    ottla_broker.produce("sales", "{}", key="ann", partition=1)
    query = "select plan from customers join sales using (_key)"
    assert ottla("sql", query, "--csv", "-p", "1") == (0, "plan\nold\n", "")


@pytest.mark.parametrize("query", ["select _key from customers", "with c as (from customers) select _key from c"])
def test_a_start_cuts_a_compacted_topic_that_is_read_alone(ottla, joined, query):
    assert ottla("sql", query, "--csv", "--from", "1") == (0, "_key\nbob\n", "")


@pytest.fixture
def two_tables(ottla, ottla_broker):
    """Two compacted topics. One of today's two documents belongs to a tenant that has not changed for years."""
    for topic in ("documents", "tenants"):
        ottla_broker.create_topic(topic, configs={"cleanup.policy": "compact"})
    ottla_broker.produce("tenants", '{"plan": "gold"}', key="old", timestamp_ms=0)
    ottla_broker.produce("tenants", '{"plan": "gold"}', key="new")
    ottla_broker.produce("documents", '{"tenant": "old"}', key="0", timestamp_ms=0)
    for key, tenant in (("1", "old"), ("2", "new")):
        ottla_broker.produce("documents", json.dumps({"tenant": tenant}), key=key)
    return lambda query, *words: ottla("sql", query, "--csv", *words)


REPORT = "select count(*) n from documents d join tenants t on t._key = d.tenant"
TODAY = ("--from", "@-24h")


@pytest.mark.parametrize(
    "query",
    [
        REPORT,
        "select count(*) from documents d, tenants t where t._key = d.tenant",
        "with t as (from tenants) select plan from documents d left join t on t._key = d.tenant",
        "from documents where tenant in (select _key from tenants)",
        "from documents d where not exists (from tenants t where t._key = d.tenant)",
        "from documents where tenant = (select min(_key) from tenants)",
        "select gold from (pivot (select plan from documents d join tenants t on t._key = d.tenant) on plan)",
    ],
)
def test_a_start_does_not_cut_both_of_two_compacted_topics_that_are_joined(two_tables, query):
    result = two_tables(query, *TODAY)
    assert (result.code, result.out) == (1, "")
    assert all(word in result.err for word in ("--from", "'documents'", "'tenants'", "_timestamp"))


def test_the_advised_condition_keeps_the_rows_whose_partner_has_not_changed(two_tables):
    condition = re.search(r"where NAME.* day", two_tables(REPORT, *TODAY).err)[0]
    assert two_tables(f"{REPORT} {condition.replace('NAME', 'd')}") == (0, "n\n2\n", "")


@pytest.mark.parametrize(
    ("query", "words", "count"),
    [
        (REPORT, (*TODAY, "--history"), 1),
        (REPORT, ("--partition", "0"), 3),
        (REPORT, ("--until", "@-24h"), 1),
        ("select count(*) n from (select _key from documents union select _key from tenants)", TODAY, 3),
        ("select (select count(*) from documents) + (select count(*) from tenants) n", TODAY, 3),
        ("select count(*) n from documents a join documents b using (tenant)", TODAY, 2),
    ],
)
def test_other_ranges_and_queries_of_two_compacted_topics_go_on(two_tables, query, words, count):
    assert two_tables(query, *words) == (0, f"n\n{count}\n", "")


def test_a_reader_that_may_not_see_the_policies_states_each_of_them(ottla, ottla_broker, joined):
    ottla_broker.faults.error("DescribeConfigs", "TOPIC_AUTHORIZATION_FAILED", times=None)
    assert "DescribeConfigs; add --compacted customers or --not-compacted customers" in joined().err
    assert (joined("--compacted", "customers").code, joined("--from", "2").code) == (1, 1)
    stated = ("--compacted", "customers", "--not-compacted", "orders")
    assert [joined(*stated, "--from", start).out.splitlines()[1] for start in "02"] == ["old new old", "old"]
    assert ottla("sql", "select count(*) n from orders", "--csv", "--until", "2") == (0, "n\n2\n", "")


def test_a_type_adds_a_field_to_the_first_topic_unless_another_has_it(ottla, ottla_broker):
    ottla_broker.produce("prices", '{"item": "tea", "cents": 2}')
    ottla_broker.create_topic("empty")
    query = "select sum(o.refund.cents) a, sum(cents) b from orders o join prices using (item)"
    types = ("--type", "refund.cents=bigint", "--type", "cents=bigint")
    assert ottla("sql", query, "--csv", *types, "--topic", "prices") == (0, "a,b\n,4\n", "")
    assert ottla("sql", "select sum(refund.cents) a, sum(cents) b from empty", "--csv", *types) == (0, "a,b\n,\n", "")


def test_a_query_writes_the_formats_of_an_export(ottla, tmp_path):
    query = ("sql", "select sum(id) n, '=1' f from orders", "--output")
    assert ottla(*query, "o.parquet") == (0, "", "wrote 1 row to o.parquet\n")
    assert parquet.read_table("o.parquet").to_pylist() == [{"n": 3, "f": "=1"}]
    assert json.loads(ottla(*query, "o.xlsx", "--json").out) == {"file": "o.xlsx", "rows": 1}
    assert list(openpyxl.load_workbook("o.xlsx").active.values) == [("n", "f"), (3, "=1")]
    assert (ottla(*query, "o.csv").code, (tmp_path / "o.csv").read_text()) == (0, "n,f\n3,'=1\n")
    assert "add --overwrite" in ottla(*query, "o.csv", "--exact").err
    assert ottla(*query, "o.csv", "--exact", "--overwrite", "-q") == (0, "", "")
    assert (tmp_path / "o.csv").read_text() == "n,f\n3,=1\n"


def test_a_workbook_of_a_query_has_the_types_of_an_export(ottla, ottla_broker):
    for qty, version in [("9", "1.10"), ("NA", "1.9")]:
        ottla_broker.produce("stock", json.dumps({"qty": qty, "version": version}))
    assert ottla("sql", "select qty, version from stock", "--output", "query.xlsx").code == 0
    assert ottla("export", "stock", "export.xlsx", "--column", "qty", "--column", "version").code == 0
    for name in ("query.xlsx", "export.xlsx"):
        assert list(openpyxl.load_workbook(name).active.values)[1:] == [(9, "1.10"), (None, "1.9")]


def test_a_workbook_names_the_numbers_that_a_late_value_has_made_text(ottla, ottla_broker):
    with sync.Producer(ottla_broker.address) as producer:
        for rate in [*range(10), "<0.5", *range(10)]:
            producer.send("t", json.dumps({"rate": str(rate), "name": "a"}), partition=0)
    result = ottla("export", "t", "t.xlsx", "--sample", "1", "-q")
    assert (result.code, result.err.count("\n"), "'rate' is text" in result.err, "<0.5" in result.err) == (
        0,
        1,
        True,
        True,
    )
    assert {type(row[0]) for row in openpyxl.load_workbook("t.xlsx").active.values} == {str}


def test_an_export_behind_an_open_transaction_fails_and_leaves_no_file(ottla, ottla_broker, tmp_path):
    settings = ProducerSettings(transactional_id="slow")
    with sync.Producer(ottla_broker.address, settings=settings) as producer, producer.transaction():
        producer.send_and_wait("orders", "{}", partition=0)
        result = ottla("export", "orders", "o.csv", "-X", "default.api.timeout.ms=0")
    assert (result.code, "open transaction at offset 3" in result.err, list(tmp_path.iterdir())) == (1, True, [])


def test_the_commands_look_beyond_the_sample(ottla, ottla_broker):
    usual = ['{"n": 1, "rare": null}'] * 10
    with sync.Producer(ottla_broker.address) as producer:
        for value in [*usual, '{"n": 2.5, "rare": 9.4, "late": "x"}', '{"rare": 100.25}', *usual]:
            producer.send("t", value, partition=0)
    result = ottla("sql", "select max(late), max(n), max(rare) from t", "--sample", "1", "--csv")
    assert (result.out.split()[1], result.err) == ("x,2.50,100.25", "")
    assert ottla("export", "t", "t.parquet", "--sample", "1", "-q") == (0, "", "")
    assert parquet.read_table("t.parquet").slice(10, 1).to_pylist()[0]["late"] == "x"


def test_an_export_names_a_mixed_field_and_takes_its_type(ottla, ottla_broker):
    ottla_broker.produce("orders", '{"id": "a7", "item": 1}')
    words = ("export", "orders", "o.parquet", "--overwrite", "-q", "--column", "id", "--column", "_offset")
    result = ottla(*words)
    assert (result.code, result.err.count("\n"), "the field 'id' of 'orders' is JSON" in result.err) == (0, 1, True)
    assert ottla(*words, "--type", "id=json") == ottla(*words, "--type", "id=string") == (0, "", "")
    assert parquet.read_table("o.parquet").to_pydict() == {"id": ["0", "1", "2", "a7"], "_offset": [0, 1, 2, 3]}


def test_the_cells_of_a_csv_file_get_their_types_in_a_query_and_a_workbook_and_elsewhere_on_request(ottla, tmp_path):
    (tmp_path / "trips.csv").write_text('distance,paid\n0.0,yes\n0.4,no\n"",no\n')
    assert ottla("produce", "trips", "trips.csv", "--input", "csv", "-q").code == 0
    words = ("sql", "select max(distance) d, count(distance) n from trips", "--csv", "--strict")
    assert ottla(*words, "--no-infer-types") == (0, "d,n\n0.4,3\n", "")
    assert ottla(*words) == ottla(*words, "--type", "distance=double") == (0, "d,n\n0.4,2\n", "")
    for name, options, cell in (("a.xlsx", [], 0.4), ("b.xlsx", ["--no-infer-types"], "0.4")):
        assert ottla("export", "trips", name, "-q", *options) == (0, "", "")
        assert list(openpyxl.load_workbook(name).active.values)[2][:2] == (cell, "no")
    assert ottla("export", "trips", "plain.parquet", "-q") == (0, "", "")
    assert parquet.read_table("plain.parquet")["distance"].to_pylist() == ["0.0", "0.4", ""]
    assert ottla("export", "trips", "t.parquet", "--infer-types", "-q") == (0, "", "")
    columns = parquet.read_table("t.parquet", columns=["distance", "paid"]).to_pydict()
    assert columns == {"distance": [0, Decimal("0.4"), None], "paid": [True, False, False]}


def test_the_user_says_how_numbers_and_times_are_written(ottla, ottla_broker):
    rows = "price;at\n1.234,50;25.12.2025 8:26\n99,95;2.1.2026 9:05\n"
    ottla("produce", "sales", "--input", "csv", "--key-field", "price", stdin=rows.encode())
    query = ("sql", 'select max(price) p, max("at") a from sales', "--csv")
    options = ("--decimal-mark", ",", "--time-format", "%d.%m.%Y %H:%M")
    assert ottla(*query) == (0, "p,a\n1234.50,2026-01-02T09:05:00.000000\n", "")
    for typing in ([], ["--infer-types"], ["--type", "price=decimal(9,2)", "--type", "at=timestamp"]):
        assert ottla(*query, *typing, *options) == (0, "p,a\n1234.50,2026-01-02T09:05:00.000000\n", "")
    assert "--decimal-mark and --time-format read" in ottla(*query, "--type", "price=double").err
    assert (
        ottla(*query, *options, "--no-infer-types").code,
        ottla(*query, "--infer-types", "--time-format", "dd.MM").code,
    ) == (2, 2)
    ottla("export", "sales", "sales.parquet", "--infer-types", *options)
    ottla("produce", "copy", "sales.parquet", "--input", "parquet")
    assert [one.key for one in ottla_broker.records("copy")] == [b"1.234,50", b"99,95"]


def test_an_exported_csv_file_is_loaded_with_the_options_that_its_refusal_names(ottla, ottla_broker):
    ottla("export", "orders", "orders.csv")
    result = ottla("produce", "nested", "orders.csv", "--input", "csv", "--strict", "--quiet")
    assert (result.code, "looks like an export" in result.err) == (1, True)
    assert "nothing was sent" in result.err
    options = result.err.partition("; add ")[2].partition(" (")[0].split()
    assert ottla("produce", "copy", "orders.csv", "--input", "csv", "--strict", "--quiet", *options) == (0, "", "")
    query = "select _key, id, item from %s"
    assert ottla("sql", query % "copy") == ottla("sql", query % "orders")


def test_show_tables_lists_the_topics(ottla, ottla_broker):
    ottla_broker.create_topic("empty")
    assert ottla("sql", "SHOW TABLES;", "--csv") == (0, "name\nempty\norders\n", "")


def test_a_terminal_gets_the_columns_that_fit_and_the_names_of_the_others(ottla, monkeypatch):
    monkeypatch.setenv("COLUMNS", "40")
    query = "select " + ", ".join(f"12345.75 c{number}" for number in range(6))
    assert ottla("sql", query).out.count("12345.75") == 6
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    result = ottla("sql", query)
    assert result.out.count("12345.75") == 3
    assert result.err == "3 of 6 columns are shown; select the others, or use --json or --csv: c3, c4, c5\n"


def test_an_export_has_the_format_of_its_name(ottla, tmp_path):
    assert ottla("export", "orders", "o.CSV") == (0, "", "wrote 3 rows to o.CSV\n")
    assert (tmp_path / "o.CSV").read_text().splitlines()[:2] == [
        "id,item,_partition,_offset,_timestamp,_key,_headers,_tombstone",
        "0,tea,0,0,1970-01-01T00:00:00.000Z,ann,[],false",
    ]
    for name in ("o.json", "o.ods", "o.csv.gz", "o.csv.tmp"):
        result = ottla("export", "orders", name, "--no-strict")
        assert (result.code, "promises a format" in result.err, (tmp_path / name).exists()) == (1, True, False)
    for name in ("o.2026-05-04", "events.json.parquet"):
        assert (ottla("export", "orders", name).code, parquet.read_table(name).num_rows) == (0, 3)


def test_a_local_proto_file_decodes_keys_and_values(ottla, ottla_broker, tmp_path):
    (tmp_path / "a.proto").write_text('syntax = "proto3"; message Key { int32 id = 1; } message Stop { int32 n = 1; }')
    ottla_broker.produce("stops", b"\x08\x05", key=b"\x08\x07")
    words = ("--proto", "a.proto", "--message", "Stop", "--key-message", "Key")
    assert ottla("sql", "select _key.id, n from stops", "--csv", *words) == (0, "id,n\n7,5\n", "")
    assert ottla("sql", "from stops", *words, "--key-format", "text").code == 2


def test_duckdb_neither_installs_nor_loads_extensions(ottla):
    query = "select current_setting('autoinstall_known_extensions') a, current_setting('autoload_known_extensions') b"
    assert ottla("sql", query, "--json").out == '{"a":false,"b":false}\n'


def test_a_record_that_does_not_fit_fails_the_query_unless_it_is_kept(ottla, ottla_broker, monkeypatch):
    monkeypatch.setattr(ranges, "CHUNK_RECORDS", 1)
    ottla_broker.produce("orders", "oops")
    result = ottla("sql", "select count(*) from orders")
    assert (result.code, result.out) == (1, "")
    assert result.err.startswith("ottla: orders-0 at offset 3: the value does not fit: invalid JSON")
    kept = ottla("sql", "select decode(_raw) raw from orders where _error is not null", "--on-error", "column")
    assert kept == (0, "raw\noops\n", "")


@pytest.mark.parametrize("given", [(), ("--type", "power=double")], ids=["doubt", "error"])
def test_the_advice_on_a_row_of_units_keeps_the_values_of_other_fields(ottla, ottla_broker, given):
    """The only fraction is outside the sample, and must not become null."""
    usual = [("99", 1)] * 20
    for power, price in [("W", 1), *usual, ("200", 1.5), *usual]:
        ottla_broker.produce("panels", json.dumps({"power": power, "price": price}))
    command = ("sql", "select max(power) a, sum(price) b from panels", "--csv", "--strict", "--sample", "1", *given)
    advice = re.search(r"--on-error column( --\S+ \S+)*", ottla(*command).err)[0]
    assert ottla(*command, *advice.split()) == (0, "a,b\n200.0,42.50\n", "")


@pytest.mark.parametrize(
    ("cells", "highest"),
    [
        (["950.25", "-", "1,200", "80"], "1200.0"),
        (["<0.5", "1,200.5", "80"], "1200.5"),
        (["TBD", "Jan 5 2020", "Feb 7 2021"], "2021-02-07"),
        (["TBD", "25/12/2020", "01/02/2021"], "2021-02-01"),
        (["3/21/22", "TBD", "11/25/22"], "2022-11-25"),
    ],
)
def test_following_each_advice_makes_only_the_cell_null_that_it_shows(ottla, ottla_broker, cells, highest):
    for cell in cells:
        ottla_broker.produce("sales", json.dumps({"x": cell}))
    command = ["sql", "select count(x) n, max(x) highest from sales", "--csv", "--strict"]
    for _ in ("the notation", "the stray cell"):
        command += shlex.split(re.search(r"add (--.*?)(, where| \(to compare)", ottla(*command).err)[1])
    assert ottla(*command).out.startswith(f"n,highest\n{len(cells) - 1},{highest}")


def test_an_export_is_read_by_duckdb_and_replaces_a_file_only_on_request(ottla):
    assert ottla("export", "orders", "o.parquet") == (0, "", "wrote 3 rows to o.parquet\n")
    assert "add --overwrite" in ottla("export", "orders", "o.parquet").err
    done = json.loads(ottla("export", "orders", "o.parquet", "--from", "1", "--overwrite", "--json").out)
    assert (done["rows"], done["partitions"]) == (2, [{"partition": 0, "start": 1, "end": 3}])
    offline = {"autoinstall_known_extensions": False, "autoload_known_extensions": False}
    with duckdb.connect(config=offline) as database:
        assert database.sql("select id, _key from 'o.parquet'").fetchall() == [(1, "bob"), (2, "ann")]
    assert ottla("export", "orders", "nope/o.parquet").code == 2


@pytest.mark.parametrize("words", [("sql", "select count(*) from orders"), ("export", "orders", "o.parquet")])
def test_a_missing_library_is_named(ottla, monkeypatch, words):
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    result = ottla(*words)
    assert (result.code, "[tables]" in result.err) == (1, True)


@pytest.mark.parametrize("words", [("export", "orders"), ("sql", "from orders", "--output")])
def test_a_signal_during_an_export_leaves_no_file(ottla, monkeypatch, tmp_path, words):
    monkeypatch.setattr(parquet.ParquetWriter, "write_batch", lambda *_: signal.raise_signal(signal.SIGTERM))
    handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)}
    try:
        assert ottla(*words, "o.parquet") == (143, "", "")
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)
    assert not list(tmp_path.iterdir())


def test_ctrl_c_stops_a_query_that_waits_for_the_broker(ottla, ottla_broker):
    fault = ottla_broker.faults.delay("Fetch", 100)
    patient = ("-X", "request.timeout.ms=100000")
    with subprocess.Popen([*OTTLA, "sql", "from orders", *patient], stderr=subprocess.PIPE) as command:
        wait_until(lambda: fault.hits or command.poll() is not None)
        command.send_signal(signal.SIGINT)
        assert (command.wait(30), command.stderr.read()) == (130, b"")


@pytest.mark.parametrize("words", [("sql", "from lossy"), ("export", "lossy", "o.csv")])
def test_a_gap_in_the_log_is_named_with_its_offset_and_remedy(tmp_path, capsys, monkeypatch, words):
    monkeypatch.chdir(tmp_path)
    ottla, now_ms = Ottla(capsys, monkeypatch), int(time.time() * 1000)
    with started(tmp_path / "data", "log.roll.ms=1") as broker, sync.Producer(broker.address) as producer:
        for number in range(3):
            producer.send_and_wait("lossy", "{}", partition=0, timestamp_ms=now_ms + number * 1000)
    (tmp_path / "data" / "lossy-0" / f"{1:020}.log").unlink()
    with started(tmp_path / "data") as broker:
        result = ottla(*words, "-b", broker.address)
        by_time = ottla(*words, "-b", broker.address, "--from", f"@{now_ms + 1}", "-X", "default.api.timeout.ms=1")
    assert (result.code, result.out, by_time.code) == (1, "", 1)
    assert re.search("lossy-0: the records at offset 1 are missing .*`ottla storage repair`", result.err)
    assert re.search("lossy-0: the records at that time are missing .*`ottla storage repair`", by_time.err)
