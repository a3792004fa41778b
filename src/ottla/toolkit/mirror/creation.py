"""Creates a mirror on the target, or finds out whether the target would."""

from collections.abc import Mapping

from ottla.client.admin.admin import NewTopic
from ottla.client.network.metadata import TopicInfo
from ottla.common.config.mirror_mark import MirrorMark
from ottla.common.config.topic_settings import MIRROR
from ottla.errors import InvalidReplicationFactor, KafkaError, TopicAlreadyExists
from ottla.model import format_uuid
from ottla.toolkit.mirror.model import wall_ms
from ottla.toolkit.mirror.side import Side


async def create_mirror(
    source: Side, target: Side, original: TopicInfo, settings: Mapping[str, str] | None = None, *, is_dry: bool = False
) -> str | None:
    """Return why the target refuses the mirror, if it does. Raises a `KafkaError` that is worth a retry."""
    mark = MirrorMark(source.cluster_id, format_uuid(original.topic_id), source.address, complete_ms=wall_ms())
    configs = {**(settings or {}), MIRROR: mark._replace(is_first_pass=True).format()}
    new = NewTopic(original.name, len(original.partitions), configs=configs)
    result = (await target.admin.create_topics([new], validate_only=is_dry, return_errors=True))[original.name]
    if not isinstance(result, KafkaError) or isinstance(result, TopicAlreadyExists):
        return None
    if result.retriable:
        raise result
    remedy = "; check its default.replication.factor" if isinstance(result, InvalidReplicationFactor) else ""
    return f"cannot be created on the target: {result}{remedy}"
