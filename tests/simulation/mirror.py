"""The mirror drill: an invented source is copied and promoted under faults, by two copiers that compete."""

import asyncio
from contextlib import suppress

from ottla import errors
from ottla.common.config.mirror_mark import PROMOTING, MirrorMark
from ottla.common.protocol.mirror import (
    ChangedTopic,
    CopiedPartition,
    MirrorRequest,
    MirrorResponse,
    as_tags,
    from_payload,
)
from ottla.common.protocol.mirror_tag import find_payload
from ottla.common.records.batch import RecordBatch, stamp
from ottla.common.records.control import ControlType, EndTransactionMarker, end_transaction_batch
from ottla.common.records.reading import decode
from ottla.model import PRODUCER_ID_RANGE_BITS, IsolationLevel
from tests.simulation.clients.admin import Admin
from tests.simulation.clients.client import FETCH_BYTES, topics_field
from tests.simulation.faults import Faults
from tests.simulation.loop import DAY
from tests.simulation.model import require
from tests.simulation.network import check
from tests.support.batches import batch

MARK = MirrorMark("source", "topic")
SEALED = MARK._replace(state=PROMOTING)
FIRST_ID = 5 << PRODUCER_ID_RANGE_BITS
"""The source's producer ids, which no earlier producer of the run has."""


class Source:
    """A log with a trimmed start, gaps, and transactions, of which some stay open."""

    def __init__(self, world):
        random = world.random
        self.start = self.end = random.choice((0, 0, 5, 2**31 + 5))
        self.batches, self.open, self.committed = [], {}, {}
        for _ in range(random.randint(3, 15)):
            self.end += random.choice((0, 0, 0, 1, 7))
            producer_id = random.choice((None, FIRST_ID, FIRST_ID + 1))
            if producer_id in self.open and world.chance(0.5):
                self._end_transaction(world, producer_id)
            else:
                self._write(world, producer_id)

    def _write(self, world, producer_id):
        values = {offset: b"%d" % offset * 60 for offset in range(self.end, self.end + world.random.randint(1, 3))}
        options = {} if producer_id is None else {"producer": (producer_id, 0, 0), "is_transactional": True}
        keys = [b"%d" % offset for offset in values]  # distinct, so that compaction keeps every committed value
        self._add(batch(*values.values(), keys=keys, timestamp_ms=world.loop.wall_ms(), **options))
        (self.committed if producer_id is None else self.open.setdefault(producer_id, {})).update(values)

    def _end_transaction(self, world, producer_id):
        marker = EndTransactionMarker(world.random.choice((ControlType.ABORT, ControlType.COMMIT)), 0)
        now_ms = world.loop.wall_ms()
        self._add(end_transaction_batch(marker, producer_id=producer_id, producer_epoch=0, timestamp_ms=now_ms))
        values = self.open.pop(producer_id)
        self.committed |= values if marker.type is ControlType.COMMIT else {}

    def _add(self, data):
        data = bytearray(data)
        stamp(data, self.end, 99)
        self.batches.append(RecordBatch(data))
        self.end = self.batches[-1].next_offset


class Copier(Admin):
    """Sends the requests of `ottla mirror`."""

    def __init__(self, world, name, source, partition):
        super().__init__(world, name)
        self.source = source
        self.partition = partition
        self.acknowledged = 0

    async def request(self, request, records=None):
        topics = topics_field(self.partition, records=records) if request.partitions else []
        response = await self.call(
            "PRODUCE", 13, tags=as_tags(request), acks=-1, timeout_ms=30_000, transactional_id=None, topic_data=topics
        )
        result = from_payload(MirrorResponse, find_payload(response.unknown_tags))
        check(result.error_code, *(row.error_code for topic in response.responses for row in topic.partition_responses))
        return result.partitions[0] if request.partitions else None

    async def describe(self):
        state = await self.request(MirrorRequest(partitions=[CopiedPartition()]))
        require(state.high_watermark >= self.acknowledged, "lost copy", state, "of", self.acknowledged)
        return state

    async def copy_all(self):
        source = self.source
        while self.acknowledged < source.end:
            end = (await self.describe()).log_end
            batches = [one.buffer for one in source.batches if one.base_offset >= end][: self.random.randint(1, 4)]
            copied = CopiedPartition(expected_end=end, source_start=source.start, source_end=source.end)
            with suppress(errors.OffsetOutOfRange):  # the other copier, or a request of ours without a response
                state = await self.request(MirrorRequest(partitions=[copied]), b"".join(batches))
                self.acknowledged = state.high_watermark
            await asyncio.sleep(self.random.uniform(0, 5))

    async def change_mark(self, old, new):
        change = ChangedTopic(
            topic_id=self.partition.topic.topic_id, expected_mark=old.format(), mark=new and new.format()
        )
        with suppress(errors.InvalidUpdateVersion):  # an earlier attempt has succeeded
            await self.request(MirrorRequest(topics=[change]))

    async def promote(self):
        await self.change_mark(MARK, SEALED)
        if (await self.describe()).is_mirror:
            topics = topics_field(self.partition)
            for producer_id in self.source.open:
                marker = {"producer_id": producer_id, "transaction_result": False, "topics": topics}
                response = await self.call("WRITE_TXN_MARKERS", 1, markers=[marker])
                check(response.markers[0].topics[0].partitions[0].error_code)
            await self.change_mark(SEALED, None)

    async def check_writes_are_refused(self):
        records = batch(b"refused", timestamp_ms=self.world.loop.wall_ms())
        topics = topics_field(self.partition, records=records)
        response = await self.call("PRODUCE", 13, transactional_id=None, acks=-1, timeout_ms=30_000, topic_data=topics)
        with suppress(errors.PolicyViolation):
            check(response.responses[0].partition_responses[0].error_code)
            require(False, "write to a mirror")

    async def read_committed(self):
        offset, values = await self.list_offset(self.partition, -2), {}
        while True:
            topics = topics_field(self.partition, fetch_offset=offset, partition_max_bytes=FETCH_BYTES)
            (result,) = (await self.call("FETCH", isolation_level=1, topics=topics)).responses[0].partitions
            check(result.error_code)
            if not result.records:
                return values
            aborted = [(one.producer_id, one.first_offset) for one in result.aborted_transactions or ()]
            level = IsolationLevel.READ_COMMITTED
            found = decode(
                result.records, offset, result.high_watermark, isolation_level=level, aborted_transactions=aborted
            )
            values |= {record.offset: record.value for record in found.records}
            offset = found.next_fetch_offset


async def mirror(world, auditor):
    """The copy has the source's committed records at their offsets, and new producers get ids above the source's."""
    source = Source(world)
    settings = {"ottla.mirror": MARK.format(), "segment.ms": world.random.choice((1, 2**40))}
    if source.end % 2:  # as during an erasure
        settings |= {"cleanup.policy": "compact", "ottla.mirror.eager.compaction": "true"}
    topic = await auditor.must(auditor.create, "mirror", 1, settings)
    first, second = (Copier(world, f"copier{number}", source, topic.partitions[0]) for number in range(2))
    above = MirrorRequest(producer_ids_above=FIRST_ID)
    await _under_faults(world, first.retry(first.request, above))
    await _under_faults(world, first.retry(first.copy_all), second.retry(second.copy_all))
    await first.must(first.check_writes_are_refused)
    await world.loop.leap(world.random.choice((1, 10 * DAY)))  # retention is suspended
    stable = min((offset for values in source.open.values() for offset in values), default=source.end)
    expected = {offset: value for offset, value in source.committed.items() if offset < stable}
    require(await first.must(first.read_committed) == expected, "wrong copy", expected.keys())

    await first.must(first.configure, topic, "retention.ms", -1)
    await _under_faults(world, first.retry(first.promote))
    require(not (await first.must(first.describe)).is_mirror, "lost promotion")
    require(await first.must(first.read_committed) == source.committed, "wrong promotion", source.committed.keys())
    require(await first.must(_new_producer_id, first) > FIRST_ID + 1, "colliding producer id")
    await auditor.must(auditor.delete, topic)
    for copier in (first, second):
        copier.kill()


async def _new_producer_id(client):
    response = await client.call("INIT_PRODUCER_ID", 4, transactional_id=None, transaction_timeout_ms=1)
    check(response.error_code)
    return response.producer_id


async def _under_faults(world, *work):
    tasks, faults = [world.loop.spawn(one) for one in work], Faults(world, world.excluded)
    await faults.inject(world.random.uniform(1, 20))
    faults.heal()
    require(await world.machine.start() is None, "startup failed")
    await asyncio.sleep(max(0, world.threads.busy_until - world.loop.now))
    if world.device.has_failed_sync:  # the only fault that may need a restart
        require(await faults.restart() is None, "startup failed")
    await world.within_limit(asyncio.gather(*tasks), "no progress", lambda: "the mirror")
