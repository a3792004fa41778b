"""Receipts and exports that a release has written mean the same to the current code."""

import pyarrow as pa
import pytest
from pyarrow import parquet

from ottla.client import sync
from tests.cli.harness import Ottla
from tests.released.client_formats import ARCHIVE, EXPORTED, POLICY, QUEUE_POLICY, STILL_BAD, run_replay
from tests.released.history import RELEASES, releases_since
from tests.released.snapshot import KEEP_RECORDS, unpack
from tests.support.process import started

pytestmark = pytest.mark.slow


@pytest.fixture(params=[one for one in RELEASES if (one / ARCHIVE).exists()], ids=lambda path: path.name)
def stored(request, tmp_path):
    unpack(request.param / ARCHIVE, tmp_path)
    return tmp_path


def test_a_replay_handles_only_the_letters_without_a_receipt(stored):
    handled = []
    with (
        started(stored / "letters", KEEP_RECORDS) as broker,
        sync.Consumer(broker.address, group="billing") as consumer,
    ):
        consumer.replay(handled.append, POLICY)
    assert {(one.topic, one.key, one.value) for one in handled} == {("orders", *one) for one in STILL_BAD}


@pytest.fixture(params=releases_since("0.12.0"), ids=lambda path: path.name)
def after_crashes(request, tmp_path):
    unpack(request.param / ARCHIVE, tmp_path)
    with started(tmp_path / "crashes", KEEP_RECORDS) as broker:
        yield broker.address


def test_a_replay_handles_only_the_provisional_letter_of_a_job_that_crashed(after_crashes):
    handled = []
    with sync.Consumer(after_crashes, group="workers") as consumer:
        consumer.replay(handled.append, QUEUE_POLICY)
    assert [one.value for one in handled] == [b"crashed"]


def test_a_replay_runs_the_letter_last_in_which_a_releases_replays_died(after_crashes):
    handled = []
    run_replay(after_crashes, handled.append)
    assert [one.key for one in handled] == [b"harmless", b"suspect"]


@pytest.fixture
def load(stored, ottla_broker, capsys, monkeypatch):
    def load(table, *words):
        parquet.write_table(table, path := stored / "loaded.parquet")
        ottla_broker.create_topic("copy", 1, configs={"retention.ms": -1})
        options = ("-i", "parquet", "-qb", ottla_broker.address, *words)
        result = Ottla(capsys, monkeypatch)("produce", "copy", str(path), *options)
        return result, [(one.key, one.value) for one in ottla_broker.records("copy")]

    return load


def test_the_hashes_of_an_export_confirm_its_rows(stored, load):
    table = parquet.read_table(stored / "people.parquet")
    assert {"_raw_check", "_raw_key_check"} <= set(table.column_names)
    assert load(table) == ((0, "", ""), EXPORTED)


def test_the_hashes_of_an_export_show_an_edit(stored, load):
    table = parquet.read_table(stored / "people.parquet")
    for name in ("_key", "name"):
        table = table.set_column(table.schema.get_field_index(name), name, pa.array(["x", "bob", "eve"]))
    assert load(table, "--no-strict")[1] == [(b"x", b'{"name":"x","n":null}'), *EXPORTED[1:]]
