"""The value of the topic setting `ottla.mirror`, which marks a topic as the copy of one in another cluster."""

import json
from collections.abc import Iterable
from typing import Final, NamedTuple

from ottla.common.config.values import ConfigError

VERSION: Final = 1

COPYING: Final = "copying"
"""The topic accepts copied batches and no other writes."""
PROMOTING: Final = "promoting"
"""The topic accepts only the markers that abort its open transactions."""
MAX_DIVERGED: Final = 2_000
"""The most partitions that a mark lists, since a setting has at most 32,767 bytes."""


class MirrorMark(NamedTuple):
    """Where a mirrored topic comes from, and what it accepts.

    Attributes:
        cluster_id: The source's cluster id.
        topic_id: The source's topic id, as text.
        address: The source's bootstrap addresses. Credentials are never stored.
        state: `COPYING` or `PROMOTING`.
        complete_ms: For a compacted topic, a time at which the copy had missed no tombstone or marker.
        diverged: Partitions whose records the source has lost. A copier lists only those of a compacted topic.
        is_first_pass: Whether the copy has never been complete. Left out once false, so that older brokers can read it.
    """

    cluster_id: str
    topic_id: str
    address: str = ""
    state: str = COPYING
    complete_ms: int = 0
    diverged: tuple[int, ...] = ()
    is_first_pass: bool = False

    def with_diverged(self, partitions: Iterable[int]) -> MirrorMark:
        """Return the mark with these partitions added to `diverged`."""
        return self._replace(diverged=tuple(sorted({*self.diverged, *partitions})[:MAX_DIVERGED]))

    def format(self) -> str:
        """Return the setting's value."""
        return json.dumps({"version": VERSION, **self._asdict()}, separators=(",", ":"))

    @classmethod
    def parse(cls, text: str) -> MirrorMark:
        """Read the setting's value. Raises `ConfigError` if it is invalid or has another version."""
        try:
            fields = json.loads(text)
            version = fields.pop("version")
        except ValueError, TypeError, KeyError, AttributeError, RecursionError:
            raise _invalid() from None
        if version != VERSION:
            raise ConfigError(f"ottla.mirror has version {version!r} (expected {VERSION}); use a newer Ottla")
        try:
            mark = cls(**{**fields, "diverged": tuple(fields.get("diverged", ()))})
        except TypeError:
            raise _invalid() from None
        has_texts = all(isinstance(one, str) for one in (mark.cluster_id, mark.topic_id, mark.address))
        has_numbers = all(isinstance(one, int) for one in (mark.complete_ms, mark.is_first_pass, *mark.diverged))
        if not has_texts or not has_numbers or mark.state not in (COPYING, PROMOTING):
            raise _invalid()
        return mark


def _invalid() -> ConfigError:
    return ConfigError("ottla.mirror has an invalid value; only `ottla mirror` should set it")
