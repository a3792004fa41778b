"""Sets a share group up so that it skips no job and runs no aborted one.

The broker decides both by the group's settings. With Kafka's defaults, a group's first fetch from a partition skips the
jobs that are already there, and the jobs of aborted transactions are delivered. So before a member fetches, it gives
the group `SAFE_SETTINGS`, except where the group has a value of its own. It then waits until the leader shows
them. Apache Kafka applies them only later, so the member also waits for that (see `applied_settings.py`), unless the
group already had the settings and has a position in each partition.

A member may lack the permission for that, and most such members do no harm. So it stops only in these cases:

| The group lacks | And | The member stops |
|---|---|---|
| The start | A partition has jobs, no position, and does not require the group | Before it fetches from there |
| The isolation | A job comes from a transaction | When it gets that job, which it releases |

A release uses up a delivery, so a supervisor's restarts could make the broker give the job up. Therefore a member looks
at the next jobs with a plain fetch before it acquires any. Members that are already running still get the job in turn.
The one with the last delivery does not stop, but looks up whether the job was committed.
"""

import asyncio
import shlex
from collections.abc import Collection
from contextlib import suppress
from enum import Enum, auto
from typing import Final

from ottla.client.admin.configs import ConfigResource, ConfigSource
from ottla.client.admin.settings import change_settings, read_settings
from ottla.client.admin.share_groups import ShareGroups
from ottla.client.errors import reworded
from ottla.client.network.cluster import Cluster
from ottla.client.requests.fetch_session import FetchPosition
from ottla.client.requests.list_offsets import require_offsets
from ottla.client.requests.single_fetch import aborted_of, records_of, send_fetch, without_session
from ottla.client.share.applied_settings import AppliedSettings
from ottla.client.share.records import ShareRecord, transactional_offsets
from ottla.common.config.required_groups import parse_groups
from ottla.common.config.topic_settings import REQUIRED_GROUPS
from ottla.common.protocol.messages.fetch import PartitionData
from ottla.common.records.reading import Aborted, RecordReader, split_readable
from ottla.errors import KafkaError, RequestTimedOut
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, NO_LEADER_EPOCH, IsolationLevel, TopicPartition

START: Final = "share.auto.offset.reset"
ISOLATION: Final = "share.isolation.level"
SAFE_SETTINGS: Final = {START: "earliest", ISOLATION: "read_committed"}
LIMIT_SETTING: Final = "share.delivery.count.limit"
DEFAULT_LIMIT: Final = 5

SETUP_SECONDS: Final = 10.0
"""The limit for each step. A session renews no locks meanwhile, and by default they last 30 seconds."""
POSITIONS_SECONDS: Final = 1.0
"""The limit for a lookup that can only save a short wait."""
OPEN_TRANSACTION_MS: Final = 8000
PROPAGATION_SECONDS: Final = 0.05
PEEK_BYTES: Final = 1 << 20


class Verdict(Enum):
    """What to do with a job from a transaction."""

    RUN = auto()
    DISCARD = auto()
    STOP = auto()


class GroupSetup:
    """The set-up of one member, which its sessions share."""

    def __init__(self, cluster: Cluster, group_id: str) -> None:
        self._cluster = cluster
        self._group_id = group_id
        self._group = ConfigResource.group(group_id)
        self._missing = set(SAFE_SETTINGS)
        """The settings for which the group is not known to have a value of its own."""
        self._is_readable = True
        self._limit = DEFAULT_LIMIT
        self._refusal: KafkaError | None = None
        """Why this member cannot set the group up."""
        self._has_lacked_settings = False
        """Whether this member has seen the group without a setting. If the group has it now, the setting is new."""
        self._applied = AppliedSettings(cluster, group_id)
        self._ready_nodes: set[int] = set()

    def is_ready_at(self, node_id: int) -> bool:
        """Return whether a broker is known to apply both settings, so that nothing is left to check."""
        return node_id in self._ready_nodes

    @property
    def may_get_aborted_jobs(self) -> bool:
        return self._refusal is not None and ISOLATION in self._missing

    async def prepare(self, node_id: int, partitions: Collection[TopicPartition]) -> bool:
        """Make the first fetch from some of a leader's partitions safe, or raise `KafkaError`.

        Return False while the leader may not have applied the settings. The session then calls again after a pause, in
        which it can renew its locks.
        """
        try:
            async with asyncio.timeout(SETUP_SECONDS):
                if await self._applied.is_waiting(node_id):
                    return False
                missing = await self._set_up(node_id)
                if await self._needs_wait(node_id, partitions, missing):
                    await self._applied.begin_wait(node_id)
                    if await self._applied.is_waiting(node_id):
                        return False
                if missing:
                    await self._check_partitions(node_id, partitions, missing)
                elif node_id in self._applied.settled_nodes:
                    self._ready_nodes.add(node_id)
                return True
        except TimeoutError:
            raise RequestTimedOut(f"the set-up of share group {self._group_id} has timed out") from None

    async def _needs_wait(self, node_id: int, partitions: Collection[TopicPartition], missing: set[str]) -> bool:
        """Return whether the fetch relies on settings that the leader shows, but may not have applied yet."""
        if node_id in self._applied.settled_nodes or START in missing:
            return False
        if self._has_lacked_settings and not missing:
            return True
        try:
            async with asyncio.timeout(POSITIONS_SECONDS):
                positions = await self._read_positions()
        except KafkaError, TimeoutError:  # one unavailable partition fails the lookup, and must not stop the others
            return True
        return any(partition not in positions for partition in partitions)

    async def _read_positions(self) -> dict[TopicPartition, int]:
        stored = await ShareGroups(self._cluster).offsets(self._group_id)
        return {one: found.start_offset for one, found in stored.items() if found.start_offset is not None}

    async def _set_up(self, node_id: int) -> set[str]:
        """Set what the group lacks, if this member may. Return the settings that are still missing at a broker."""
        missing = await self._read_missing(node_id)
        if missing and self._refusal is None:
            try:
                await change_settings(self._cluster, self._group, {name: SAFE_SETTINGS[name] for name in missing})
            except KafkaError as error:
                self._note_refusal(error)
        while missing and self._refusal is None and (missing := await self._read_missing(node_id)):
            await asyncio.sleep(PROPAGATION_SECONDS)
        return missing

    async def _read_missing(self, node_id: int) -> set[str]:
        try:
            settings = await read_settings(self._cluster, self._group, [*SAFE_SETTINGS, LIMIT_SETTING], node_id)
        except KafkaError as error:
            self._note_refusal(error)
            self._is_readable = False
            return set(SAFE_SETTINGS)
        self._is_readable = True
        self._missing = SAFE_SETTINGS.keys() - {
            name for name, one in settings.items() if one.source is ConfigSource.GROUP
        }
        self._has_lacked_settings |= bool(self._missing)
        if LIMIT_SETTING in settings:
            self._limit = int(settings[LIMIT_SETTING].value or DEFAULT_LIMIT)
        return self._missing

    def _note_refusal(self, error: KafkaError) -> None:
        if error.retriable:
            raise error
        self._refusal = error

    # ---- without the permission

    async def _check_partitions(self, node_id: int, partitions: Collection[TopicPartition], missing: set[str]) -> None:
        positions = await self._read_positions()
        if START in missing:
            await self._check_start([one for one in partitions if one not in positions])
        for partition in positions.keys() & partitions if ISOLATION in missing else ():
            data = await self._peek(node_id, partition, positions[partition], IsolationLevel.READ_UNCOMMITTED, 0)
            if transactional_offsets(split_readable(records_of(data), with_legacy=True)[0]):
                raise self.transaction_error(partition)

    async def _check_start(self, partitions: list[TopicPartition]) -> None:
        """Raise if a first fetch from one of these partitions would skip jobs."""
        level = IsolationLevel.READ_UNCOMMITTED
        starts = await require_offsets(self._cluster, dict.fromkeys(partitions, EARLIEST_TIMESTAMP), level)
        ends = await require_offsets(self._cluster, dict.fromkeys(partitions, LATEST_TIMESTAMP), level)
        for partition in partitions:
            if starts[partition].offset < ends[partition].offset and not await self._is_required_by(partition.topic):
                raise self._error(f"would skip the jobs that are waiting in {partition}")

    async def _is_required_by(self, topic: str) -> bool:
        """Return whether a topic is known to require the group, which then starts at the oldest job anyway."""
        try:
            settings = await read_settings(self._cluster, ConfigResource.topic(topic), [REQUIRED_GROUPS])
        except KafkaError as error:
            if error.retriable:
                raise
            return False
        return any(self._group_id in parse_groups(setting.value) for setting in settings.values())

    async def judge(self, node_id: int, jobs: list[ShareRecord]) -> list[Verdict]:
        """Decide about acquired jobs that come from transactions, while the group `may_get_aborted_jobs`."""
        verdicts = [Verdict.STOP] * len(jobs)
        with suppress(KafkaError, TimeoutError):
            async with asyncio.timeout(SETUP_SECONDS):
                if ISOLATION not in await self._read_missing(node_id):  # an operator has set it since our start
                    return [Verdict.RUN] * len(jobs)
                for index, job in enumerate(jobs):
                    if job.delivery_count >= self._limit:
                        verdicts[index] = await self._look_up(node_id, job)
        return verdicts

    async def _look_up(self, node_id: int, job: ShareRecord) -> Verdict:
        """Find out how a job's transaction has ended, by reading the job as a consumer of committed records."""
        partition = TopicPartition(job.topic, job.partition)
        data = await self._peek(node_id, partition, job.offset, IsolationLevel.READ_COMMITTED, OPEN_TRANSACTION_MS)
        batches, _ = split_readable(records_of(data), with_legacy=True)
        reader = RecordReader(batches[:1], job.offset, aborted=Aborted(aborted_of(data)))
        if reader.next_records():
            return Verdict.RUN
        return Verdict.DISCARD if reader.next_fetch_offset > job.offset else Verdict.STOP

    async def _peek(
        self, node_id: int, partition: TopicPartition, offset: int, level: IsolationLevel, wait_ms: int
    ) -> PartitionData:
        """Read from a partition without acquiring anything. After an error, the result has no records."""
        topic = await self._cluster.topic(partition.topic)
        plan = without_session({partition: FetchPosition(topic.topic_id, offset, NO_LEADER_EPOCH, PEEK_BYTES)})
        connection = await self._cluster.connection_to(node_id)
        fetched = await send_fetch(
            self._cluster, connection, plan, max_bytes=PEEK_BYTES, max_wait_ms=wait_ms, isolation_level=level
        )
        return fetched.partitions.get(partition) or PartitionData()

    def transaction_error(self, partition: TopicPartition) -> KafkaError:
        return self._error(f"would also run aborted jobs of {partition}, which has jobs from transactions")

    def _error(self, harm: str) -> KafkaError:
        """Return the error that stops the member, with the commands for an administrator."""
        assert self._refusal is not None
        group = shlex.quote(self._group_id)
        settings = " ".join(f"{name}={value}" for name, value in SAFE_SETTINGS.items() if name in self._missing)
        change = f"`ottla configs set group {group} {settings}`"
        risk = f"share group {self._group_id} {harm}"
        if self._is_readable:
            return reworded(self._refusal, f"{risk}, and this client may not change that; run {change}")
        message = (
            f"this client may not read its group's settings, so it cannot tell whether {risk}; "
            f"run `ottla acls add USER describe-configs --group {group}`, and if the group lacks these settings, "
            f"also {change}"
        )
        return reworded(self._refusal, message)
