"""Names the topics that a cut of the metadata log, or an older copy of it, loses.

The broker keeps the files of such a topic, but neither serves them nor applies retention to them. If a topic of the
same name is created, the old directories get the suffix `-stray`.
"""

from collections.abc import Iterator
from contextlib import suppress

from ottla.common.protocol.primitives import DecodeError
from ottla.errors import KafkaError
from ottla.model import METADATA_TOPIC, ZERO_TOPIC_ID
from ottla.server.broker.metadata.refusal import MetadataRefused
from ottla.server.broker.metadata.state import MetadataState
from ottla.server.engines.expected_logs import replay_batches
from ottla.server.storage.fs.file_names import CUT_MARKER
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.logdir.checkpoint_files import read_topic_id
from ottla.server.storage.logdir.directory import LocalLogDirectory
from ottla.server.storage.logdir.metadata_progress import MetadataProgress, read_progress
from ottla.server.storage.tools.finding import Finding
from ottla.server.storage.tools.repair_metadata import MetadataRepair, plan_metadata_repair


def find_lost_topics(filesystem: FileSystem, path: str, plan: MetadataRepair) -> Iterator[Finding]:
    """Yield the partitions in a log directory that the metadata does not have after the cut. Raises `OSError`."""
    try:
        state = _replay_kept(filesystem, plan)
    except (KafkaError, MetadataRefused, DecodeError) as error:
        yield Finding(plan.path, f"the lost topics cannot be listed: {error}")
    else:
        yield from _logs_without_topic(filesystem, path, state)


def _logs_without_topic(filesystem: FileSystem, path: str, state: MetadataState) -> Iterator[Finding]:
    directory = LocalLogDirectory(filesystem, path)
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


def find_outdated(filesystem: FileSystem, path: str) -> Iterator[Finding]:
    """Report an intact metadata log that is older than the rest of its log directory. Raises `OSError`."""
    known, log_path = read_progress(filesystem, [path]), f"{path}/{METADATA_TOPIC}-0"
    if not known.end_offset or filesystem.exists(f"{log_path}/{CUT_MARKER}"):
        return
    plan = plan_metadata_repair(filesystem, log_path)
    if plan.cause is None:
        with suppress(KafkaError, MetadataRefused, DecodeError):  # startup reports it
            state = _replay_kept(filesystem, plan)
            if MetadataProgress(plan.end_offset, state.next_producer_id).is_behind(known):
                yield Finding(log_path, "is an older copy than the rest of the directory")
                yield from _logs_without_topic(filesystem, path, state)


def _replay_kept(filesystem: FileSystem, plan: MetadataRepair) -> MetadataState:
    state = MetadataState("", -1)
    replay_batches(state, plan.kept_batches(filesystem))
    return state
