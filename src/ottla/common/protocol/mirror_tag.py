"""The tagged field that turns a Produce request into one of the mirror's. `protocol.mirror` declares its content."""

from collections.abc import Sequence
from typing import Final

from ottla.common.protocol.schema import UnknownTag

MIRROR_TAG: Final = 20_300
"""Far above Kafka's tags, which count from 0."""


def find_payload(tags: Sequence[UnknownTag]) -> bytes | None:
    """Return the content of the mirror's tagged field, if it is among `tags`."""
    return next((one.data for one in tags if one.tag == MIRROR_TAG), None)
