"""Everything that reads a data directory sees the records that a power cut left only in the journal."""

import os
import shutil
import subprocess

import pytest

from tests.support.power_cut import JOURNALED, SEGMENT, cut_power, read_values
from tests.support.process import OTTLA, serving, started

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def crashed(tmp_path_factory):
    directory = tmp_path_factory.mktemp("crashed")
    return directory, cut_power(directory)


def files_in(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def storage(*arguments):
    return subprocess.run([*OTTLA, "storage", *arguments], capture_output=True, text=True, timeout=60, check=False)


def test_startup_restores_journaled_records_without_changing_a_hard_linked_backup(crashed, tmp_path):
    directory, values = crashed
    before = files_in(directory)
    copy = shutil.copytree(directory, tmp_path / "copy", copy_function=os.link)
    with started(copy) as broker:
        assert read_values(broker.address) == values
    assert files_in(directory) == before


def test_a_read_only_broker_serves_journaled_records(crashed):
    directory, values = crashed
    before = files_in(directory)
    with serving([*OTTLA, "serve", "--read-only", directory, "--listen", "127.0.0.1:0"]) as broker:
        assert read_values(broker.address) == values
    assert files_in(directory) == before


def test_verify_finds_no_torn_segment(crashed):
    directory, _ = crashed
    before = files_in(directory)
    result = storage("verify", directory)
    assert "partitions read" in result.stderr and SEGMENT not in result.stdout
    assert files_in(directory) == before


def test_repair_writes_journaled_records_to_the_segment(crashed, tmp_path):
    directory, values = crashed
    copy = shutil.copytree(directory, tmp_path / "copy")
    assert "; 0 bytes were removed" in storage("repair", copy).stdout
    assert values[-1] in (copy / SEGMENT).read_bytes() and not (copy / "ottla-journal").exists()


def test_repair_applies_a_journal_that_startup_has_set_aside(crashed, tmp_path):
    directory, values = crashed
    copy = shutil.copytree(directory, tmp_path / "copy")
    (copy / "ottla-journal").rename(copy / "ottla-journal.0.unapplied")
    with started(copy) as broker:
        read = read_values(broker.address)
    assert read[:-JOURNALED] == values[:-JOURNALED]
    assert b"Invalid message" in read[-JOURNALED]  # the consumer stops at the records that are missing
    result = storage("verify", copy)
    assert result.returncode == 1 and "a repair restores them" in result.stdout
    assert storage("repair", copy).returncode == 0 and not list(copy.glob("ottla-journal*"))
    with started(copy) as broker:
        assert read_values(broker.address) == values


@pytest.mark.skipif(os.name == "nt" or os.geteuid() != 0, reason="only root can change owners")
def test_a_repair_by_root_leaves_an_unapplied_journal_to_the_owner_of_the_directory(crashed, tmp_path):
    copy = shutil.copytree(crashed[0], tmp_path / "copy")
    shutil.rmtree((copy / SEGMENT).parent)
    for path in (copy, *copy.rglob("*")):
        os.chown(path, 10001, 10001)
    assert storage("repair", copy).returncode == 1 and list(copy.glob("*.unapplied"))
    assert {path.stat().st_uid for path in copy.rglob("*")} == {10001}
