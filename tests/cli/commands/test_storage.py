"""`ottla storage` and `ottla dump-log` on directories that Kafka wrote."""

import json
import struct
import tarfile
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from ottla.cli.registry import cli

GOLDEN = Path(__file__).parents[2] / "golden" / "directories"


def unpack(case: str, directory: Path) -> Path:
    with tarfile.open(GOLDEN / f"{case}.tar.gz") as archive:
        archive.extractall(directory, filter="fully_trusted")
    return directory / "kafka-logs"


def dump(*arguments: str) -> Result:
    return CliRunner().invoke(cli, ["dump-log", *arguments])


def rows(printed: str) -> list[dict[str, object]]:
    return [json.loads(line) for line in printed.splitlines()]


@pytest.mark.slow
def test_verify_finds_corruption_and_repair_removes_it(tmp_path: Path) -> None:
    directory = unpack("torn", tmp_path)
    before = {path: path.read_bytes() for path in directory.rglob("*.log")}
    runner = CliRunner()

    assert runner.invoke(cli, ["storage", "verify", str(directory)]).exit_code == 1
    dry = runner.invoke(cli, ["storage", "repair", "--dry-run", str(directory)])
    assert "4761 bytes would be removed" in dry.stdout
    assert {path: path.read_bytes() for path in directory.rglob("*.log")} == before
    assert "4761 bytes were removed" in runner.invoke(cli, ["storage", "repair", str(directory)]).stdout
    whole = runner.invoke(cli, ["storage", "verify", "--json", str(directory)])
    assert (whole.exit_code, json.loads(whole.stdout)) == (0, [])


def test_corrupt_metadata_is_cut_only_with_cut_metadata(tmp_path: Path) -> None:
    """All topics are known by it alone."""
    directory = unpack("plain", tmp_path)
    log = next((directory / "__cluster_metadata-0").glob("*.log"))
    damaged = bytearray(log.read_bytes())
    damaged[len(damaged) // 2] ^= 1
    log.write_bytes(damaged)
    runner = CliRunner()

    for words in (["repair"], ["repair", "--dry-run"], ["repair", "--json"]):
        left = runner.invoke(cli, ["storage", *words, str(directory)])
        assert left.exit_code == 1
        assert "restore it from a backup, or see --cut-metadata" in left.stderr
        assert log.read_bytes() == damaged
    assert runner.invoke(cli, ["storage", "repair", "--cut-metadata", "--dry-run", str(directory)]).exit_code == 0
    assert log.read_bytes() == damaged
    assert runner.invoke(cli, ["storage", "repair", "--cut-metadata", str(directory)]).exit_code == 0
    assert len(log.read_bytes()) < len(damaged)


def test_the_directory_of_a_cleanly_stopped_kafka_has_no_finding(tmp_path: Path) -> None:
    result = CliRunner().invoke(cli, ["storage", "verify", str(unpack("plain", tmp_path))])
    assert (result.exit_code, result.stdout, "preallocated index" in result.stderr) == (0, "", True)


def test_info_lists_partitions(tmp_path: Path) -> None:
    directory = unpack("plain", tmp_path)
    result = CliRunner().invoke(cli, ["storage", "info", "--json", str(directory)])
    facts = json.loads(result.stdout)
    assert facts["was_left_cleanly"]
    assert {"partition", "topic_id", "segments", "bytes", "first_offset", "recovery_point"} == set(
        facts["partitions"][0]
    )


def test_info_prints_words_for_flags_and_sorts_partitions_numerically(tmp_path: Path) -> None:
    directory = unpack("plain", tmp_path)
    for number in (2, 10, 1):
        (directory / f"many-{number}").mkdir()
    lines = CliRunner().invoke(cli, ["storage", "info", str(directory)]).stdout.splitlines()
    assert "was_left_cleanly: yes" in lines
    many = [line.split()[0] for line in lines if line.split()[:1] and line.split()[0].startswith("many-")]
    assert many == ["many-1", "many-2", "many-10"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("log", "type_name"), [("__cluster_metadata-0", "TopicRecord"), ("__consumer_offsets-*", "OffsetCommit")]
)
def test_records_of_the_brokers_own_topics_are_decoded(tmp_path: Path, log: str, type_name: str) -> None:
    directory = unpack("groups", tmp_path)
    paths = [str(path) for path in sorted(directory.glob(f"{log}/*.log"))]
    result = dump("--records", "--json", *paths)
    assert result.exit_code == 0
    assert type_name in {row.get("type") for row in rows(result.stdout)}
    assert not [row for row in rows(result.stdout) if "problem" in row]


@pytest.mark.parametrize(
    ("suffix", "data", "expected"),
    [
        ("index", struct.pack(">ii", 1, 256) + bytes(80), [{"offset": 8, "position": 256}]),
        ("index", struct.pack(">ii", 1, 256), [{"offset": 8, "position": 256}]),
        ("timeindex", struct.pack(">qi", 5, 0) + bytes(24), [{"timestamp_ms": 5, "offset": 7}]),
        ("timeindex", bytes(120), []),
        ("timeindex", bytes(12), [{"timestamp_ms": 0, "offset": 7}]),
    ],
    ids=["preallocated", "trimmed", "times", "empty", "timestamp 0"],
)
def test_the_padding_of_an_index_is_left_out(tmp_path, suffix, data, expected):
    path = tmp_path / f"{7:020}.{suffix}"
    path.write_bytes(data)
    result = dump("--json", str(path))
    assert (result.exit_code, rows(result.stdout)) == (0, [{"file": str(path), **row} for row in expected])


@pytest.mark.parametrize(
    ("suffix", "data", "entries"),
    [
        ("timeindex", struct.pack(">qiqi", 5, 0, 4, 1) + bytes(24), 2),
        ("timeindex", bytes(121), 0),
        ("index", struct.pack(">iiii", 1, 256, 2, 0) + bytes(80), 2),
        ("txnindex", bytes(20), 0),
        ("index", struct.pack(">6i", 1, 256, 0, 0, 3, 768), 3),
        ("timeindex", struct.pack(">qiqiqi", 5, 0, 0, 0, 7, 2), 3),
    ],
    ids=["order", "size", "torn entry", "torn transaction", "offset in the middle", "time in the middle"],
)
def test_zeros_hide_no_corruption_of_an_index(tmp_path, suffix, data, entries):
    path = tmp_path / f"{7:020}.{suffix}"
    path.write_bytes(data)
    result = dump("--json", str(path))
    assert (result.exit_code, ["problem" in row for row in rows(result.stdout)]) == (1, [False] * entries + [True])


def test_a_corrupt_file_gives_exit_code_1(tmp_path: Path) -> None:
    directory = unpack("torn", tmp_path)
    result = dump(str(directory / "tx-1"))
    assert result.exit_code == 1
    assert "problem=" in result.stdout
