"""Which records a table has, and how libraries get them."""

import asyncio
import io
import json
import logging
import math
import pickle
import subprocess
import sys
from datetime import UTC, datetime

import duckdb
import pandas
import polars
import pyarrow as pa
import pytest
from pyarrow import parquet

from ottla.client import ClusterSettings, ProducerSettings, TopicPartition, sync
from ottla.client.consumer import open_transactions
from ottla.errors import OffsetOutOfRange, RequestTimedOut, UnknownTopicOrPartition
from ottla.tables import RecordMismatch, TableError, read_topic
from ottla.toolkit.search import fetching
from ottla.toolkit.tables import ranges
from tests.support.empty_fetches import withhold_records

RECORD_COLUMNS = ["_partition", "_offset", "_timestamp", "_key", "_headers", "_tombstone"]
NOON = datetime(2026, 5, 4, 12, tzinfo=UTC)
NOON_MS = int(NOON.timestamp()) * 1000


def numbered(count):
    return [f'{{"n": {number}}}' for number in range(count)]


@pytest.fixture
def small_steps(ottla_broker, monkeypatch):
    """Fetch and decode each of five records separately."""
    monkeypatch.setattr(ranges, "CHUNK_RECORDS", 1)
    monkeypatch.setattr(ranges, "PARTITION_BYTES", 1)

    def fill():
        for value in numbered(5):
            ottla_broker.produce("t", value)

    return fill


def test_a_row_has_the_fields_and_the_record(ottla_broker, read):
    headers = [("h", b"\xff"), ("h", None)]
    ottla_broker.produce("t", '{"n": 1}', key="ann", partition=1, headers=headers, timestamp_ms=NOON_MS)
    ottla_broker.produce("t", None, key="ann", partition=1, timestamp_ms=NOON_MS)
    record = {"_partition": 1, "_timestamp": NOON, "_key": "ann"}
    shown = [{"key": "h", "value": b"\xff"}, {"key": "h", "value": None}]
    assert read().to_arrow().to_pylist() == [
        {"n": 1, **record, "_offset": 0, "_headers": shown, "_tombstone": False},
        {"n": None, **record, "_offset": 1, "_headers": [], "_tombstone": True},
    ]


def test_an_empty_topic_is_an_empty_table(read):
    table = read().to_arrow()
    assert (table.num_rows, table.column_names) == (0, ["value", *RECORD_COLUMNS])


@pytest.mark.parametrize("start", [2, 3])
def test_a_range_without_values_has_the_columns_of_the_topic(fill, read, start):
    fill(*numbered(2), ("ann", None))
    table = read(start={0: start}).to_arrow()
    assert (table.schema, table["n"].to_pylist()) == (read().schema, [None] * (3 - start))


def test_each_library_reads_the_same_range_again(fill, read):
    fill(*numbered(3))
    table = read()
    fill('{"n": 3}')
    assert pandas.DataFrame.from_arrow(table)["n"].tolist() == [0, 1, 2]
    assert polars.DataFrame(table)["n"].to_list() == [0, 1, 2]
    offline = {"autoinstall_known_extensions": False, "autoload_known_extensions": False}
    with duckdb.connect(config=offline) as database:
        database.register("t", table)
        assert database.sql("select sum(a.n * b.n) from t a join t b using (_offset)").fetchall() == [(5,)]


def test_pandas_gets_exact_integers_beside_a_tombstone(fill, read):
    fill(f'{{"id": {2**53 + 1}}}', None)
    assert read().to_pandas()["id"].tolist() == [2**53 + 1, pandas.NA]


def test_a_frame_without_the_headers_can_be_deduplicated_and_saved(fill, read, tmp_path):
    fill(*numbered(2), '{"n": 0, "never": null}')
    table, file = read(), tmp_path / "frame.parquet"
    read(columns=["n", "never", "_key"]).to_pandas().drop_duplicates().to_parquet(file)
    assert pandas.read_parquet(file)["n"].tolist() == [0, 1]
    table.to_parquet(file)
    assert pandas.read_parquet(file)["n"].tolist() == [0, 1, 0]


def test_a_frame_with_a_mixed_field_can_be_saved_once_that_has_a_type(fill, read, tmp_path):
    fill('{"ref": 7}', '{"ref": "a7"}')
    read(types={"ref": "string"}).to_pandas().drop(columns="_headers").to_parquet(tmp_path / "frame.parquet")
    assert pandas.read_parquet(tmp_path / "frame.parquet")["ref"].tolist() == ["7", "a7"]


def test_inferred_types_also_hold_for_a_range_without_records(fill, read):
    fill('{"n": "1"}', '{"n": ""}')
    assert read(infer_types=True).to_pandas()["n"].tolist() == [1, pandas.NA]
    assert read(infer_types=True, start={0: 2}).schema == read(infer_types=True).schema


def test_it_works_inside_a_running_event_loop(fill, column):
    async def cell():
        return column("n")

    fill(*numbered(2))
    assert asyncio.run(cell()) == [0, 1]


def test_it_joins_no_group(ottla_broker, fill, column):
    fill(*numbered(2))
    column("n")
    assert not ottla_broker.requests("FindCoordinator")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bounds", "expected"),
    [
        ({"start": 1, "end": 3}, [1, 2]),
        ({"start": -2}, [3, 4]),
        ({"start": -9, "end": 99}, [0, 1, 2, 3, 4]),
        ({"start": {0: 4}, "end": {1: 0}}, [4]),
        ({"start": 3, "end": 1}, []),
        ({"partitions": [1]}, []),
        ({"start": NOON.replace(second=1), "end": "2026-05-04T14:00:03+02:00"}, [1, 2]),
        ({"start": "2026-05-05"}, []),
        ({"end": "2026-05-05"}, [0, 1, 2, 3, 4]),
    ],
)
def test_bounds_are_offsets_counts_or_times(ottla_broker, column, bounds, expected):
    for number in range(5):
        ottla_broker.produce("t", "x", timestamp_ms=NOON_MS + 1000 * number)
    assert column("_offset", **bounds) == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "error", "message"),
    [
        ({"start": datetime(2026, 5, 4)}, ValueError, "needs a time zone"),
        ({"start": "5"}, ValueError, "an offset or a time"),
        ({"start": 1.5}, (TypeError, ValueError), "start"),
        ({"start": {0: 1}}, OffsetOutOfRange, "t-0 has offsets 0 to 0"),
        ({"partitions": [2]}, UnknownTopicOrPartition, "no partition 2"),
        ({"end": {2: 0}}, UnknownTopicOrPartition, "no partition 2"),
        ({"format": "avro"}, ValueError, "expected one of auto, json, connect, registry"),
        ({"on_error": "skip"}, ValueError, "raise, column"),
        ({"sample": 0}, ValueError, "at least 1"),
        ({"columns": "n"}, ValueError, "a list of one or more names"),
        ({"columns": ["n"]}, TableError, "no field 'n'; it has value, _partition"),
        ({"types": {"value": int}}, TypeError, "a type's name"),
        ({"types": {"value": "decimal(39,0)"}}, ValueError, "up to 38 digits"),
        ({"schema": {"n": int}}, TypeError, "pyarrow.Schema"),
    ],
)
def test_an_invalid_argument_is_refused(read, options, error, message):
    with pytest.raises(error, match=message):
        read(**options)


def test_a_missing_topic_is_not_created(ottla_broker):
    with pytest.raises(UnknownTopicOrPartition):
        read_topic(ottla_broker.address, "nope")
    assert ottla_broker.topics() == []


def trim(broker, offset):
    with sync.Admin(broker.address) as admin:
        admin.delete_records({TopicPartition("t", 0): offset})


def test_a_start_that_is_already_deleted_gives_a_warning(ottla_broker, fill, column, caplog):
    fill(*numbered(3))
    trim(ottla_broker, 2)
    with caplog.at_level(logging.WARNING):
        assert column("n") == column("n", start=0) == [2]
        assert not caplog.messages
        assert column("n", start=1, partitions=[0]) == [2]
    assert caplog.messages == ["t-0 has offsets 2 to 3, so reading begins at 2"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("start", "end", "problem"),
    [
        ("-1h", "-2h", "ends before it starts"),
        (2, 1, "ends before it starts"),
        ({0: 2}, {0: 1}, "ends before it starts"),
        (datetime(2162, 5, 4, tzinfo=UTC), None, "is in the future"),
    ],
)
def test_bounds_that_select_nothing_give_one_warning(fill, column, caplog, start, end, problem):
    fill(*numbered(3))
    assert column("_offset", start=start, end=end, partitions=[0]) == []
    assert [problem in message and "--" not in message for message in caplog.messages] == [True]


def test_retention_during_the_read_raises(ottla_broker, read, small_steps):
    small_steps()
    batches = read().batches()
    next(batches)
    trim(ottla_broker, 3)
    with pytest.raises(OffsetOutOfRange, match="t-0"):
        list(batches)


def test_a_topic_that_was_created_again_raises(ottla_broker, fill, read):
    fill("old")
    table = read()
    with sync.Admin(ottla_broker.address) as admin:
        admin.delete_topic("t")
        admin.create_topic("t", partitions=2)
    fill("new")
    with pytest.raises(UnknownTopicOrPartition, match="created again"):
        table.to_arrow()


def test_a_topic_that_is_created_again_during_the_read_raises(ottla_broker, read, small_steps):
    small_steps()
    batches = read().batches()
    for _ in range(5):
        next(batches)
    with sync.Admin(ottla_broker.address) as admin:
        admin.delete_topic("t")
        admin.create_topic("t", partitions=2)
    with pytest.raises(UnknownTopicOrPartition, match="created again"):
        list(batches)


def test_an_empty_response_below_the_end_is_retried(fill, read, monkeypatch):
    fill(*numbered(3))
    table = read()
    withhold_records(monkeypatch, fetching, 2)
    assert table.to_arrow().num_rows == 3


def test_a_broker_that_never_returns_the_records_ends_the_read(fill, read, monkeypatch):
    fill(*numbered(3))
    table = read(cluster=ClusterSettings())
    monkeypatch.setattr(fetching, "MIN_EMPTY_FETCHES", 2)
    monkeypatch.setattr("ottla.client.network.time_limits.TimeLimits.deadline", lambda _: 0.0)
    withhold_records(monkeypatch, fetching, math.inf)
    with pytest.raises(RequestTimedOut, match="from offset 0 to 2"):
        table.to_arrow()


def test_a_stream_fetches_only_what_is_read(ottla_broker, read, small_steps):
    small_steps()
    table = read()
    ottla_broker.clear_requests()
    with pa.RecordBatchReader.from_stream(table) as stream:
        assert not ottla_broker.requests()
        stream.read_next_batch()
    assert len(ottla_broker.requests("Fetch")) == 1


def test_latest_keeps_what_compaction_would(fill, read, monkeypatch):
    monkeypatch.setattr(ranges, "CHUNK_RECORDS", 2)
    fill(("a", "1"), ("b", "2"), "no key", ("c", "3"), ("a", "4"), ("b", None), "no key", ("c", None), ("c", "5"))
    rows = read(latest=True).to_arrow().to_pydict()
    assert rows["_key"] == [None, "a", None, "c"]
    assert (rows["value"], rows["_offset"]) == (["no key", "4", "no key", "5"], [2, 4, 6, 8])


def test_the_sample_grows_past_tombstones(fill, column):
    fill(*[None] * 30, '{"n": 1}', *[None] * 30)
    assert column("n", sample=1)[30] == 1


@pytest.mark.parametrize(
    ("values", "kind"),
    [
        ([b"[INFO] tea", b"", b"1", "é".encode()], pa.string()),
        ([b"tea", b"\xff"], pa.binary()),
        ([bytes(8)], pa.binary()),
    ],
)
def test_other_keys_and_values_are_text_or_bytes(fill, read, values, kind):
    fill(*zip(values, values, strict=True))
    table = read().to_arrow()
    assert table["value"].type == table["_key"].type == kind
    assert table["value"].cast(pa.binary()).to_pylist() == table["_key"].cast(pa.binary()).to_pylist() == values


def test_a_key_that_does_not_fit_is_kept_with_its_value(fill, read):
    fill(("a", "x"), (b"\xff", "y"))
    with pytest.raises(RecordMismatch, match="t-0 at offset 1: the key does not fit: it is not UTF-8") as raised:
        read(key_format="text").to_arrow()
    assert pickle.loads(pickle.dumps(raised.value)).offset == 1
    row = read(key_format="text", on_error="column").to_arrow().to_pylist()[1]
    assert (row["_key"], row["_raw_key"], row["value"], row["_raw"]) == (None, b"\xff", "y", b"y")


def test_progress_is_shown_on_a_terminal_and_removed(read, small_steps, monkeypatch):
    small_steps()
    shown, quiet = read(), read(progress=False)
    monkeypatch.setattr(ranges, "PROGRESS_OFFSETS", 5)
    monkeypatch.setattr(sys, "stderr", output := io.StringIO())
    shown.to_arrow()
    output.isatty = lambda: True
    quiet.to_arrow()
    assert output.getvalue() == ""
    shown.to_arrow()
    lines = [line.strip() for line in output.getvalue().split("\r")]
    assert (lines[1], lines[-2:]) == ("t: 20% of 5 offsets", ["", ""])


def test_a_parquet_file_has_the_rows_and_the_offsets(fill, read, tmp_path):
    fill(*numbered(3))
    table = read(start={0: 1})
    assert table.to_parquet(tmp_path / "t.parquet") == 2
    assert parquet.read_table(tmp_path / "t.parquet").to_pylist() == table.to_arrow().to_pylist()
    about = json.loads(parquet.read_metadata(tmp_path / "t.parquet").metadata[b"ottla"])
    assert (about["topic"], about["start"], about["end"]) == ("t", {"0": 1, "1": 0}, {"0": 3, "1": 0})


@pytest.mark.skipif(sys.platform == "win32", reason="POSIX permissions")
def test_a_replaced_file_keeps_its_permissions(read, tmp_path):
    (path := tmp_path / "t.parquet").touch(0o600)
    read().to_parquet(path)
    assert path.stat().st_mode & 0o777 == 0o600


def test_a_failed_export_leaves_the_earlier_file(ottla_broker, read, small_steps, tmp_path):
    small_steps()
    ottla_broker.produce("t", "not JSON")
    (tmp_path / "t.parquet").write_text("earlier")
    with pytest.raises(RecordMismatch):
        read().to_parquet(tmp_path / "t.parquet")
    assert [(file.name, file.read_text()) for file in tmp_path.iterdir()] == [("t.parquet", "earlier")]


def test_a_dict_of_properties_is_not_a_list_of_hosts():
    # The key with "@" would be refused later, so no host name is looked up if this check is missing.
    with pytest.raises(TypeError, match="a dict of properties"):
        read_topic({"bootstrap.servers": "127.0.0.1:1", "@": ""}, "t")


def test_an_iterator_of_addresses_serves_every_connection(ottla_broker):
    ottla_broker.produce("t", '{"n": 1}')
    assert read_topic(iter([ottla_broker.address]), "t").to_arrow()["n"].to_pylist() == [1]


def test_the_libraries_are_imported_on_first_use_and_named_if_missing():
    program = """if True:
        import sys, ottla.tables, ottla.cli.commands.sql, ottla.cli.commands.export, ottla.cli.commands.produce.command
        assert not {"pyarrow", "duckdb", "fastavro"} & sys.modules.keys()
        sys.modules["pyarrow"] = None
        from ottla.tables import read_topic
    """
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert "tables need pyarrow; install with " in done.stderr and "[tables]" in done.stderr


@pytest.fixture
def blocking(ottla_broker, fill):
    """A producer whose open transaction is at offset 1, between two other records."""
    fill('{"n": 0}')
    with sync.Producer(ottla_broker.address, settings=ProducerSettings(transactional_id="slow")) as producer:
        producer.begin_transaction()
        producer.send_and_wait("t", '{"n": 1}', partition=0)
        fill('{"n": 2}')
        yield producer
        producer.commit_transaction()


def test_an_open_transaction_fails_a_read_only_if_it_ends_the_range_early(blocking, read, column):
    assert column("n", end=1) == column("n", end={0: 1}) == column("n", start={0: 0}) == [0]
    assert column("_offset", end="-1h") == column("_offset", partitions=[1]) == []
    with pytest.raises(TableError, match="t-0 has an open transaction at offset 1"):
        read(cluster=ClusterSettings(api_timeout_ms=0))


def test_a_read_waits_for_the_transactions_that_were_open_at_its_start(blocking, column, monkeypatch):
    transactions_below, polls = open_transactions.transactions_below, []

    def begin_another():
        blocking.commit_transaction()
        blocking.begin_transaction()
        blocking.send_and_wait("t", '{"n": 3}', partition=0)

    async def poll(*arguments):
        polls.append(await transactions_below(*arguments))
        if len(polls) == 1:
            await asyncio.to_thread(begin_another)
        return polls[-1]

    monkeypatch.setattr(open_transactions, "transactions_below", poll)
    assert column("n") == [0, 1, 2]
