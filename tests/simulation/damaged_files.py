"""The promise for every file, which docs/design/storage.md states, tried on a broker whose history a seed chooses.

A trial removes one file of the stopped broker, or flips one of its bits. If `verify` or a repair then reports success,
a broker is started on the result. Its clients must see what they see on the undamaged files.
"""

import asyncio
import re
from collections import defaultdict
from contextlib import suppress
from posixpath import basename, dirname
from random import Random
from typing import NamedTuple

from ottla.common.records.batch import BATCH_LENGTH_AT, split_batches
from ottla.common.records.reading import decode
from ottla.errors import KafkaError, KafkaStorageError
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, MAX_TIMESTAMP, IsolationLevel
from ottla.server.engines.storage_tools import Repair, take_survey
from ottla.server.server import StartError
from ottla.server.storage.backup.files import BackupError
from ottla.server.storage.from_backup.repair import Backup, RepairFromBackup
from ottla.server.storage.fs.file_names import LEADER_EPOCHS
from ottla.server.storage.journal.layout import FILE_NAME as JOURNAL
from ottla.server.storage.log.leader_epochs import read_epochs
from ottla.server.storage.logdir.checkpoint_files import LOG_START_OFFSETS, read_offsets
from ottla.server.storage.logdir.directory import DirectoryError
from ottla.server.storage.tools.verify import Verifier
from tests.simulation.audit import Auditor
from tests.simulation.clients.client import GROUP, topics_field
from tests.simulation.clients.producers import Producer, TransactionalProducer
from tests.simulation.disk import Disk
from tests.simulation.loop import MINUTE
from tests.simulation.model import Transaction, require
from tests.simulation.scripted import scripted_world

SMALL_SEGMENTS = {"internal.segment.bytes": 600, "index.interval.bytes": 100, "retention.ms": -1}
TOPICS = {
    "trimmed": SMALL_SEGMENTS,
    "transactions": SMALL_SEGMENTS,
    "compacted": SMALL_SEGMENTS | {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0.01},
    "expiring": SMALL_SEGMENTS | {"retention.bytes": 900},
    "single": {},
    "jafka": {"ottla.format": "jafka"},
}
SETTINGS = {
    "ottla.jafka.file.size": 100,
    "ottla.journal.bytes": 32_768,
    "log.retention.hours": 1000,
    "log.retention.check.interval.ms": MINUTE * 1000,
    "metadata.log.max.record.bytes.between.snapshots": 2000,
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": 2**30,  # one stays open through all trials
}
ENDINGS = ("stop", "kill", "cut_power")


class Damage(NamedTuple):
    path: str
    bit: int | None = None
    """None if the file is removed."""

    @property
    def kind(self):
        """The file's name without its offset, such as `.txnindex`."""
        return re.sub(r"^[0-9-]+", "", basename(self.path))


# ---- the broker's history


async def make_history(world, ending):
    """Leave the broker's files on `world.machine.disk`. Returns an earlier backup of them."""
    machine, client = world.machine, Auditor(world, "client")
    await machine.start()
    for name, settings in TOPICS.items():
        await client.must(client.create, name, 1, settings)
    await _work(world, client)
    await asyncio.sleep(2 * MINUTE)  # for retention and compaction
    await machine.stop()
    backup = copy_of(world, machine.disk)
    await machine.start()
    await _work(world, client)
    await asyncio.sleep(2 * MINUTE)
    await _work(world, client, steps=2)
    if ending == "stop":
        await machine.stop()
    else:
        getattr(machine, ending)()
    return backup


async def _work(world, client, steps=8):
    """Each call leaves a transaction open, which the next one aborts. So some reach over several segments."""
    random, partitions = world.random, {one.topic.name: one for one in world.model.partitions()}
    producer = Producer(world, "idempotent")
    await client.must(producer.initialize)
    transactional, transactions = [TransactionalProducer(world, name) for name in ("first", "second")], {}
    for one in (producer, *transactional):
        one.age_ms = 0
    for one in transactional:
        await client.must(one.initialize)
    for _ in range(steps):
        await asyncio.sleep(0.01)
        for name in ("trimmed", "compacted", "single", "jafka"):
            await client.must(client.append, partitions[name], random.randint(1, 3))
        sequence, writes = producer.new_batch(partitions["expiring"])
        await client.must(producer.produce, partitions["expiring"], writes, sequence=sequence)
        for one in transactional:
            if one in transactions and world.chance(0.5):
                await client.must(one.end, transactions.pop(one), commit=world.chance(0.5))
            name = random.choice(("transactions", "transactions", "compacted", "expiring"))
            await one.write(transactions.setdefault(one, Transaction()), partitions[name])
    await client.must(client.find_coordinator, GROUP, "group")
    await client.must(client.commit_offset, "group", partitions["single"])
    for name in ("trimmed", "jafka") if steps > 2 else ():
        await client.must(client.trim, partitions[name], partitions[name].end_offset // 3)


def copy_of(world, disk):
    copy = Disk(world.loop, world.device)
    for path, inode in disk._names.items():
        copy._names[path] = type(inode)(bytes(inode.data), bytes(inode.data))
        copy._names[path].modified_ms = inode.modified_ms
    copy._durable_names, copy._directories = dict(copy._names), set(disk._directories)
    return copy


# ---- what clients see


async def observe(world, disk, partitions):
    """Start a broker on the disk, and return the answers to its clients by subject."""
    machine, client = world.machine, Auditor(world, "observer")
    machine.disk, machine.has_lost_files = disk, True
    try:
        await machine.start_unchecked()
    except StartError as error:
        machine.kill()
        return {"start": str(error)}
    await asyncio.sleep(0.1)  # the coordinators load their state
    metadata = await client.call("METADATA", topics=None)
    configs = await client.call("DESCRIBE_CONFIGS", resources=[_all_configs(name) for name in TOPICS])
    seen = {
        "cluster id": metadata.cluster_id,
        "topics": sorted((one.name, one.topic_id, len(one.partitions)) for one in metadata.topics),
        "settings": repr(configs),
        "commits": repr(await client.call("OFFSET_FETCH", 7, group_id="group", topics=None)),
        "transactions": repr(await client.call("LIST_TRANSACTIONS")),
    }
    for partition in partitions:
        seen |= {f"{subject} of {partition}": answer async for subject, answer in _ask_about(client, partition)}
    machine.kill()
    return seen


def _all_configs(topic):
    return {"resource_type": 2, "resource_name": topic, "configuration_keys": None}


async def _ask_about(client, partition):
    async def ask(api, version=None, request=None, **fields):
        response = await client.call(api, version, topics=topics_field(partition, **fields), **request or {})
        return (response.responses if api == "FETCH" else response.topics)[0].partitions[0]

    async def search(timestamp):
        found = await ask("LIST_OFFSETS", request={"replica_id": -1}, timestamp=timestamp)
        return found.error_code or found.offset

    start, end = await search(EARLIEST_TIMESTAMP), await search(LATEST_TIMESTAMP)
    yield "bounds", (start, end)
    reads, epochs, times = [], {}, set()
    for offset in range(start, min(end, start + 200)):  # from each offset, because each uses other index entries
        found = await ask("FETCH", request={"isolation_level": 1}, fetch_offset=offset, partition_max_bytes=200)
        records = []
        with suppress(KafkaError):
            aborted = [(one.producer_id, one.first_offset) for one in found.aborted_transactions or ()]
            options = {"isolation_level": IsolationLevel.READ_COMMITTED, "aborted_transactions": aborted}
            records = decode(found.records or b"", offset, found.high_watermark, **options).records
            epochs |= {one.last_offset: one.partition_leader_epoch for one in split_batches(found.records or b"")}
        reads.append(
            (found.error_code, found.last_stable_offset, [(one.offset, one.key, one.value) for one in records])
        )
        times |= {one.timestamp for one in records if one.timestamp > 0}
    yield "records", reads
    if not partition.topic.is_jafka:  # its messages have no times, epochs or producers
        yield "times", [await search(timestamp) for timestamp in (MAX_TIMESTAMP, *sorted(times))]
        ends = {one: (await ask("OFFSET_FOR_LEADER_EPOCH", leader_epoch=one)).end_offset for one in {*epochs.values()}}
        yield "epochs", {epoch: [offset for offset in epochs if offset < end] for epoch, end in ends.items()}
        producers = (await ask("DESCRIBE_PRODUCERS")).active_producers
        yield "producers", sorted((one.producer_id, one.producer_epoch, one.last_sequence) for one in producers)


# ---- the commands, each of which returns whether it exits with 0


def verify(disk, paths, _):
    return not Verifier(take_survey(disk, paths)).verify_all().findings


def repair(disk, paths, _):
    work = Repair(take_survey(disk, paths), is_dry_run=False, gives_up_missing=False, cuts_metadata=False)
    work.run()
    return not work.errors


def repair_from_backup(disk, paths, backup):
    work = RepairFromBackup(disk, paths, Backup(backup, paths), take_survey, is_dry_run=False)
    return work.run(lambda _: lambda _: None).is_whole


def exits_with_0(command, disk, paths, backup):
    try:
        return command(disk, paths, backup)
    except BackupError, DirectoryError, KafkaStorageError:
        return False


# ---- the cases without a second source


class Breach(NamedTuple):
    """A command has exited with 0 after a damage, and clients then see a change in these subjects."""

    damage: Damage
    command: str
    subjects: set[str]


def _is_cluster_id(trials, breach):
    return breach.subjects == {"cluster id"} and len(trials.paths) == 1 and breach.command != "repair_from_backup"


def _is_lost_trim(trials, breach):
    is_noticed = breach.damage.bit is None and not trials.has_crashed
    return breach.damage.kind == LOG_START_OFFSETS and breach.command == "verify" and not is_noticed


def _is_raised_trim(trials, breach):
    if breach.damage.kind != LOG_START_OFFSETS:
        return False
    before, after = (
        read_offsets(disk, breach.damage.path) for disk in (trials.original, trials.damaged(breach.damage))
    )
    raised = {partition.topic for partition, offset in after.items() if offset > before.get(partition, 0)}
    return bool(raised) and (breach.command == "verify" or "jafka" in raised)  # which has no leader epochs


def _is_first_snapshot(trials, breach):
    path = breach.damage.path
    is_noticed = breach.damage.bit is not None and breach.command != "verify"
    return path == trials.segments_of(path)[0].replace(".log", ".snapshot") and not is_noticed


def _is_oldest_jafka_segment(trials, breach):
    oldest = Damage(trials.segments_of(breach.damage.path, ".jafka")[0]) if breach.damage.kind == ".jafka" else None
    return breach.damage == oldest and breach.command == "verify"


def _is_offset_beside_gap(trials, breach):
    position, batch = trials.batch_hit_by(breach.damage)
    if batch is None or breach.damage.bit // 8 >= position + BATCH_LENGTH_AT:
        return False
    logs = trials.segments_of(breach.damage.path)
    offsets = {one for log in logs for _, it in batches_in(trials.files[log]) for one in _offsets_of(it)}
    return breach.damage.path != logs[-1] and not {batch.base_offset - 1, batch.next_offset} <= offsets


def _offsets_of(batch):
    return range(batch.base_offset, batch.next_offset)


def _is_epoch_without_records(trials, breach):
    _, batch = trials.batch_hit_by(breach.damage)
    return breach.subjects == {"epochs"} and batch is not None and (batch.is_control or not batch.count)


def _is_end_after_crash(trials, breach):
    path, kind = breach.damage.path, breach.damage.kind
    if not trials.has_crashed or kind not in (".log", ".jafka", JOURNAL, LEADER_EPOCHS):
        return False
    if kind == LEADER_EPOCHS or breach.subjects == {"epochs"}:
        _, batch = trials.batch_hit_by(breach.damage)
        offset = batch.last_offset if batch else read_epochs(trials.original, dirname(path))[-1].start_offset
        return offset >= trials.recovery_points.get(dirname(path), 0)
    if kind == JOURNAL:
        return trials.ending == "cut_power"
    is_missed_by_repair = breach.damage.bit is None and kind == ".log" and breach.command != "verify"
    return path == trials.segments_of(path, kind)[-1] and not is_missed_by_repair


EXEMPT = {
    "Cluster id": _is_cluster_id,
    "Lost trim": _is_lost_trim,
    "Raised trim": _is_raised_trim,
    "First producer snapshot": _is_first_snapshot,
    "Oldest Jafka segment": _is_oldest_jafka_segment,
    "Offset beside a gap": _is_offset_beside_gap,
    "Epoch of a marker": _is_epoch_without_records,
    "End after a crash": _is_end_after_crash,
}
"""By their names in the design."""


# ---- trials


class Trials:
    """A stopped broker's files, and what its clients see if nothing is damaged."""

    def __init__(self, world, backup, ending):
        self.world, self.backup, self.original = world, backup, world.machine.disk
        self.ending, self.has_crashed = ending, ending != "stop"
        self.paths = world.settings["log.dirs"].split(",")
        self.files = {path: bytes(data) for path, data in sorted(self.original.contents().items())}
        self.recovery_points = {
            one.path: one.point.recovery_point for one in take_survey(self.original, self.paths).logs
        }
        self.expected = None
        world.device.on_journal_release = lambda: None  # the model knows nothing of the damage

    async def begin(self):
        for command in (verify, repair, repair_from_backup):
            require(command(copy_of(self.world, self.original), self.paths, self.backup), "false alarm", command)
        self.expected = await observe(self.world, copy_of(self.world, self.original), self.world.model.partitions())
        require("start" not in self.expected, "startup failed", self.expected)

    def damaged(self, damage):
        disk = copy_of(self.world, self.original)
        if damage.bit is None:
            disk.remove(damage.path)
        else:
            data = bytearray(self.files[damage.path])
            data[damage.bit // 8] ^= 1 << damage.bit % 8
            disk.write(damage.path, data)
        return disk

    def segments_of(self, path, suffix=".log"):
        """Return the segments that lie beside a file, oldest first, or else that file."""
        return [one for one in self.files if dirname(one) == dirname(path) and one.endswith(suffix)] or [path]

    def batch_hit_by(self, damage):
        """Return the batch that has the wrong bit, if any, with its position."""
        batches = batches_in(self.files[damage.path]) if damage.kind == ".log" and damage.bit is not None else ()
        return next((one for one in reversed(batches) if one[0] <= damage.bit // 8), (0, None))

    async def find_breaches(self, damage):
        """Return each command that breaks the promise, even in an exempt case."""
        breaches, partitions = [], self.world.model.partitions()
        affected = [one for one in partitions if f"/{one}/" in damage.path]
        for command in (verify, repair_from_backup, repair):
            disk = self.damaged(damage)
            if not exits_with_0(command, disk, self.paths, self.backup):
                continue
            if command is not verify:
                require(verify(disk, self.paths, None), "a repair leaves a finding", command.__name__, damage)
            seen = await observe(self.world, disk, affected or partitions)
            if subjects := {one.partition(" of ")[0] for one in seen if seen[one] != self.expected.get(one)}:
                breaches.append(Breach(damage, command.__name__, subjects))
            elif command is verify:
                break  # the damage is harmless
        return breaches

    def is_exempt(self, breach):
        return any(applies(self, breach) for applies in EXEMPT.values())

    def choose(self, files_of_each_kind, bits_of_each_file):
        """Yield damages for all kinds of file."""
        random, by_kind = self.world.random, defaultdict(list)
        for path in self.files:
            by_kind[Damage(path).kind].append(path)
        for paths in by_kind.values():
            for path in random.sample(paths, min(len(paths), files_of_each_kind)):
                yield Damage(path)
                for _ in range(bits_of_each_file if self.files[path] else 0):
                    yield Damage(path, 8 * random.choice(self._weak_bytes(path)) + random.randrange(8))

    def _weak_bytes(self, path):
        """Prefer the bytes that are in use, and those of a segment that no checksum covers."""
        data = self.files[path]
        if path.endswith(".log") and self.world.chance(0.7) and (batches := batches_in(data)):
            position, _ = self.world.random.choice(batches)
            return [position + one for one in (7, 7, 7, 15, *range(17))]
        return range(len(data.rstrip(b"\0")) or len(data))


def batches_in(data):
    """Return each batch of a segment with its position."""
    found, position = [], 0
    with suppress(KafkaError):  # a power cut can leave a hole, which the journal fills
        for batch in split_batches(data):
            found.append((position, batch))
            position += batch.size_in_bytes
    return found


def run_trials(seed, scenario, ending=None):
    """Run `await scenario(trials)` on the history of a seed."""
    random, ending = Random(seed), ending or ENDINGS[seed % len(ENDINGS)]
    world = scripted_world(SETTINGS | {"log.dirs": random.choice(("/data", "/data,/more"))}, is_traced=False)
    world.random.seed(seed)

    async def run(world):
        trials = Trials(world, await make_history(world, ending), ending)
        await trials.begin()
        await scenario(trials)

    world.run(run)
