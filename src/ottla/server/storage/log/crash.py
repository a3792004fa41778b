"""What the last run can have done to a log, and which invalid bytes that explains.

Kafka's format, the metadata log and Jafka's format each gather the facts in their own way, and `judge_tail` decides for
all three. docs/design/storage.md has the reasons.
"""

from collections.abc import Callable
from enum import Enum, auto
from typing import NamedTuple

from ottla.server.storage.fs.file_names import CORRUPT_MARKER, FLUSH_FAILED_MARKER
from ottla.server.storage.logdir.directory import LocalLogDirectory


class Shutdown(Enum):
    """How the last run ended."""

    CLEAN = auto()
    KILL = auto()
    """Without a reboot, so the page cache has every completed write."""
    POWER_CUT = auto()
    """Any unclean shutdown after which the machine may have rebooted."""
    POWER_CUT_THEN_KILL = auto()
    """A kill before all logs were recovered after a reboot, so the effects of both are possible."""
    UNKNOWN = auto()
    """An unclean shutdown of Kafka, or one that the caller knows nothing about."""


def last_shutdown(directory: LocalLogDirectory, *, is_clean: bool) -> Shutdown:
    """Return how the last run ended for a log in `directory`."""
    if is_clean:
        return Shutdown.CLEAN
    if not directory.may_have_holes:
        return Shutdown.KILL
    if directory.was_used_since_boot:
        return Shutdown.POWER_CUT_THEN_KILL
    return Shutdown.POWER_CUT if directory.is_from_ottla else Shutdown.UNKNOWN


class CrashDamage(Enum):
    """What a crash can have done above the durable offset, besides interrupting the last write."""

    NONE = auto()
    HOLES = auto()
    """Unsynced sectors may be zeros, and unsynced files too short."""
    ANY = auto()


class LastRun(NamedTuple):
    """All that is known about a log's last run, and what follows from it for recovery."""

    shutdown: Shutdown
    is_volume_synced: bool = False
    """True if the log's volume was synced after the crash."""
    is_prechecked: bool = False
    """True if the caller has found that nothing durable follows the first invalid or missing batch."""
    was_corrupt: bool = False
    had_failed_fsync: bool = False

    def with_flag_files(self, has_file: Callable[[str], bool]) -> LastRun:
        """Add what the flag files in the partition's directory say."""
        return self._replace(was_corrupt=has_file(CORRUPT_MARKER), had_failed_fsync=has_file(FLUSH_FAILED_MARKER))

    @property
    def needs_validation(self) -> bool:
        return self.shutdown is not Shutdown.CLEAN or self.was_corrupt

    @property
    def damage(self) -> CrashDamage:
        if self.shutdown is Shutdown.CLEAN or self.was_corrupt:  # a reboot must not excuse known corruption
            return CrashDamage.NONE
        if self.shutdown is Shutdown.UNKNOWN or self.had_failed_fsync or self.is_prechecked:
            return CrashDamage.ANY
        return CrashDamage.NONE if self.shutdown is Shutdown.KILL else CrashDamage.HOLES

    @property
    def is_synced(self) -> bool:
        """True if recovery need not sync what it leaves unchanged."""
        return self.is_volume_synced and not self.was_corrupt and not self.had_failed_fsync

    @property
    def may_hide_failed_fsync(self) -> bool:
        """True if the page cache may hold what a failed fsync did not write, with no flag file to say so."""
        return self.shutdown not in (Shutdown.POWER_CUT, Shutdown.UNKNOWN) and not self.had_failed_fsync


class Remains(Enum):
    """What stands in the place of a log's first invalid batch or message."""

    SHORT = auto()
    """Nothing, or only its beginning: the file is too short."""
    NOISE = auto()
    """Bytes without a plausible header."""
    COMPLETE = auto()
    """One that was written in full, which an interrupted write does not explain."""


class TailFacts(NamedTuple):
    """The facts about the place where a log's valid data ends."""

    damage: CrashDamage
    remains: Remains
    is_durable: bool
    """True if the records in this place are known to have been synced."""
    is_followed: bool
    """True if intact data or another segment comes later."""
    has_hole: bool = True
    """False only if the format shows that every sector of the remains has reached the disk."""
    can_serve_rest: bool = False
    """True if the log can be read up to a gap, and no lost record can be one that the broker needs."""


class TailVerdict(Enum):
    TORN = auto()
    """The crash explains it: truncate."""
    LOST_END = auto()
    """The end is missing, as in an incomplete copy: serve the rest, and take no writes."""
    CORRUPT = auto()
    """Keep the files, and do not serve the log."""


def judge_tail(facts: TailFacts) -> TailVerdict:
    """Decide whether recovery may truncate a log where its valid data ends. The first matching case applies."""
    match facts:
        case TailFacts(is_durable=True, remains=Remains.SHORT, is_followed=False, can_serve_rest=True):
            return TailVerdict.LOST_END
        case TailFacts(is_durable=True):  # no crash affects synced data
            return TailVerdict.CORRUPT
        case TailFacts(remains=Remains.SHORT | Remains.NOISE, is_followed=False):  # an interrupted last write
            return TailVerdict.TORN
        case TailFacts(damage=CrashDamage.HOLES, has_hole=True):
            return TailVerdict.TORN
        case TailFacts(damage=CrashDamage.ANY):
            return TailVerdict.TORN
        case _:
            return TailVerdict.CORRUPT
