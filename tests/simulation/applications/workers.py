"""Applications that take jobs from a share group."""

import asyncio

from ottla.client import ShareConsumer
from ottla.common.protocol.messages.share_acknowledge import ShareAcknowledgeRequest
from ottla.errors import KafkaError, UnknownTopicId, UnknownTopicOrPartition
from ottla.model import AcknowledgeType
from tests.simulation.applications.members import Gap
from tests.simulation.applications.process import Application, Bug
from tests.simulation.applications.stage import LOCK_SECONDS
from tests.simulation.model import require


class Queue:
    """A share group. Jobs are keyed by topic id, partition and offset."""

    def __init__(self, name, topics):
        self.name = name
        self.topics = topics
        self.done = set()
        self.confirmed = set()
        """The jobs whose acceptance the broker has confirmed."""


class Worker(Application):
    EXPECTED_ERRORS = (UnknownTopicOrPartition, UnknownTopicId)

    def __init__(self, queue, stage, name):
        super().__init__(stage, name)
        self.queue = queue

    async def main(self):
        async with ShareConsumer(self.address, group=self.queue.name, cluster=self.cluster) as consumer:
            await consumer.subscribe(self.queue.topics)
            while not self.is_stopping:
                began = self.loop.now
                try:
                    await self.serve(consumer)
                except (KafkaError, Bug) as error:
                    self.tolerate(error, began - 2 * LOCK_SECONDS)

    async def serve(self, consumer):
        await asyncio.sleep(self.random.uniform(0, 5))
        began = self.loop.now
        try:
            async with asyncio.timeout(self.random.uniform(0, 0.01) if self.misbehaves(0.1) else None):
                records = await consumer.next_batch(400, max_records=self.random.choice((1, 5, 20)))
        except TimeoutError:
            return
        jobs = [self._observe(record) for record in records]
        for record, (source, job) in zip(records, jobs, strict=True):
            warnings = len(self.warnings)
            async with consumer.processing(record):
                await asyncio.sleep(LOCK_SECONDS + 5 if self.misbehaves(0.03) else self.random.choice((0, 0.1)))
                self.maybe_fail(0.03)
                self.queue.done.add(job)
            if not any("delivered again: cannot" in warning for warning in self.warnings[warnings:]):
                self.queue.confirmed.add(job)
            elif not self.stage.was_disturbed(began - LOCK_SECONDS):
                require(source.topic.is_deleted or record.offset < source.trimmed_to, "lost lock", self, record)

    def _observe(self, record):
        self.trace("got", record)
        source = self.stage.source_of(record.topic, record.partition, record)
        job = (source.topic.topic_id, source.index, record.offset)
        require(job not in self.queue.confirmed, "accepted record delivered again", self, record)
        return source, job

    def on_request(self, request):
        for log, batch in acknowledgements_of(request) if isinstance(request, ShareAcknowledgeRequest) else ():
            check_settled(self, log, batch)


def acknowledgements_of(request):
    """Return the log and the batch of each acknowledgement in a ShareAcknowledge or ShareFetch request."""
    rows = [((topic.topic_id, row.partition_index), row) for topic in request.topics for row in topic.partitions]
    return [(log, batch) for log, row in rows for batch in row.acknowledgement_batches]


def check_settled(worker, log, batch):
    """An offset that is settled without its job being done must hold no record."""
    offsets = range(batch.first_offset, batch.last_offset + 1)
    if batch.acknowledge_types == [AcknowledgeType.GAP]:
        worker.stage.gaps.append(Gap(worker, worker.loop.now, log, offsets, is_reported=False, is_start=False))
    elif batch.acknowledge_types == [AcknowledgeType.ACCEPT]:
        unfinished = [offset for offset in offsets if (*log, offset) not in worker.queue.done]
        require(not unfinished, "accepted unfinished work", worker, unfinished)
