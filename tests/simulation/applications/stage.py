"""`Stage`: what the applications of a run share, and the patches that put the client on simulated time."""

import asyncio
import logging
import math
import random
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

from tests.simulation.applications.network import LISTENERS, Network
from tests.simulation.loop import PROCESS
from tests.simulation.model import Violation

STEADY, LATE, FICKLE = "steady", "late", "fickle"
"""A topic that always exists, one that appears, and one that is deleted and created again."""
VIEW_KEY = b"view"
"""The prefix of the keys that the model checks in a view. Each belongs to one partition."""
SESSION_SECONDS = 8
MAX_POLL_SECONDS = 30
LOCK_SECONDS = 15
SHORT_TIMEOUTS = {
    "group.consumer.min.session.timeout.ms": 1000,
    "group.consumer.session.timeout.ms": SESSION_SECONDS * 1000,
    "group.consumer.min.heartbeat.interval.ms": 1000,
    "group.consumer.heartbeat.interval.ms": 3000,
    "group.share.record.lock.duration.ms": LOCK_SECONDS * 1000,
    "offsets.retention.minutes": 10_080,
}
AFTERMATH_SECONDS = 60
"""How long a fault may still explain an error or a removal, since requests and sessions must time out first."""
SHARE_MODULES = ("consumer", "locks", "member", "session")


class Stage:
    def __init__(self, world, settings=SHORT_TIMEOUTS):
        """Must precede the broker's start."""
        world.settings |= LISTENERS | settings
        self.world = world
        self.network = Network(world)
        self.is_wild = True
        """Whether applications stall, fail and exit."""
        self.has_keys = False
        """Whether writers give most records one of a few keys."""
        self.has_views = False
        """Whether writers use keys with the prefix `VIEW_KEY`, and delete some of them."""
        self.has_batches = False
        """Whether most workers have a `Batched` handler, and writers send enough to fill it."""
        self.has_signals = False
        """Whether members that poll are often stopped with a record in hand."""
        self.has_eager_tasks = False
        """Whether the applications' tasks start as under `asyncio.eager_task_factory`."""
        self.disturbed_until = -1
        self.processes = []
        self.topics = []
        """Every topic that has existed."""
        self.writable = []
        self.deleted_ids = set()
        """Of the topics whose deletion the broker has confirmed."""
        self.requested_at = {}
        """When the operator first asked for each log. It may exist long before the operator learns that."""
        self.gaps = []
        """Offsets that a consumer passed over. They are judged at the end, when every log is known."""

    def was_disturbed(self, since):
        """Whether a fault of the broker or the network may have had an effect since this time."""
        return self.disturbed_until + AFTERMATH_SECONDS >= since and self.disturbed_until >= 0

    def topic_id(self, name):
        """The id of the latest topic of this name."""
        return next((topic.topic_id for topic in reversed(self.topics) if topic.name == name), None)

    def logs(self, *, only_writable=False):
        """Return the topic id and the index of each partition."""
        topics = self.writable if only_writable else self.topics
        return {(topic.topic_id, one.index) for topic in topics for one in topic.partitions}

    def lasting_logs(self):
        """Return the model's partitions that are never deleted, by topic id and index."""
        topics = [topic for topic in self.topics if topic.name != FICKLE]
        return {(topic.topic_id, one.index): one for topic in topics for one in topic.partitions}

    def surviving(self, log, offset, leader_epoch):
        """Return where a position is in the real log. It differs after records that an unclean election removes."""
        cluster = self.network.cluster
        return cluster.logs[log].surviving(offset, leader_epoch) if cluster and log in cluster.logs else offset

    def known_ends(self):
        """Return, for each lasting log, an offset that a read until the end must reach if it begins now."""
        cluster = self.network.cluster
        return {
            log: cluster.lowest_end(log) if cluster else one.stable_offset for log, one in self.lasting_logs().items()
        }

    def source_of(self, topic_name, index, record):
        """Check a record that a consumer has returned, and find the model's partition that holds it."""
        for topic in self.topics:
            for partition in topic.partitions:
                if (topic.name, partition.index) == (topic_name, index) and int(record.value) in partition.writes:
                    partition.observe_record(record)
                    return partition
        raise Violation("invented record", f"{topic_name}-{index} {record}")

    @contextmanager
    def patched(self):
        loop = self.world.loop
        with ExitStack() as stack:
            for name in SHARE_MODULES:
                stack.enter_context(patch(f"ottla.client.share.{name}.real_monotonic", loop.time))
            stack.enter_context(patch("ottla.client.group.lease._now", loop.time))
            stack.enter_context(patch("ottla.client.consumer.poller.YIELD_SECONDS", math.inf))  # it uses real time
            stack.enter_context(patch("ottla.client.consumer.backlog.CHECK_MS", 2000))  # idle checks cost CPU time
            stack.enter_context(patch("ottla.client.view.follower.CHECK_SECONDS", 1))
            stack.enter_context(patch.object(loop, "create_connection", self.network.create_connection))
            stack.enter_context(patch("ottla.client.network.dialer.ip_addresses_of", self.network.ip_addresses_of))
            stack.enter_context(patch.object(logging.getLogger("ottla.client"), "handlers", [_ClientLog()]))
            stack.callback(random.setstate, random.getstate())
            random.seed(self.world.random.random())
            loop.set_task_factory(_create_task)
            yield


def _create_task(loop, coroutine, **options):
    """A killed process keeps its tasks, because collecting them would run their `finally` blocks."""
    process = PROCESS.get()
    tasks = getattr(process, "tasks", None)
    if tasks is None:
        return asyncio.Task(coroutine, loop=loop, **options)
    task = asyncio.Task(coroutine, loop=loop, **{"eager_start": process.stage.has_eager_tasks} | options)
    tasks[task] = None
    task.add_done_callback(tasks.pop)
    return task


class _ClientLog(logging.Handler):
    def emit(self, record):
        warnings = getattr(PROCESS.get(), "warnings", None)
        if warnings is not None and record.levelno >= logging.WARNING:
            warnings.append(record.getMessage())
