"""`ottla storage verify` and `repair` on what a killed broker leaves."""

import os
import shutil

import pytest
from click.testing import CliRunner
from confluent_kafka import Producer

from ottla.cli.registry import cli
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
