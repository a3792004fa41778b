"""`Client`: the life cycle of a simulated application, and the requests that several kinds of them send."""

import asyncio

from ottla import errors
from ottla.common.records.reading import decode
from ottla.model import IsolationLevel
from tests.simulation.model import Violation, require
from tests.simulation.network import Connection, check
from tests.support.batches import batch

GROUP, TRANSACTION = 0, 1
FETCH_BYTES = 16_000
"""Larger responses use sendfile, which needs real descriptors."""


class TopicDeleted(Exception):
    """The operation is abandoned, because its topic is being deleted."""


def check_exists(partition):
    if partition.topic.is_deleted:
        raise TopicDeleted


def topics_field(partition, **fields):
    """Return a request's list of topics for one partition, under the field names of every API."""
    check_exists(partition)
    name, index = partition.topic.name, partition.index
    entries = [{"index": index, "partition": index, "partition_index": index, **fields}]
    names = {"name": name, "topic": name, "topic_id": partition.topic.topic_id}
    return [{**names, "partitions": entries, "partition_data": entries, "partition_indexes": [index]}]


def encode_writes(writes, sequence, is_transactional):
    return batch(
        *(None if write.is_tombstone else b"%d" % write.serial for write in writes),
        headers=(("serial", b"%d" % writes[0].serial),) if writes[0].is_tombstone else (),
        keys=[write.key for write in writes],
        timestamp_ms=writes[0].timestamp_ms,
        producer=writes[0].producer and (*writes[0].producer, sequence),
        is_transactional=is_transactional,
    )


class Client:
    """Repeats `step` until it is killed. Subclasses keep what a process would forget in `reset`."""

    RESETTING_ERRORS = ()
    """Errors after which the application starts again. Any other that is not retriable is a violation."""
    PAUSE_SECONDS = 4
    USES_JAFKA_TOPIC = True

    def __init__(self, world, name):
        self.world = world
        self.random = world.random
        self.model = world.model
        self.name = name
        self.connection = Connection(world, name)
        self.call = self.connection.call
        self.last_error = None
        self.is_idle = False
        self._progress = asyncio.Event()
        self._task = None
        self.reset()

    def reset(self):
        """Forget the state of the previous process."""

    async def step(self):
        raise NotImplementedError

    @property
    def is_alive(self):
        return self._task is not None

    def start(self):
        self.reset()
        self.resume()

    def resume(self):
        """Continue after `finish`, as an application that was idle."""
        self.is_idle = False
        self._task = self.world.loop.spawn(self._run())

    def kill(self):
        if self._task is not None:
            self.world.trace(self.name, "dies")
            self._task.cancel()
            self._task = None
        self.connection.close()

    async def wait_for_progress(self):
        self._progress.clear()
        await self.must_finish(self._progress.wait())

    async def finish(self):
        """Stop after one more successful step."""
        await self.wait_for_progress()
        self.kill()
        self.is_idle = True

    async def must_finish(self, awaitable):
        return await self.world.within_limit(awaitable, "no progress", lambda: f"{self.name}: {self.last_error!r}")

    async def _run(self):
        while True:
            await asyncio.sleep(self.random.uniform(0, 2 * self.PAUSE_SECONDS))
            try:
                await self.step()
                self._progress.set()
            except (TopicDeleted, *self.RESETTING_ERRORS) as error:
                self.last_error = error
                self.reset()
            except errors.KafkaError as error:
                self.last_error = error
                if not error.retriable:
                    raise Violation("unexpected error", f"{self.name}: {error!r}") from error

    async def retry(self, operation, *arguments, **named):
        """Repeat an operation for as long as its errors are retriable."""
        backoff = 0.3
        while True:
            try:
                return await operation(*arguments, **named)
            except errors.KafkaError as error:
                self.last_error = error
                if not error.retriable:
                    raise
            await asyncio.sleep(backoff)
            backoff = min(3 * backoff, 10)

    async def must(self, operation, *arguments, **named):
        """Retry an operation that must succeed, now that there are no faults."""
        return await self.must_finish(self.retry(operation, *arguments, **named))

    def choose_partition(self):
        """Prefer the first partitions, so that the others are first used late."""
        partitions = [one for one in self.model.partitions() if self.USES_JAFKA_TOPIC or not one.topic.is_jafka]
        return partitions[int(len(partitions) * self.random.random() ** 2)]

    async def find_coordinator(self, key_type, key):
        check((await self.call("FIND_COORDINATOR", 3, key_type=key_type, key=key)).error_code)

    def new_writes(self, partition, count=1, *, age_ms=0, producer=None, transaction=None):
        timestamp_ms = self.world.loop.wall_ms() - age_ms
        keys = [None if partition.topic.is_jafka else b"%d" % self.random.randrange(6) for _ in range(count)]
        writes = [partition.new_write(timestamp_ms, key, producer, transaction) for key in keys]
        writes[0].is_tombstone = partition.topic.is_compacted and self.world.chance(0.2)
        return writes

    async def produce(self, partition, writes, **options):
        await self.produce_to_several({partition: writes}, **options)

    async def produce_to_several(self, writes_by_partition, *, sequence=-1, version=13, transactional_id=None):
        """Send one request for partitions of one topic, and raise the first error after noting all successes."""
        topics = [
            topics_field(partition, records=encode_writes(writes, sequence, transactional_id is not None))[0]
            for partition, writes in writes_by_partition.items()
        ]
        topic = topics[0] | {"partition_data": [one["partition_data"][0] for one in topics]}
        response = await self.call(
            "PRODUCE", version, transactional_id=transactional_id, acks=-1, timeout_ms=30_000, topic_data=[topic]
        )
        results = response.responses[0].partition_responses
        for (partition, writes), result in zip(writes_by_partition.items(), results, strict=True):
            check_exists(partition)
            if not result.error_code:
                for offset, write in enumerate(writes, result.base_offset):
                    partition.observe_offset(write, offset)
                    write.is_acknowledged = True
                self.world.durability.check_records(partition, [write.offset for write in writes])
        for result in results:
            check(result.error_code)

    async def append(self, partition, count=1):
        """Produce new records without a producer id."""
        await self.produce(partition, self.new_writes(partition, count))

    async def list_offset(self, partition, timestamp, isolation_level=0):
        topics = topics_field(partition, timestamp=timestamp)
        response = await self.call("LIST_OFFSETS", replica_id=-1, isolation_level=isolation_level, topics=topics)
        check_exists(partition)
        (result,) = response.topics[0].partitions
        check(result.error_code)
        return result.offset

    async def fetch(self, partition, offset, *, max_bytes=FETCH_BYTES, max_wait_ms=0):
        """Read committed records and check them. Returns the next offset to fetch, and the records."""
        known_end_offset, known_deleted_to = partition.end_offset, partition.deleted_to
        topics = topics_field(partition, fetch_offset=offset, partition_max_bytes=max_bytes)
        response = await self.call("FETCH", isolation_level=1, min_bytes=1, max_wait_ms=max_wait_ms, topics=topics)
        check_exists(partition)
        (result,) = response.responses[0].partitions
        if not result.error_code:
            partition.observe_start(result.log_start_offset, known_deleted_to)
        return await self.observe_fetch(partition, offset, result, known_end_offset)

    async def observe_fetch(self, partition, offset, result, known_end_offset):
        if result.error_code == errors.OffsetOutOfRange.code:
            return await self.list_offset(partition, -2), []
        check(result.error_code)
        partition.observe_bounds(result.log_start_offset, result.high_watermark, known_end_offset)
        decoded = decode(
            result.records or b"",
            offset,
            result.high_watermark,
            isolation_level=IsolationLevel.READ_COMMITTED,
            aborted_transactions=[(one.producer_id, one.first_offset) for one in result.aborted_transactions or ()],
        )
        next_offset = decoded.next_fetch_offset if result.records else max(offset, result.last_stable_offset)
        require(next_offset > offset or not result.records, "unreadable batch", partition, offset)
        partition.observe_range(range(offset, next_offset), decoded.records)
        return next_offset, decoded.records

    async def commit_offset(self, group_id, partition, **member):
        check_exists(partition)
        commit = partition.new_commit(group_id)
        metadata = f"<{commit.serial}>"
        topics = topics_field(partition, committed_offset=commit.serial, committed_metadata=metadata)
        response = await self.call("OFFSET_COMMIT", 9, group_id=group_id, topics=topics, **member)
        check(response.topics[0].partitions[0].error_code)
        commit.is_acknowledged = True
        if not partition.topic.is_deleted:
            self.world.durability.check_commit(metadata)

    async def check_committed_offsets(self, group_id, topic):
        partitions = list(topic.partitions)
        topics = [{"name": topic.name, "partition_indexes": [one.index for one in partitions]}]
        response = await self.call("OFFSET_FETCH", 7, group_id=group_id, topics=topics, require_stable=True)
        check_exists(partitions[0])
        if response.error_code:
            await self.find_coordinator(GROUP, group_id)
        check(response.error_code)
        for result in response.topics[0].partitions:
            check(result.error_code)
            partitions[result.partition_index].observe_committed_offset(group_id, result.committed_offset)
