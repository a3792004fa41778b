"""The rule that `ottla storage verify` agrees with the broker's next start."""

from posixpath import dirname

from ottla.common.health.health import ProblemKind
from ottla.model import METADATA_PARTITION
from ottla.server.broker.metadata.lost_ids import EPOCH_MARGIN
from ottla.server.engines.storage_tools import take_survey
from ottla.server.storage.tools.verify import Kind, Verdict, Verifier
from ottla.testing.memory import MemoryFileSystem
from tests.simulation.model import require

_LOSSES = (ProblemKind.DATA_LOSS, ProblemKind.CORRUPTION, ProblemKind.TRUNCATION)


class DiskCopy(MemoryFileSystem):
    """The files of a disk, which can be read without a fault and without shifting the seed's choices."""

    def __init__(self, clock, disk):
        super().__init__(clock)
        self._names = {path: type(inode)(bytes(inode.data)) for path, inode in disk._names.items()}
        self._directories, self.boot_id = set(disk._directories), disk.boot_id


def verify(world, disk):
    copy = DiskCopy(world.loop, disk)
    paths = [path for path in world.settings["log.dirs"].split(",") if copy.is_directory(path)]
    return Verifier(take_survey(copy, paths)).verify_all() if paths else Verdict()


def compare_verdicts(verdict, logs, disk, saved_before, *, has_lost_files):
    """Call this after a start. `saved_before` are the files with removed bytes that were there before it."""
    problems = [one for one in logs.health.problems() if one.kind in _LOSSES]
    # Verify cannot tell a kill from a snapshot of the volume, so it excuses zeros at the end, and the start does not.
    is_excused = verdict.has(Kind.TORN_TAIL) and all(one.kind is ProblemKind.CORRUPTION for one in problems)
    require(verdict.findings or not problems or is_excused, "verify misses a loss", problems)

    require(verdict.findings or not has_lost_files, "verify misses a lost file")

    set_aside = {dirname(path) for path in saved_files(disk) - saved_before}
    locations = logs.loader.registry.by_partition
    unopened = {locations[one].directory.partition_path(one) for one in locations.keys() - logs.loader.opened.keys()}
    has_skipped_epochs = logs.loader.opened[METADATA_PARTITION].epochs.latest_epoch > EPOCH_MARGIN
    is_outdated = has_skipped_epochs and any("is an older copy" in one.problem for one in verdict.findings)
    for finding in () if problems or is_outdated else verdict.findings:
        places = {finding.path, dirname(finding.path)}
        may_follow = places & unopened and (finding.loses_bytes or has_lost_files)  # once that log is opened
        require(places & set_aside or may_follow, "false alarm of verify", finding)


def saved_files(disk):
    return {path for path in disk.contents() if path.endswith(".removed")}
