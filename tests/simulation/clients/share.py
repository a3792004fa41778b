"""Share groups: their workers, and the rules for deliveries and acknowledgements."""

import math
from dataclasses import dataclass

from ottla import errors
from ottla.common.records.batch import split_batches
from tests.simulation.clients.client import topics_field
from tests.simulation.clients.consumers import ConsumerMember, Group
from tests.simulation.model import COMMITTED, require
from tests.simulation.network import check

ACCEPT, RELEASE, REJECT = 1, 2, 3
GROUP_RESOURCE = 32
DELIVERY_LIMIT = 5
LOCK_SECONDS = 30
SETTINGS = {"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}


@dataclass
class Delivery:
    """The latest one of a record."""

    count: int
    serial: int
    sent_at: float
    worker: ShareWorker
    session: tuple
    """What must stay the same for the lock to last."""
    outcome: int | None = None
    """The acknowledgement that was sent."""
    confirmed_at: float = math.inf

    @property
    def is_locked(self):
        is_due = self.worker.world.loop.now >= self.sent_at + LOCK_SECONDS
        return not is_due and self.session == self.worker.session and all(self.session)


class ShareGroup(Group):
    has_offsets = False

    def __init__(self, world, name, topic_name, size):
        super().__init__(world, name, ShareWorker, topic_name, size)
        self.is_configured = False
        self.deliveries = {}
        self.settled = set()
        """The partitions and offsets for which an acceptance or rejection was sent."""
        self.finished = {}
        """When the acceptance or rejection of each partition and offset was confirmed."""
        self.lost_fetches = []
        """The serial numbers at which fetches ended without a response. Each may have used up a delivery attempt."""

    async def check_liveness(self):
        """Every live member has a partition, and every record was delivered until it was settled or out of attempts."""
        assignments, partitions = self.assignments(), self.partitions()
        if not assignments or not partitions:
            return
        is_fair = all(assignments) and set().union(*assignments) == set(partitions)
        require(is_fair, "unfair assignment", self.name, assignments, "of", partitions)
        for partition in partitions:
            start_offset = max(partition.start_offset, partition.trimmed_to)
            for offset, write in partition.by_offset.items():
                if offset >= start_offset and (partition, offset) not in self.settled:
                    last = self.deliveries.get((partition, offset))
                    count, since = (0, write.serial) if last is None else (last.count, last.serial)
                    is_exhausted = count + sum(serial > since for serial in self.lost_fetches) >= DELIVERY_LIMIT
                    is_exempt = write.transaction.state != COMMITTED or partition.may_be_compacted(offset)
                    require(is_exhausted or is_exempt, "undelivered record", self.name, partition, write)


class ShareWorker(ConsumerMember):
    API = "SHARE_GROUP_HEARTBEAT"

    def reset(self):
        super().reset()
        self.uses_pattern = False
        self.session_epoch = 0
        self.session_partitions = []
        self.session_id = None

    @property
    def session(self):
        """Locks end with the session or its connection, and when a disk error makes the broker load its state again."""
        return self.session_id, self.connection.transport, 1 + self.world.device.errors

    def owned(self):
        """Workers share their partitions."""
        return set()

    async def leave(self):
        self.session_id = None
        await super().leave()

    async def heartbeat(self):
        if not self.group.is_configured:
            configs = [{"name": name, "value": value} for name, value in SETTINGS.items()]
            resource = {"resource_type": GROUP_RESOURCE, "resource_name": self.group.name, "configs": configs}
            check((await self.call("INCREMENTAL_ALTER_CONFIGS", resources=[resource])).responses[0].error_code)
            self.group.is_configured = True
        await super().heartbeat()

    async def consume(self, partitions):
        acquired = await self.acquire(partitions, self.random.choice((3, 500, 500)))
        for partition, offsets in acquired.items():
            if self.group.is_finishing:
                await self.acknowledge(partition, offsets)
            elif self.world.chance(0.7):  # otherwise the locks expire
                await self.acknowledge(partition, offsets, (ACCEPT, ACCEPT, RELEASE, RELEASE, REJECT))

    async def _send_in_session(self, api_name, **fields):
        epoch, self.session_epoch = self.session_epoch, 0
        if not epoch:
            self.session_id = next(self.model.serials)
        response = await self.send(api_name, share_session_epoch=epoch, **fields)
        check(response.error_code)
        self.session_epoch = epoch + 1
        return [result for topic in response.responses for result in topic.partitions]

    async def acquire(self, partitions, max_records):
        """Fetch and check records. Returns the acquired offsets by partition."""
        if partitions != self.session_partitions:
            self.session_epoch, self.session_partitions = 0, partitions
        topic, sent_at = partitions[0].topic, self.world.loop.now
        topics = [{"topic_id": topic.topic_id, "partitions": [{"partition_index": one.index} for one in partitions]}]
        limits = {"max_records": max_records, "batch_size": max_records, "min_bytes": 1, "max_wait_ms": 500}
        results, errors_before = None, self.world.device.errors
        try:
            results = await self._send_in_session("SHARE_FETCH", topics=topics, **limits)
        finally:
            if results is None:
                self.group.lost_fetches.append(next(self.model.serials))
        acquired = {}
        for result in results:
            if result.acquired_records and not topic.is_deleted:
                partition = topic.partitions[result.partition_index]
                acquired[partition] = self._observe_delivery(partition, result, sent_at, errors_before)
        if not acquired:
            check(*(result.error_code for result in results))
        return acquired

    def _observe_delivery(self, partition, result, sent_at, errors_before):
        runs = result.acquired_records
        counts = {one: run.delivery_count for run in runs for one in range(run.first_offset, run.last_offset + 1)}
        offsets, session = list(counts), (*self.session[:2], 1 + errors_before)
        for offset, count in counts.items():
            record = self.group.name, partition, offset
            require(0 < count <= DELIVERY_LIMIT, "delivered too often", *record, count)
            last = self.group.deliveries.get((partition, offset))
            if last is not None and last.outcome is None:
                require(
                    not last.is_locked or sent_at + LOCK_SECONDS < self.world.loop.now,
                    "delivered while locked",
                    *record,
                )
            elif last is not None and last.confirmed_at < sent_at:
                require(count > last.count, "forgotten delivery", *record, last.count, count)
            self.group.deliveries[partition, offset] = Delivery(count, next(self.model.serials), sent_at, self, session)
            finished_at = self.group.finished.get((partition, offset), sent_at + 1)
            require(finished_at > sent_at, "lost acknowledgement", self.group.name, partition, offset)
        for batch in split_batches(result.records):
            for record in () if batch.is_control else batch.records():
                if record.offset in offsets:
                    partition.observe_record(record)
        return offsets

    async def acknowledge(self, partition, offsets, types=(ACCEPT,)):
        chosen = {offset: self.random.choice(types) for offset in offsets}
        batches = [{"first_offset": one, "last_offset": one, "acknowledge_types": [chosen[one]]} for one in offsets]
        topics = topics_field(partition, acknowledgement_batches=batches)
        latest = {offset: self.group.deliveries[partition, offset] for offset in offsets}
        own = {offset: one for offset, one in latest.items() if one.worker is self}
        for offset, delivery in own.items():
            delivery.outcome = chosen[offset]
        self.group.settled.update((partition, offset) for offset in offsets if chosen[offset] != RELEASE)
        (result,) = await self._send_in_session("SHARE_ACKNOWLEDGE", topics=topics)
        if result.error_code in (errors.InvalidRecordState.code, errors.InvalidRequest.code):
            is_locked = len(own) == len(offsets) and all(one.is_locked for one in own.values())
            require(not is_locked or partition.topic.is_deleted, "lock ended too early", self.name, partition, offsets)
            return
        check(result.error_code)
        for delivery in own.values():
            delivery.confirmed_at = self.world.loop.now
        for offset in offsets:
            if chosen[offset] != RELEASE:
                self.group.finished.setdefault((partition, offset), self.world.loop.now)
