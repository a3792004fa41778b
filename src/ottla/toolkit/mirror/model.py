"""What the mirror's commands share: the selection, the error, and messages for the operator."""

import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Final

from ottla.common.config import erasure_mark

GROUPS: Final = "groups"
ACLS: Final = "acls"
QUOTAS: Final = "quotas"

REPEAT_SECONDS: Final = 300
"""How long a warning is not repeated."""


class MirrorError(Exception):
    """A command cannot continue. The message tells the operator what to do."""


class SourceUnreachable(MirrorError):
    """No broker of the source responds."""


@dataclass(frozen=True, slots=True)
class Selection:
    """What to copy. Names may contain the wildcards `*` and `?`.

    Attributes:
        topics: The topics; all if empty.
        excluded_topics: Topics to leave out.
        excluded_groups: Groups whose offsets are left out.
        skipped: Any of `GROUPS`, `ACLS` and `QUOTAS`, to leave out altogether.
        checks_ends_only: Whether to judge a copy by its ends, without reading it in search of lost records.
    """

    topics: Sequence[str] = ()
    excluded_topics: Sequence[str] = ()
    excluded_groups: Sequence[str] = ()
    skipped: Collection[str] = ()
    checks_ends_only: bool = False

    def has_topic(self, name: str) -> bool:
        return (not self.topics or _matches(name, self.topics)) and not _matches(name, self.excluded_topics)

    def has_group(self, group_id: str) -> bool:
        if group_id.startswith(erasure_mark.GROUP_PREFIX):  # it only holds settings of the source
            return False
        return GROUPS not in self.skipped and not _matches(group_id, self.excluded_groups)

    def missing_topics(self, existing: Collection[str]) -> list[str]:
        """Return the topics that are named without a wildcard and do not exist."""
        return [name for name in self.topics if name not in existing and not set(name) & set("*?[")]

    def unmatched(self, existing: Collection[str]) -> list[str]:
        """Return the names and patterns of `topics` that match none of the existing topics."""
        return [pattern for pattern in self.topics if not any(_matches(name, [pattern]) for name in existing)]


def _matches(name: str, patterns: Iterable[str]) -> bool:
    return any(name == pattern or fnmatchcase(name, pattern) for pattern in patterns)


class Messages:
    """Passes messages to the operator. Retries would repeat a warning, so each is held back for a while."""

    def __init__(self, inform: Callable[[str], None], warn: Callable[[str], None]) -> None:
        self.inform = inform
        self._warn = warn
        self._warned_at: dict[str, float] = {}

    def warn(self, text: str) -> None:
        now = time.monotonic()
        if now - self._warned_at.get(text, -REPEAT_SECONDS - 1.0) > REPEAT_SECONDS:
            while self._warned_at and now - next(iter(self._warned_at.values())) > REPEAT_SECONDS:
                del self._warned_at[next(iter(self._warned_at))]
            self._warned_at[text] = now
            self._warn(text)


def by_reason[T](reasons: Mapping[T, str]) -> dict[str, list[T]]:
    """Group topics or partitions, so that a common reason is given once."""
    subjects: dict[str, list[T]] = {}
    for subject, reason in reasons.items():
        subjects.setdefault(reason, []).append(subject)
    return subjects


def wall_ms() -> int:
    return time.time_ns() // 1_000_000
