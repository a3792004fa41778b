"""`MirrorState`: what the leader of a mirrored partition knows about its source."""

from typing import Final

from ottla.errors import PolicyViolation
from ottla.model import NO_OFFSET
lazy from ottla.common.config.mirror_mark import COPYING, PROMOTING, MirrorMark
lazy from ottla.common.config.values import ConfigError

SILENCE_SECONDS: Final = 30.0
"""A running copier reports more often than this."""


class MirrorState:
    """The state in the topic's mark, and the copier's last report, which is kept only in memory."""

    __slots__ = (
        "_caught_up_at",
        "is_copying",
        "is_promoting",
        "metadata_problem",
        "problem",
        "reported_at",
        "source_cluster_id",
        "source_end",
    )

    def __init__(self) -> None:
        self.is_copying = False
        self.is_promoting = False
        self.source_cluster_id: str | None = None
        self.source_end = NO_OFFSET
        """The source's high watermark, or -1 before the first report."""
        self.problem: str | None = None
        """Why the copier has stopped this partition."""
        self.metadata_problem: str | None = None
        """Why the copier fails to copy group offsets, settings, ACLs or quotas. It tells a topic's first partition."""
        self.reported_at: float | None = None
        """When a copier last reported, in monotonic seconds, unless it has left since."""
        self._caught_up_at: float | None = None

    def follow(self, setting: str) -> None:
        """Apply the topic's mark. One that a later release wrote allows no write at all."""
        try:
            mark = MirrorMark.parse(setting)
        except ConfigError:
            self.is_copying = self.is_promoting = False
            return
        self.is_copying, self.is_promoting = mark.state == COPYING, mark.state == PROMOTING
        self.source_cluster_id = mark.cluster_id

    def note_progress(self, source_end: int, high_watermark: int, now: float) -> None:
        """Record a copy that succeeded. `now` is in monotonic seconds."""
        self.source_end, self.problem = source_end, None
        if high_watermark >= source_end or self._caught_up_at is None:
            self._caught_up_at = now

    def is_unattended(self, now: float) -> bool:
        return self.reported_at is None or now - self.reported_at > SILENCE_SECONDS

    def lag_seconds(self, now: float) -> float:
        """Return the time since the copy was last complete, or else since the first report or call."""
        if self._caught_up_at is None:
            self._caught_up_at = now
        return now - self._caught_up_at


def refuse_write(topic: str) -> PolicyViolation:
    """Return the error for a change to a mirrored topic. Clients do not retry it."""
    return PolicyViolation(f"The topic {topic} is a read-only mirror; `ottla mirror promote` makes it writable.")
