"""Applies the journals of a stopped broker, including those that a start only sets aside."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from ottla.model import TopicId, TopicPartition
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.journal.file import unapplied_names
from ottla.server.storage.journal.replay import Replayed, is_waiting, replay_journal
from ottla.server.storage.logdir.directory import DirectoryError, LocalLogDirectory
from ottla.server.storage.tools.finding import Finding


@dataclass
class AppliedJournals:
    end_offsets: dict[TopicPartition, int] = field(default_factory=dict)
    """The offsets that the journals show to be durable."""
    applied: list[Finding] = field(default_factory=list)
    """The `.unapplied` files that only a repair applies."""
    remaining: list[Finding] = field(default_factory=list)
    """The files whose records do not all fit into their logs."""

    def note_ends(self, replayed: Replayed) -> None:
        for partition, end_offset in replayed.end_offsets.items():
            self.end_offsets[partition] = max(end_offset, self.end_offsets.get(partition, 0))


def apply_journals(
    filesystem: FileSystem, directories: Sequence[LocalLogDirectory], has_topic: Callable[[TopicId], bool] | None
) -> AppliedJournals:
    """Replay each journal, and then the `.unapplied` files, among which the journal is now if it was stale.

    Raises `DirectoryError` if a journal cannot be read, and `OSError`.
    """
    result = AppliedJournals()
    for directory in directories:
        result.note_ends(replay_journal(filesystem, directory, directories, has_topic))
        for name in unapplied_names(filesystem, directory.path):
            path = f"{directory.path}/{name}"
            try:
                needs_repair = not is_waiting(filesystem, path)
                replayed = replay_journal(filesystem, directory, directories, has_topic, name)
            except DirectoryError as error:
                result.remaining.append(Finding(path, str(error).removeprefix(f"{path} ")))
                continue
            result.note_ends(replayed)
            if needs_repair and (replayed.restored_bytes or replayed.problem is None):
                problem = "was set aside, but has nothing that the segments lack; a repair removes it"
                if size_bytes := replayed.restored_bytes:
                    problem = f"has {size_bytes} bytes of records that the segments lack; a repair restores them"
                result.applied.append(Finding(path, problem))
            if replayed.problem is not None:
                result.remaining.append(Finding(path, replayed.problem))
    return result
