"""No damaged file passes for whole: the seeded trials, and the damages that only the metadata log shows."""

import gc
import re
from random import Random

import pytest

from ottla.common.health.health import ProblemKind
from ottla.model import format_uuid
from ottla.server.storage.logdir.checkpoint_files import format_partition_metadata
from tests.simulation.damaged_files import EXEMPT, repair, repair_from_backup, run_trials, verify
from tests.simulation.scripted import simulated
from tests.support.pages import ROOT

pytestmark = [
    pytest.mark.slow,
    # Killed processes leave coroutines and generators behind, which fail when they are collected.
    pytest.mark.filterwarnings(
        "ignore:coroutine .* was never awaited", "ignore::pytest.PytestUnraisableExceptionWarning"
    ),
]

ID_FILE = "/data/t-0/partition.metadata"


def assert_the_promise(seed, files_of_each_kind, bits_of_each_file):
    async def scenario(trials):
        for damage in trials.choose(files_of_each_kind, bits_of_each_file):
            breaches = await trials.find_breaches(damage)
            assert [one for one in breaches if not trials.is_exempt(one)] == []

    run_trials(seed, scenario)
    gc.collect()  # while the filters apply


@pytest.mark.parametrize("seed", [0, 2], ids=["after a clean stop", "after a power cut"])
def test_no_damaged_file_passes_for_whole(seed):
    assert_the_promise(seed, files_of_each_kind=1, bits_of_each_file=1)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(3, 27))
def test_none_of_many_damaged_files_passes_for_whole(seed):
    """Each trial keeps megabytes until its world ends, so there are many seeds instead of longer ones."""
    assert_the_promise(seed, files_of_each_kind=3, bits_of_each_file=3)


def test_the_design_lists_each_exempt_case():
    design = (ROOT / "docs/design/storage.md").read_text(encoding="utf-8")
    table = design.partition("### Exempt cases")[2].partition("\n#")[0]
    assert set(re.findall(r"^\| \*\*(.+?)\*\* \|", table, re.MULTILINE)) == set(EXEMPT)


async def create_with_records(client):
    (partition,) = (await client.create("t", 1, {})).partitions
    for _ in range(4):
        await client.must(client.append, partition)
    return partition


def store(disk, path, old, new):
    assert old in disk.read(path)
    disk.replace(path, disk.read(path).replace(old, new))


def change_one_character(disk, topic_id, character=None):
    text = format_uuid(topic_id).encode()
    store(disk, ID_FILE, text, text[:5] + (character or (b"B" if text[5:6] == b"A" else b"A")) + text[6:])


@pytest.mark.parametrize("character", [None, b"!"], ids=["another id", "no id"])
@simulated({"ottla.journal.bytes": 32_768})
async def test_a_wrong_character_in_the_topic_id_loses_not_even_the_journals_records(world, client, character):
    machine, partition = world.machine, await create_with_records(client)
    machine.kill()
    machine.disk = machine.disk.lose_unsynced()
    assert machine.disk.size("/data/t-0/00000000000000000000.log") < 4 * 61, "some records are only in the journal"
    change_one_character(machine.disk, partition.topic.topic_id, character)
    assert await machine.start() is None
    assert len(await client.must(client.read_all, partition)) == 4
    assert machine.disk.read(ID_FILE).decode() == format_partition_metadata(partition.topic.topic_id)
    assert not machine.logs.health.problems()


@pytest.mark.parametrize("command", [repair, repair_from_backup])
@simulated()
async def test_a_repair_writes_the_topic_id_again(world, client, command):
    partition = await create_with_records(client)
    await world.machine.stop()
    disk = world.machine.disk
    change_one_character(disk, partition.topic.topic_id)
    assert command(disk, ["/data"], disk)
    assert disk.read(ID_FILE).decode() == format_partition_metadata(partition.topic.topic_id)


@pytest.mark.parametrize("has_crashed", [False, True])
@simulated({"ottla.journal.bytes": 0})
async def test_the_log_of_another_topic_is_set_aside_and_reported(world, client, has_crashed):
    machine = world.machine
    await create_with_records(client)
    if has_crashed:
        machine.kill()
    await machine.stop()
    other_id = Random(0).randbytes(16)
    machine.disk.replace(ID_FILE, format_partition_metadata(other_id).encode())
    successes = [command(machine.disk, ["/data"], machine.disk) for command in (verify, repair, repair_from_backup)]
    assert successes == [has_crashed, False, False]
    await machine.start_unchecked()
    (problem,) = machine.logs.health.problems()
    assert (problem.kind, problem.subject) == (ProblemKind.STRAY_LOG, f"/data/t-0.{other_id.hex()}-stray")
    assert machine.disk.size(f"{problem.subject}/00000000000000000000.log")


@pytest.mark.parametrize(
    ("paths", "old", "new"),
    [(["/data"], b"node.id=", b"node.id=4"), (["/data", "/more"], b"cluster.id=", b"cluster.id=x")],
)
@simulated({"log.dirs": "/data,/more"})
async def test_a_wrong_id_of_the_broker_is_found_and_put_back(world, client, paths, old, new):
    await create_with_records(client)
    await client.must(client.append, (await client.create("in-more", 1, {})).partitions[0])
    await world.machine.stop()
    disk, backup = world.machine.disk, world.machine.disk.lose_unsynced()
    store(disk, "/data/meta.properties", old, new)
    assert not verify(disk, paths, None)
    assert repair_from_backup(disk, ["/data", "/more"], backup)
    assert disk.read("/data/meta.properties") == backup.read("/data/meta.properties")
