"""`ottla storage verify` and `repair` on what a killed broker leaves."""

import os
import shutil

import pytest
from click.testing import CliRunner
from confluent_kafka import Producer

from ottla.cli.registry import cli
from ottla.client import sync
from ottla.client.admin import NewTopic
from ottla.common.records.batch import split_batches
from ottla.server.storage.backup.manifest import read_manifest, write_manifest
from ottla.server.storage.fs.files import LocalFileSystem
from tests.support.batches import batch
from tests.support.polling import wait_until
from tests.support.process import command, refused, started

SEGMENT = f"t-0/{0:020}"


@pytest.fixture(scope="module")
def killed(tmp_path_factory):
    directory = tmp_path_factory.mktemp("killed")
    with started(directory) as broker:
        producer = Producer({"bootstrap.servers": broker.address, "transactional.id": "one", "log_level": 0})
        producer.init_transactions(60)
        for end in (producer.abort_transaction, producer.commit_transaction):
            producer.begin_transaction()
            producer.produce("t", b"value")
            assert producer.flush(60) == 0
            end(60)
    return directory


@pytest.fixture
def data(killed, tmp_path):
    return shutil.copytree(killed, tmp_path / "data")


def run(tool, data):
    result = CliRunner().invoke(cli, ["storage", tool, str(data)], catch_exceptions=False)
    return result.exit_code, result.output


def flip(path, position):
    content = bytearray(path.read_bytes())
    content[position] ^= 1
    path.write_bytes(content)


@pytest.mark.parametrize("tool", ["verify", "repair"])
def test_a_kill_alone_leaves_nothing_to_report(data, tool):
    status, output = run(tool, data)
    assert (status, " 0 findings" in f" {output}") == (0, True), output


def append(path, content):
    with path.open("ab") as file:
        file.write(content)


def next_batch(path):
    return batch(b"x" * 600, base_offset=list(split_batches(path.read_bytes()))[-1].next_offset)


@pytest.mark.parametrize("log", ["t-0", "__cluster_metadata-0"])
@pytest.mark.parametrize(
    "tail", [lambda _: bytes(300), lambda one: one[:100], lambda one: one[:100].ljust(len(one), b"\0")]
)
def test_a_write_that_was_under_way_is_only_a_remark(data, log, tail):
    segment = data / log / f"{0:020}.log"
    append(segment, tail(next_batch(segment)))
    status, output = run("verify", data)
    assert (status, "remark:" in output, "lost" in output) == (0, True, False), output


@pytest.mark.slow
def test_a_torn_metadata_log_loses_nothing_if_a_snapshot_has_its_end(tmp_path):
    """A power cut can leave that after a failed flush. The start then removes the whole log, and uses the snapshot."""
    log = tmp_path / "__cluster_metadata-0"
    segment = log / f"{0:020}.log"

    def last_batch():
        return list(split_batches(segment.read_bytes()))[-1]

    with started(tmp_path, "metadata.log.max.record.bytes.between.snapshots=1") as broker:
        with sync.Admin(broker.address) as admin:
            admin.create_topics([NewTopic("t")])
        wait_until(lambda: list(log.glob(f"{last_batch().next_offset:020}-*.checkpoint")), "a snapshot of the end")
    size_bytes = last_batch().size_in_bytes
    segment.write_bytes(segment.read_bytes()[:-size_bytes] + bytes(size_bytes))
    status, output = run("verify", tmp_path)
    assert (status, "remark:" in output, "lost" in output) == (0, True, False), output
    with started(tmp_path) as broker, sync.Admin(broker.address) as admin:
        assert [topic.name for topic in admin.list_topics()] == ["t"]


def test_a_hole_before_an_intact_batch_is_a_finding(data):
    segment = data / f"{SEGMENT}.log"
    append(segment, bytes(300) + next_batch(segment))
    assert run("verify", data)[0] == 1


def test_half_a_batch_below_the_durable_offset_is_a_finding(data):
    segment = data / f"{SEGMENT}.log"
    append(segment, next_batch(segment)[:100])
    (data / "recovery-point-offset-checkpoint").write_text("0\n1\nt 0 5\n")
    assert run("verify", data)[0] == 1


def test_a_wrong_bit_in_the_last_batch_is_a_finding(data):
    flip(data / f"{SEGMENT}.log", -1)
    assert run("verify", data)[0] == 1


@pytest.mark.parametrize("is_online", [False, True])
def test_nothing_excuses_a_torn_tail_in_an_online_backup(data, tmp_path, is_online):
    append(data / f"{SEGMENT}.log", bytes(300))
    backup = str(tmp_path / "backup")
    assert CliRunner().invoke(cli, ["backup", "create", backup, "--data", str(data)]).exit_code == 0
    write_manifest(LocalFileSystem(), backup, read_manifest(LocalFileSystem(), backup)._replace(is_online=is_online))
    assert run("verify", backup)[0] == CliRunner().invoke(cli, ["backup", "verify", backup]).exit_code == is_online


def test_a_repair_does_not_vouch_for_an_end_from_the_backup(killed, data):
    (data / f"{SEGMENT}.log").unlink()
    result = CliRunner().invoke(cli, ["storage", "repair", str(data), "--from-backup", str(killed)])
    assert (result.exit_code, result.output.count("later records may be lost")) == (1, 1), result.output
    assert run("verify", data)[0] == 0


def test_an_unfinished_swap_is_no_finding(data):
    shutil.copy(data / f"{SEGMENT}.log", data / f"{SEGMENT}.log.swap")
    (data / f"{SEGMENT}.log").rename(data / f"{SEGMENT}.log.deleted")
    assert run("verify", data)[0] == 0


def test_a_partition_that_had_no_records_is_created_by_the_start(data):
    shutil.rmtree(min(data.glob("__transaction_state-*"), key=lambda path: len(list(path.iterdir()))))
    status, output = run("verify", data)
    assert (status, "the next start creates it" in output) == (0, True), output
    assert run("repair", data)[0] == 0


@pytest.mark.slow
def test_a_partition_is_looked_for_in_all_directories(tmp_path):
    first, second = tmp_path / "a", tmp_path / "b"
    with started(f"{first},{second}") as broker, sync.Producer(broker.address) as producer:
        producer.send("t", b"value")
        assert broker.stop() == 0
    (partition,) = tmp_path.glob("*/t-0")
    moved = partition.rename((second if partition.parent == first else first) / "t-0")
    assert [run(tool, f"{first},{second}")[0] for tool in ("verify", "repair")] == [0, 0]
    assert "list them all, as DIR,DIR" in run("verify", partition.parent)[1]
    shutil.rmtree(moved)
    assert run("verify", f"{first},{second}")[0] == 1


def test_a_partition_is_not_formatted_as_a_log_directory(data):
    assert "specify its parent" in refused(command(data / "t-0"))[1]


@pytest.mark.slow
def test_a_wrong_producer_in_the_transaction_index_is_found(data):
    with started(data) as broker:
        broker.stop()
    flip(data / f"{SEGMENT}.txnindex", 9)
    assert "lacks the transaction aborted at offset 1" in run("verify", data)[1]
    assert run("repair", data)[0] == run("verify", data)[0] == 0


@pytest.mark.skipif(os.name == "nt" or os.geteuid() != 0, reason="only root can change owners")
def test_a_repair_by_root_leaves_the_files_to_their_owner(data):
    flip(data / f"{SEGMENT}.log", 70)
    for path in (data, *data.rglob("*")):
        os.chown(path, 10001, 10001)
    assert "lost offset 0" in run("repair", data)[1]
    assert {path.stat().st_uid for path in data.rglob("*")} == {10001}
