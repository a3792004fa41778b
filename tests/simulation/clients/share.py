"""Share groups: their workers, and the rules for deliveries and acknowledgements."""

from ottla import errors
from ottla.records.batch import split_batches
from tests.simulation.clients.client import topics_field
from tests.simulation.clients.consumers import ConsumerMember, Group
from tests.simulation.model import COMMITTED, require
from tests.simulation.network import check

ACCEPT, RELEASE, REJECT = 1, 2, 3
GROUP_RESOURCE = 32
DELIVERY_LIMIT = 5
SETTINGS = {"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}


class ShareGroup(Group):
    def __init__(self, world, name, topic_name, size):
        super().__init__(world, name, ShareWorker, topic_name, size)
        self.is_configured = False
        self.delivered = set()
        self.finished = {}
        """When the acceptance or rejection of each partition and offset was confirmed."""
        self.lost_fetches = []
        """The serial numbers at which fetches ended without a response. Each may have used up a delivery attempt."""

    async def check_liveness(self):
        """Every live member has a partition, and every record has been delivered."""
        assignments, partitions = self.assignments(), self.partitions()
        if not assignments or not partitions:
            return
        is_fair = all(assignments) and set().union(*assignments) == set(partitions)
        require(is_fair, "unfair assignment", self.name, assignments, "of", partitions)
        for partition in partitions:
            start_offset = max(partition.start_offset, partition.trimmed_to)  # as in Kafka, a crash can undo a trim
            for offset, write in partition.by_offset.items():
                if offset >= start_offset and (partition, offset) not in self.delivered:
                    is_exhausted = sum(serial > write.serial for serial in self.lost_fetches) >= DELIVERY_LIMIT
                    is_exempt = write.transaction.state != COMMITTED or partition.may_be_compacted(offset)
                    require(is_exhausted or is_exempt, "undelivered record", self.name, partition, write)


class ShareWorker(ConsumerMember):
    API = "SHARE_GROUP_HEARTBEAT"

    def reset(self):
        super().reset()
        self.uses_pattern = False
        self.session_epoch = 0
        self.session_partitions = []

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
            if self.world.chance(0.9):  # otherwise the locks expire
                await self.acknowledge(partition, offsets, (ACCEPT, ACCEPT, ACCEPT, ACCEPT, RELEASE, REJECT))

    async def _send_in_session(self, api_name, **fields):
        epoch, self.session_epoch = self.session_epoch, 0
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
        results = None
        try:
            results = await self._send_in_session("SHARE_FETCH", topics=topics, **limits)
        finally:
            if results is None:
                self.group.lost_fetches.append(next(self.model.serials))
        acquired = {}
        for result in results:
            if result.acquired_records and not topic.is_deleted:
                partition = topic.partitions[result.partition_index]
                acquired[partition] = self._observe_delivery(partition, result, sent_at)
        if not acquired:
            check(*(result.error_code for result in results))
        return acquired

    def _observe_delivery(self, partition, result, sent_at):
        offsets = [one for run in result.acquired_records for one in range(run.first_offset, run.last_offset + 1)]
        for offset in offsets:
            finished_at = self.group.finished.get((partition, offset), sent_at + 1)
            require(finished_at > sent_at, "lost acknowledgement", self.group.name, partition, offset)
        for batch in split_batches(result.records):
            for record in () if batch.is_control else batch.records():
                if record.offset in offsets:
                    partition.observe_record(record)
                    self.group.delivered.add((partition, record.offset))
        return offsets

    async def acknowledge(self, partition, offsets, types=(ACCEPT,)):
        chosen = {offset: self.random.choice(types) for offset in offsets}
        batches = [{"first_offset": one, "last_offset": one, "acknowledge_types": [chosen[one]]} for one in offsets]
        topics = topics_field(partition, acknowledgement_batches=batches)
        (result,) = await self._send_in_session("SHARE_ACKNOWLEDGE", topics=topics)
        if result.error_code in (errors.InvalidRecordState.code, errors.InvalidRequest.code):
            return  # the locks have expired, or the share partition was loaded again
        check(result.error_code)
        for offset in offsets:
            if chosen[offset] != RELEASE:
                self.group.finished.setdefault((partition, offset), self.world.loop.now)
