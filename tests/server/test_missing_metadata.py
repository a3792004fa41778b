"""A metadata log with missing or corrupt files: startup refuses it unchanged, and the tools offer a way forward."""

import asyncio
import json
import os
import shutil
import sys
import tarfile
from pathlib import Path
from random import Random

import pytest
from click.testing import CliRunner

from ottla.cli.registry import cli
from ottla.client import Admin, Producer
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.records.batch import split_batches
from ottla.server.server import Server, StartError
from ottla.server.storage.fs.files import LocalFileSystem
from ottla.server.storage.tools.repair import repair_partition
from ottla.testing.clock import ManualClock
from ottla.testing.cluster import running_broker
from ottla.testing.faults import Faults, FaultyFileSystem, PowerCut
from tests.codecrafters.files import TopicFiles, lay_down, topic_id
from tests.server.storage.harness import GOLDEN

METADATA = "__cluster_metadata-0"


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    """Each of the last four segments creates one of the topics a to d. The latest snapshot follows that of a."""
    path = tmp_path_factory.mktemp("original")

    async def create():
        settings = {"log.dirs": str(path), "metadata.log.segment.ms": "1000"}
        async with running_broker(settings, clock=ManualClock()) as running, Admin(running.address) as admin:
            for name in "abcd":
                running.advance(2)
                await admin.create_topic(name)
                if name == "a":
                    running.broker.metadata.snapshot()

    asyncio.run(create())
    return path


@pytest.fixture
def data(original, tmp_path):
    return shutil.copytree(original, tmp_path / "data")


def segment(data, topic):
    return sorted((data / METADATA).glob("*.log"))["abcd".index(topic) - 4]


def latest_snapshot(data):
    return max((data / METADATA).glob("*.checkpoint"))


def remove_with_indexes(path):
    for one in path.parent.glob(f"{path.stem}.*"):
        one.unlink()


def flip(path, position):
    content = bytearray(path.read_bytes())
    content[position] ^= 0x40
    path.chmod(0o600)
    path.write_bytes(content)


def contents(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def start(data, filesystem=None):
    """Start and stop a broker, and return its topics."""

    async def run():
        config = BrokerConfig.from_properties({"log.dirs": str(data), "listeners": "PLAINTEXT://127.0.0.1:0"})
        server = Server(config, filesystem=filesystem)
        await server.start()
        names = sorted(topic.name for topic in server.broker.metadata.view.topics())
        await server.stop()
        return names

    return asyncio.run(run())


def refusal(data):
    before = contents(data)
    with pytest.raises(StartError) as raised:
        start(data)
    assert contents(data) == before
    return str(raised.value)


def tool(data, *words):
    result = CliRunner().invoke(cli, ["storage", *words, "--json", str(data)], catch_exceptions=False)
    return result.exit_code, json.loads(result.stdout)


def lose_snapshot_and_its_log(data):
    latest_snapshot(data).unlink()
    segment(data, "a").unlink()


def lose_last_segment_and_quorum_state(data):
    segment(data, "d").unlink()
    (data / METADATA / "quorum-state").unlink()


DAMAGE = {
    "inner segment": (lambda data: remove_with_indexes(segment(data, "c")), "ab"),
    "segment at the snapshot": (lambda data: segment(data, "b").unlink(), "a"),
    "emptied inner segment": (lambda data: os.truncate(segment(data, "c"), 0), "ab"),
    "last segment": (lambda data: remove_with_indexes(segment(data, "d")), "abc"),
    "last segment and quorum-state": (lose_last_segment_and_quorum_state, "abc"),
    "shortened last segment": (lambda data: os.truncate(segment(data, "d"), 70), "abc"),
    "base offset": (lambda data: flip(segment(data, "d"), 6), "abc"),
    "snapshot and its log": (lose_snapshot_and_its_log, ""),
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("case", "is_clean"), [*((case, True) for case in DAMAGE), ("inner segment", False), ("last segment", False)]
)
def test_lost_records_fail_startup_until_the_log_is_cut(data, case, is_clean):
    damage, kept = DAMAGE[case]
    damage(data)
    if not is_clean:
        (data / ".kafka_cleanshutdown").unlink()
    before = contents(data / METADATA)

    assert "ottla storage repair" in refusal(data)
    assert tool(data, "verify")[0] == tool(data, "repair")[0] == 1
    _, planned = tool(data, "repair", "--cut-metadata", "--dry-run")
    assert contents(data / METADATA) == before

    code, findings = tool(data, "repair", "--cut-metadata")
    assert code == 0
    assert [one | {"saved_as": None} for one in findings] == planned
    assert "on are lost" in findings[0]["problem"]
    lost = [Path(one["path"]).name for one in findings if "topic is lost" in one["problem"]]
    assert lost == [f"{name}-0" for name in "abcd" if name not in kept]
    after = contents(data / METADATA)
    saved = {Path(one["path"]): after[Path(one["saved_as"])] for one in findings if one["saved_as"]}
    for path in filter(lambda path: path.suffix == ".log", before):
        assert after.get(path, b"") + saved.get(path, b"") == before[path]
    assert tool(data, "verify") == (0, [])
    assert start(data) == list(kept)


@pytest.mark.parametrize("is_clean", [True, False])
def test_a_gap_is_named_by_its_offsets(data, is_clean):
    first, following = (int(segment(data, name).stem) for name in "cd")
    segment(data, "c").unlink()
    if not is_clean:
        (data / ".kafka_cleanshutdown").unlink()
    gap = f"lacks offsets {first} to {following - 1}"
    assert gap in refusal(data)
    assert gap in tool(data, "verify")[1][0]["problem"]


@pytest.mark.parametrize("find", [latest_snapshot, lambda data: segment(data, "a")])
def test_a_snapshot_and_the_log_below_it_replace_each_other(data, find):
    find(data).unlink()
    assert tool(data, "verify") == (0, [])
    min((data / METADATA).glob("*.index")).write_bytes(b"invalid")
    assert tool(data, "repair")[0] == 0
    assert start(data) == list("abcd")


@pytest.mark.parametrize("find", [latest_snapshot, lambda data: segment(data, "a")])
def test_corruption_of_either_is_repaired_without_loss(data, find):
    flip(find(data), -5)
    (data / ".kafka_cleanshutdown").unlink()
    refusal(data)
    code, (finding,) = tool(data, "repair")
    assert (code, Path(finding["saved_as"]).stat().st_size) == (0, finding["loses_bytes"])
    assert tool(data, "verify") == (0, [])
    assert start(data) == list("abcd")


def test_a_corrupt_quorum_state_is_repaired_without_loss(data):
    path = data / METADATA / "quorum-state"
    flip(path, 2)
    assert str(path) in refusal(data)
    assert (tool(data, "verify")[0], tool(data, "repair")[0]) == (1, 0)
    assert start(data) == list("abcd")


def test_a_corrupt_last_batch_that_a_snapshot_covers_is_repaired_without_loss(data):
    async def snapshot():
        async with running_broker({"log.dirs": str(data)}) as running:
            running.broker.metadata.snapshot()

    asyncio.run(snapshot())
    flip(max((data / METADATA).glob("*.log")), -5)
    assert tool(data, "repair")[0] == 0
    assert tool(data, "verify") == (0, [])
    assert start(data) == list("abcd")


def test_repairing_an_index_does_not_hide_a_missing_end(data):
    segment(data, "d").unlink()
    min((data / METADATA).glob("*.index")).write_bytes(b"invalid")
    repair_partition(LocalFileSystem(), str(data / METADATA))
    assert "were on disk" in refusal(data)


def test_a_cut_that_would_leave_nothing_is_refused(data):
    latest_snapshot(data).unlink()
    min((data / METADATA).glob("*.log")).unlink()
    before = contents(data)
    result = CliRunner().invoke(cli, ["storage", "repair", "--cut-metadata", str(data)])
    assert result.exit_code == 1
    assert "would leave no metadata" in result.stderr
    assert contents(data) == before


def test_a_log_without_segments_is_refused_unchanged(data):
    for path in [latest_snapshot(data), *(data / METADATA).glob("*.log")]:
        path.unlink()
    assert "holds no metadata" in refusal(data)


@pytest.mark.parametrize("cut_at", [2, 9, 22])
def test_an_interrupted_cut_can_be_repeated(data, cut_at):
    segment(data, "b").unlink()
    removed = [segment(data, name).read_bytes() for name in "cd"]
    with pytest.raises(PowerCut):
        files = FaultyFileSystem(LocalFileSystem(), Faults(Random(0), cut_at))
        repair_partition(files, str(data / METADATA), cuts_metadata=True)
    assert tool(data, "repair", "--cut-metadata")[0] == 0
    assert [path.read_bytes() for path in sorted((data / METADATA).glob("*.removed"))] == removed
    assert start(data) == ["a"]


def produce(data):
    """Start a broker, and return the offset of a new producer's record and the leader epoch."""

    async def run():
        async with running_broker({"log.dirs": str(data)}) as running, Producer(running.address) as producer:
            sent = await producer.send("a", b"value")
            return sent.offset, running.broker.metadata.view.topic("a").partitions[0].leader_epoch

    return asyncio.run(run())


def test_producer_ids_and_leader_epochs_are_not_reused_after_restoring_older_copies(original, data, tmp_path):
    results = [produce(data)]
    longer = shutil.copytree(data / METADATA, tmp_path / "longer")
    results.append(produce(data))
    for backup in (original / METADATA, original / METADATA, longer):
        shutil.rmtree(data / METADATA)
        shutil.copytree(backup, data / METADATA)
        assert "older copy" in tool(data, "verify")[1][0]["problem"]
        results.append(produce(data))
    offsets, epochs = zip(*results, strict=True)
    assert (offsets, list(epochs)) == ((0, 1, 2, 3, 4), sorted(set(epochs)))
    assert tool(data, "verify") == (0, [])


def test_leader_epochs_stay_small_after_losing_the_producer_ids_of_a_mirror(data):
    (data / ".ottla-metadata-checkpoint").write_text(f"0\n2\nend-offset 0 1\nnext-producer-id 0 {2**50}\n")
    assert 10_000 < produce(data)[1] < 20_000


def test_verify_recognizes_an_older_copy_in_a_separate_metadata_directory(tmp_path):
    async def run():
        async with running_broker({"log.dirs": str(tmp_path / "data"), "metadata.log.dir": str(separate)}):
            pass

    separate = tmp_path / "separate"
    asyncio.run(run())
    backup = shutil.copytree(separate / METADATA, tmp_path / "backup")
    asyncio.run(run())
    shutil.rmtree(separate / METADATA)
    backup.rename(separate / METADATA)
    assert "older copy" in tool(separate, "verify")[1][0]["problem"]


def test_a_new_cluster_ignores_the_hidden_files_of_an_earlier_one(data, caplog):
    for path in data.glob("[!.]*"):
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    assert start(data) == []
    assert "older copy" not in caplog.text


def test_producer_ids_and_leader_epochs_are_not_reused_after_a_cut(data):
    sizes = {path: path.stat().st_size for path in (data / METADATA).glob("*.log")}
    _, first_epoch = produce(data)
    for path in (data / METADATA).glob("*.log"):
        os.truncate(path, sizes.get(path, 0))
    (data / ".ottla-metadata-checkpoint").unlink()  # as if the broker had crashed before a checkpoint
    assert tool(data, "repair", "--cut-metadata")[0] == 0
    offset, epoch = produce(data)
    assert offset == 1
    assert epoch > first_epoch
    assert produce(data) == (2, epoch + 2)


def test_a_broker_starts_after_a_cut_without_space_for_a_snapshot(data):
    segment(data, "d").unlink()
    assert tool(data, "repair", "--cut-metadata")[0] == 0
    faults = Faults(Random(0))
    faults.fails = lambda _, path: ".checkpoint" in path and path.endswith(".tmp")
    assert start(data, FaultyFileSystem(LocalFileSystem(), faults)) == list("abc")
    assert (data / METADATA / "cut").exists()


def test_a_log_that_begins_at_offset_1_is_complete(tmp_path):
    lay_down(tmp_path, [TopicFiles("t", topic_id(1), [[]])])
    data = tmp_path / "kraft-combined-logs"
    assert tool(data, "repair")[0] == 0
    (data / ".kafka_cleanshutdown").unlink()
    assert start(data) == ["t"]


def test_a_missing_end_of_kafkas_log_is_found_by_its_producer_snapshot(tmp_path):
    with tarfile.open(GOLDEN / "directories" / "plain.tar.gz") as archive:
        archive.extractall(tmp_path, filter="fully_trusted")
    data = tmp_path / "kafka-logs"
    (data / ".lock").touch()
    (path,) = (data / METADATA).glob("*.log")
    os.truncate(path, path.stat().st_size - list(split_batches(path.read_bytes()))[-1].size_in_bytes)
    assert "up to 133 were on disk" in refusal(data)
    assert tool(data, "verify")[0] == 1
    assert tool(data, "repair", "--cut-metadata")[0] == 0
    assert start(data)


def test_a_corrupt_snapshot_does_not_stand_in_for_the_log_below_it(data):
    flip(latest_snapshot(data), -5)
    segment(data, "a").unlink()
    before = contents(data / METADATA)
    assert (tool(data, "repair")[0], contents(data / METADATA)) == (1, before)
    assert "on are lost" in tool(data, "verify")[1][0]["problem"]


@pytest.mark.skipif(sys.platform != "linux", reason="other systems sync with other calls")
def test_a_cut_syncs_the_removal_of_each_segment_from_the_newest_on(data, monkeypatch):
    c, d = segment(data, "c"), segment(data, "d")
    segment(data, "b").unlink()
    synced = []
    monkeypatch.setattr(os, "fsync", lambda _: synced.append((c.exists(), d.exists())))
    repair_partition(LocalFileSystem(), str(data / METADATA), cuts_metadata=True)
    assert list(dict.fromkeys(synced)) == [(True, True), (True, False), (False, False)]


def test_a_corrupt_last_batch_is_a_loss_even_if_nothing_shows_that_it_was_durable(data):
    flip(segment(data, "d"), -5)
    for name in (".kafka_cleanshutdown", ".ottla-metadata-checkpoint", f"{METADATA}/recovery-point"):
        (data / name).unlink()
    assert tool(data, "repair")[0] == 1
    assert "on are lost" in tool(data, "verify")[1][0]["problem"]
