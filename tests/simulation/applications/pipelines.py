"""Applications that copy records in transactions: the output has each input exactly once, and in order."""

from ottla.common.protocol.messages.txn_offset_commit import TxnOffsetCommitRequest
from ottla.errors import KafkaError, UnstableOffsetCommit
from tests.simulation.applications.members import Group, Member
from tests.simulation.applications.process import Bug
from tests.simulation.applications.producers import FATAL_ERRORS, new_producer, send
from tests.simulation.model import COMMITTED, Transaction, require


class Pipeline(Group):
    def __init__(self, stage, name, topics, output):
        super().__init__(stage, name, topics)
        self.auto_offset_reset = "earliest"
        self.output = output
        self.sources = {}
        """For the serial number of each output record, the partition and offset of its input."""

    def check_output(self, inputs):
        """Call this once the inputs and the output have been read."""
        copied = {}
        for _, write in sorted(self.output.by_offset.items()):
            if write.transaction.state == COMMITTED:
                source, offset = self.sources[write.serial]
                copied.setdefault(source, []).append(offset)
        for source in inputs:
            offsets = copied.get(source, [])
            require(offsets == sorted(set(offsets)), "not exactly once", self.name, source, "was copied as", offsets)
            for offset, write in source.by_offset.items():
                is_due = write.transaction.state == COMMITTED and offset >= source.trimmed_to
                require(offset in offsets or not is_due, "not exactly once", self.name, source, "lacks", offset)


class Copier(Member):
    EXPECTED_ERRORS = (*Member.EXPECTED_ERRORS, UnstableOffsetCommit)  # a successor's transaction may be long

    def __init__(self, group, stage, name):
        super().__init__(group, stage, name)
        self.commits = "in transactions"
        self.producer = new_producer(self, transactional_id=name)

    async def main(self):
        async with self.producer, self.new_consumer():
            await self.subscribe()
            await self.serve()

    async def handle(self, partition, records):
        if not records:
            return
        began, transaction, output = self.loop.now, Transaction(), self.group.output
        try:
            await self.work()
            async with self.producer.transaction():
                for record in records:
                    write = output.new_write(self.loop.wall_ms(), None, None, transaction)
                    self.group.sources[write.serial] = self.stage.source_of(*partition, record), record.offset
                    await send(self.producer, output, write)
                offsets = {partition: records[-1].offset + 1}
                await self.producer.send_offsets_to_transaction(offsets, self.consumer.group_metadata())
                await self.work()
                self.maybe_fail(0.05)
                transaction.request_commit()
        except FATAL_ERRORS:
            raise
        except (KafkaError, Bug) as error:
            self.tolerate(error, began)
            await self.consumer.seek_to_committed()
            self.tenures = {}
            self.begin_tenures(self.consumer.assignment)
            for tenure in self.tenures.values():
                tenure.is_restarted = True
        else:
            transaction.observe_commit(self)
            self.tenures[partition].in_hand = []

    def on_request(self, request):
        if not isinstance(request, TxnOffsetCommitRequest):
            return super().on_request(request)
        self.check_identity(request)
        for topic in request.topics:
            for row in topic.partitions:
                log = self.stage.topic_id(topic.name), row.partition_index
                self.group.requested[log] = max(row.committed_offset, self.group.requested.get(log, 0))
        return None
