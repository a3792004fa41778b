"""Records what a crash at each file operation would leave, and starts a broker on each such disk.

Recording a copy of the disk and of the model costs far less than repeating the run for every operation.
"""

import io
import itertools
import pickle
from contextlib import suppress
from dataclasses import dataclass, replace
from random import Random

from tests.simulation.audit import Auditor
from tests.simulation.model import require
from tests.simulation.scripted import scripted_world

NEUTRAL_PROBLEMS = {"truncation", "stray-log"}


@dataclass
class Crash:
    description: str
    disk: bytes
    boots: int
    settings: dict
    knowledge: bytes = b""
    """The time, and what the clients had sent and seen."""
    is_restored: bool = False


class Recorder:
    """Collects a kill and four kinds of power cut before every operation.

    Crashes that leave the same disk count once, with the knowledge of the latest, which demands the most.
    """

    def __init__(self, world, history=""):
        self.paths = set()
        self._world = world
        self._history = history
        self._rng = Random(history)
        self._numbers = itertools.count(1)
        self._crashes = {}
        self._fingerprint, self._current = None, []

    def start(self):
        self._world.device.on_operation = self._record

    def stop(self):
        """Return the crashes, including those after the last operation."""
        self._record("the", "end")
        self._world.device.on_operation = lambda operation, path: None
        return list(self._crashes.values())

    def _record(self, operation, path):
        world, disk = self._world, self._world.machine.disk
        moment = f"before operation {next(self._numbers)} ({operation} {path})"
        self.paths.add(path)
        if (fingerprint := disk.fingerprint()) != self._fingerprint:
            self._fingerprint = fingerprint
            cuts = {
                "loses everything unsynced": disk.lose_unsynced(),
                "keeps only names": disk.lose_unsynced(slice(None)),
                "keeps only the latest name": disk.lose_unsynced(slice(-1, None)),
                "tears files": disk.tear_unsynced(self._rng),
            }
            boots = world.device.boots
            self._current = [self._add(f"a kill {moment}", disk.kill(), boots)]
            self._current += [self._add(f"a cut that {kind} {moment}", cuts[kind], boots + 1) for kind in cuts]
        knowledge = dump_knowledge(world)
        for crash in self._current:
            crash.knowledge = knowledge

    def _add(self, description, disk, boots):
        key = disk.fingerprint(), boots
        if key not in self._crashes:
            world = self._world
            self._crashes[key] = Crash(self._history + description, dump(world, disk), boots, world.settings)
        return self._crashes[key]


def dump_knowledge(world):
    loop, model = world.loop, world.model
    clocks = loop.now, loop._wall_offset_ms, loop.stepped_back_ms
    return dump(world, (clocks, next(model.serials), model.topics, model.committers))


def recover(crash, *, is_recorded=False):
    """Start a broker after the crash and audit it. If `is_recorded`, return the crashes of this recovery.

    A failure is repeated with a trace.
    """
    try:
        return _recover(crash, is_recorded=is_recorded, is_traced=False)
    except Exception as error:
        with suppress(Exception):
            _recover(crash, is_recorded=False, is_traced=True)
        error.add_note(f"after {crash.description}")
        raise


def _recover(crash, *, is_recorded, is_traced):
    world = scripted_world(crash.settings, is_traced=is_traced)
    world.machine.disk, world.device.boots = load(world, crash.disk), crash.boots
    clocks, serial, world.model.topics, world.model.committers = load(world, crash.knowledge)
    world.loop.now, world.loop._wall_offset_ms, world.loop.stepped_back_ms = clocks
    world.model.serials = itertools.count(serial)
    recorder = Recorder(world, f"{crash.description}, then ")

    async def scenario(_):
        if is_recorded:
            recorder.start()
        error = await world.machine.start()
        require(error is None, "startup failed", error)
        auditor = Auditor(world, "auditor")
        if crash.is_restored:
            await auditor.check_past_is_shut_out()
        await world.eventually(auditor.check_transactions_ended)
        await auditor.check_records()
        await auditor.check_offsets()
        for partition in world.model.partitions():
            for offset in range(partition.end_offset) if partition.topic.is_compacted else ():
                await auditor.must(auditor.fetch, partition, offset)  # the index may be that of a replaced segment
        crashes = recorder.stop() if is_recorded else []
        await auditor.check_writes(world.model.partitions())
        auditor.check_journals_applied()
        problems = world.machine.process.server.broker.health.problems()
        require(all(one.kind in NEUTRAL_PROBLEMS for one in problems), "false alarm", problems)
        return [replace(one, is_restored=crash.is_restored) for one in crashes]

    return world.run(scenario)


def _shared_objects(world):
    """Those that a copy refers to, and that the next world replaces with its own."""
    return world.loop, world.device, world.model


def dump(world, value):
    positions = {id(one): position for position, one in enumerate(_shared_objects(world))}

    class Pickler(pickle.Pickler):
        def persistent_id(self, one):
            return positions.get(id(one))

    Pickler(file := io.BytesIO()).dump(value)
    return file.getvalue()


def load(world, data):
    class Unpickler(pickle.Unpickler):
        def persistent_load(self, position):
            return _shared_objects(world)[position]

    return Unpickler(io.BytesIO(data)).load()
