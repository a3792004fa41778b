"""Which ACLs and quotas a mirror's copier has made on this cluster. See `docs/design/mirror.md`.

The cluster also has ACLs and quotas of its own, so the copier may remove only those that it has made. It names each by
a number, which means nothing to the broker. The numbers are stored beside the restore mark, one setting each.
"""

from collections.abc import Iterable
from typing import Final

from ottla.common.config.resource_type import ResourceType
from ottla.server.broker.metadata.create_topics import config_records
from ottla.server.broker.metadata.decision import Decision
from ottla.server.broker.metadata.image import MetadataView
from ottla.server.broker.metadata.restore_mark import NO_BROKER

_PREFIX: Final = "ottla.mirror.copied."


def read_copied_access(view: MetadataView) -> list[int]:
    names = view.configs(ResourceType.BROKER, NO_BROKER)
    return [int(name.removeprefix(_PREFIX)) for name in names if name.startswith(_PREFIX)]


def decide_copied_access(added: Iterable[int], removed: Iterable[int]) -> Decision[None]:
    changes: dict[str, str | None] = {f"{_PREFIX}{number}": None for number in removed}
    changes |= {f"{_PREFIX}{number}": "true" for number in added}
    return Decision(config_records(ResourceType.BROKER, NO_BROKER, changes), None)
