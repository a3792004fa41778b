"""Names the topics that cutting the metadata log loses."""

from __future__ import annotations

from collections.abc import Iterator

from ottla.broker.metadata.refusal import MetadataRefused
from ottla.broker.metadata.state import MetadataState
from ottla.errors import KafkaError
from ottla.model import ZERO_TOPIC_ID
from ottla.protocol.primitives import DecodeError
from ottla.storage.fs.files import FileSystem
from ottla.storage.logdir.checkpoint_files import read_topic_id
from ottla.storage.logdir.directory import LogDirectory
from ottla.storage.tools.finding import Finding
from ottla.storage.tools.repair_metadata import MetadataRepair


def find_lost_topics(filesystem: FileSystem, path: str, plan: MetadataRepair) -> Iterator[Finding]:
    """Yield the partitions in a log directory that the metadata does not have after the cut. Raises `OSError`."""
    try:
        state = _replay_kept(filesystem, plan)
    except (KafkaError, MetadataRefused, DecodeError) as error:
        yield Finding(plan.path, f"the lost topics cannot be listed: {error}")
        return
    directory = LogDirectory(filesystem, path)
    for partition in sorted(directory.partitions()):
        topic, log_path = state.topic(partition.topic), directory.partition_path(partition)
        if topic is None:
            problem = "its topic is lost"
        elif read_topic_id(filesystem, log_path) not in (topic.topic_id, ZERO_TOPIC_ID):
            problem = "its topic is lost, and a deleted one of the same name returns"
        elif partition.partition >= len(topic.partitions):
            problem = "its topic loses this partition"
        else:
            continue
        yield Finding(log_path, f"{problem}; the files are kept, but not served")


def _replay_kept(filesystem: FileSystem, plan: MetadataRepair) -> MetadataState:
    state = MetadataState("", -1)
    for batch in plan.kept_batches(filesystem):
        for record in () if batch.is_control else batch.records():
            state.replay(record.value or b"")
    return state
