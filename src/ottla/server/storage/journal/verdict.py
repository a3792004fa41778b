"""Decides what a replay does with the journal's entries for one place in a segment.

After a power cut, an entry may be the only copy of acknowledged records, so it must not be dropped without proof. But
an entry names a position in a file, and that file may have changed since. Writing it back would then destroy other
records. `replay.py` gathers the facts, and `judge_entry` chooses between these two dangers. An entry that can be
neither restored nor dropped is kept in an `.unapplied` file. docs/design/journal.md has the reasons.
"""

from enum import Enum, auto
from typing import NamedTuple


class Age(Enum):
    """What can have happened to the logs since the journal was written."""

    FRESH = auto()
    """Nothing: this is the first start since the crash."""
    STALE = auto()
    """A broker that ignores the journal, such as Kafka, has run. It may have given these offsets to other records."""
    SET_ASIDE = auto()
    """An earlier replay has kept the whole journal, and brokers may have run since."""
    WAITING = auto()
    """An earlier replay has kept only the entries of missing segments, and brokers may have run since."""

    @property
    def is_late(self) -> bool:
        return self in (Age.SET_ASIDE, Age.WAITING)


class Found(Enum):
    """What is in the entry's place."""

    INTACT = auto()
    """The entry's own bytes."""
    DAMAGED = auto()
    """Zeros, invalid bytes or the end of the file, so the entry would overwrite no valid batch."""
    OCCUPIED = auto()
    """Other valid batches, or a file that is so short that the entry would leave a hole."""
    REMOVED = auto()
    """No file, but signs that the broker has deleted it. For example, the log continues in a later segment."""
    MISSING = auto()
    """No file, and no such sign."""


class Topic(Enum):
    """What the metadata says about the entry's topic."""

    MAY_EXIST = auto()
    DELETED = auto()
    FORGOTTEN = auto()
    """The metadata lacks the topic, but was cut or is an older copy. So the topic may never have been deleted."""


class EntryFacts(NamedTuple):
    age: Age
    found: Found
    topic: Topic = Topic.MAY_EXIST
    is_served: bool = True
    """False if the partition's directory has been renamed, as it is when its topic is deleted."""
    is_last_segment: bool = True
    continues_log: bool = True
    """True if the batch before the entry's place has lower offsets and no later leader epoch."""


class EntryVerdict(Enum):
    RESTORE = auto()
    """Write the entry to its segment."""
    DROP = auto()
    """Nobody needs the entry."""
    WAIT = auto()
    """Keep the entries of this segment, so that every later start tries them again."""
    KEEP = auto()
    """Keep the whole journal for an operator."""


def judge_entry(facts: EntryFacts) -> EntryVerdict:
    """Decide what becomes of an entry. The first matching case applies."""
    match facts:
        # Only the first start can trust a deletion. Later, the log may be a new one, or the metadata an older one.
        case EntryFacts(age=Age.FRESH | Age.STALE, found=Found.REMOVED):
            return EntryVerdict.DROP
        case EntryFacts(age=Age.FRESH | Age.STALE, found=Found.MISSING, topic=Topic.DELETED):
            return EntryVerdict.DROP
        case EntryFacts(age=Age.FRESH, found=Found.OCCUPIED, topic=Topic.DELETED, is_served=False):
            return EntryVerdict.DROP

        # Nothing is written over the work of another broker.
        case EntryFacts(age=Age.STALE, found=Found.INTACT):
            return EntryVerdict.DROP
        case EntryFacts(age=Age.STALE):
            return EntryVerdict.KEEP

        case EntryFacts(found=Found.INTACT) | EntryFacts(age=Age.FRESH, found=Found.DAMAGED):
            return EntryVerdict.RESTORE
        case EntryFacts(age=Age.WAITING, found=Found.DAMAGED, continues_log=True):
            return EntryVerdict.RESTORE
        # The segments of a whole journal were in use meanwhile, so compaction may have rewritten all but the last.
        case EntryFacts(age=Age.SET_ASIDE, found=Found.DAMAGED, continues_log=True, is_last_segment=True):
            return EntryVerdict.RESTORE

        # The right files may still arrive, as when an operator mounts a disk or restores a partition.
        case EntryFacts(age=Age.FRESH, found=Found.MISSING, topic=Topic.MAY_EXIST) | EntryFacts(age=Age.WAITING):
            return EntryVerdict.WAIT
        case _:
            return EntryVerdict.KEEP
