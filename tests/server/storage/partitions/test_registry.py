"""Which directory a partition gets, and what is left where it goes away."""

import shutil
from pathlib import Path

import pytest

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.log_config import LogConfig
from ottla.errors import InvalidReplicaAssignment, LogDirNotFound, UnknownTopicOrPartition
from ottla.model import TopicId, TopicPartition
from ottla.server.storage.fs.files import LocalFileSystem
from ottla.server.storage.logdir.checkpoint_files import RECOVERY_POINTS, format_partition_metadata
from ottla.server.storage.logdir.directory import CLEAN_SHUTDOWN, DELETE_SUFFIX, STRAY_SUFFIX, LocalLogDirectory
from ottla.server.storage.losses import review_losses
from ottla.server.storage.partitions.registry import PartitionRegistry
from ottla.server.storage.tools.survey import Survey
from tests.server.storage.harness import make_host
from tests.support.batches import writable_batch

TOPIC_ID = TopicId(bytes(range(16)))


def open_places(tmp_path: Path, **settings: str) -> PartitionRegistry:
    paths = ",".join(str(tmp_path / name) for name in ("one", "two"))
    places = PartitionRegistry(BrokerConfig.from_properties({"log.dirs": paths, **settings}), LocalFileSystem())
    places.open()
    places.find()
    assert places.begin() == []
    return places


def partition(number: int) -> TopicPartition:
    return TopicPartition("topic", number)


def make(places: PartitionRegistry, number: int) -> str:
    """Make a partition and return the name of its directory's place."""
    places.add_new(partition(number), TOPIC_ID, LogConfig())
    places.ensure_created(partition(number))
    return Path(places.location(partition(number)).directory.path).name


def test_a_partition_goes_to_its_preferred_directory_or_the_emptiest(tmp_path: Path) -> None:
    places = open_places(tmp_path)
    for number in (0, 1):
        places.prefer(partition(number), places.directory_at(str(tmp_path / "two")))

    assert [make(places, number) for number in range(5)] == ["two", "two", "one", "one", "one"]
    assert (tmp_path / "two" / "topic-1" / "partition.metadata").exists()


def test_a_cordoned_directory_is_used_only_if_all_are_cordoned(tmp_path: Path) -> None:
    places = open_places(tmp_path)
    places.directories[0].is_cordoned = True

    assert [make(places, number) for number in range(2)] == ["two", "two"]
    with pytest.raises(InvalidReplicaAssignment):
        places.directory_at(str(tmp_path / "one"))
    places.directories[1].is_cordoned = True
    assert make(places, 2) == "one"


def test_an_unknown_directory_gives_log_dir_not_found(tmp_path: Path) -> None:
    places = open_places(tmp_path)
    with pytest.raises(LogDirNotFound):
        places.directory_at(str(tmp_path / "three"))


def test_a_directory_for_metadata_alone_gets_no_partitions(tmp_path: Path) -> None:
    places = open_places(tmp_path, **{"metadata.log.dir": str(tmp_path / "meta")})

    assert [Path(one.path).name for one in places.all_directories] == ["one", "two", "meta"]
    assert {make(places, number) for number in range(6)} == {"one", "two"}


def test_a_removed_partition_is_unknown_and_can_be_created_again(tmp_path: Path) -> None:
    places = open_places(tmp_path)
    make(places, 0)

    gone = Path(places.remove_and_rename(partition(0), DELETE_SUFFIX))

    assert gone.exists()
    assert gone.name.endswith(DELETE_SUFFIX)
    assert partition(0) not in places.by_partition
    with pytest.raises(UnknownTopicOrPartition):
        places.location(partition(0))
    assert make(places, 0) == "one"


def leave_deleted_log(tmp_path, *, end, recovery_point, name="topic", suffix=DELETE_SUFFIX):
    """Leave a removed log that ends at `end` in the second directory, whose checkpoint has a row of that name."""
    directory = LocalLogDirectory(LocalFileSystem(), str(tmp_path / "two"))
    path = Path(directory.discarded_path(TopicPartition(name, 0), b"\x07" * 16, suffix))
    path.mkdir(parents=True)
    (path / "partition.metadata").write_text(format_partition_metadata(b"\x07" * 16))
    (path / f"{0:020d}.log").write_bytes(b"".join(writable_batch(b"v", base_offset=one) for one in range(end)))
    directory.write_checkpoint(RECOVERY_POINTS, {TopicPartition(name, 0): recovery_point})
    return path


def reports_loss(places, name="topic"):
    context, _ = make_host()
    review_losses(places, context, {TopicPartition(name, 0): TOPIC_ID})
    return [problem.kind for problem in context.health.problems()] == ["data-loss"]


def crash(places):
    for directory in places.all_directories:
        directory.release()


@pytest.mark.parametrize("suffix", [DELETE_SUFFIX, STRAY_SUFFIX])
@pytest.mark.parametrize("name", ["topic", "t" * 249], ids=["short", "long"])
@pytest.mark.parametrize(("recovery_point", "is_lost"), [(3, False), (4, True)])
def test_a_removed_log_explains_only_the_offsets_that_it_has(tmp_path, name, suffix, recovery_point, is_lost):
    leave_deleted_log(tmp_path, end=3, recovery_point=recovery_point, name=name, suffix=suffix)
    assert bool(Survey(LocalFileSystem(), [str(tmp_path / "two")], None).lost_logs) is is_lost
    assert reports_loss(open_places(tmp_path), name) is is_lost


@pytest.mark.parametrize("suffix", [DELETE_SUFFIX, STRAY_SUFFIX])
def test_only_an_emptied_delete_directory_explains_any_offset(tmp_path, suffix):
    for path in leave_deleted_log(tmp_path, end=3, recovery_point=9, suffix=suffix).iterdir():
        path.unlink()
    assert reports_loss(open_places(tmp_path)) is (suffix == STRAY_SUFFIX)


def test_a_clean_shutdown_shows_that_the_offset_is_the_successors(tmp_path):
    leave_deleted_log(tmp_path, end=3, recovery_point=2)
    (tmp_path / "two" / CLEAN_SHUTDOWN).touch()
    assert reports_loss(open_places(tmp_path))


def test_creating_a_log_drops_its_predecessors_offset_in_every_directory(tmp_path):
    shutil.rmtree(leave_deleted_log(tmp_path, end=3, recovery_point=3))
    places = open_places(tmp_path)
    assert make(places, 0) == "one"
    crash(places)
    shutil.rmtree(tmp_path / "one" / "topic-0")  # a power cut before its first flush
    assert not reports_loss(open_places(tmp_path))
