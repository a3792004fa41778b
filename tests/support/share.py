"""A share group on the wire, for any broker that a `WireBroker` is connected to."""

from ottla.common.protocol.apis import API, ApiKey
from ottla.common.protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla.errors import error_for_code
from ottla.model import AcknowledgeType
from ottla.server.broker.runtime.share_state import StateOperation
from ottla.testing.clock import ManualClock
from tests.support.polling import until
from tests.support.wire import on_broker

GAP, ACCEPT, RELEASE, REJECT, RENEW = map(int, AcknowledgeType)
SETTINGS = {
    "offsets.topic.num.partitions": "1",
    "share.coordinator.state.topic.num.partitions": "1",
    "group.share.assignment.interval.ms": "0",
    "group.share.min.record.lock.duration.ms": "1000",
}
FLAGS = [f"{name}={value}" for name, value in SETTINGS.items()]
GROUP_RESOURCE = 32


def build(struct, values):
    """Make a message from nested dictionaries, ignoring names that it has no field for."""
    return struct(
        **{
            field.name: [build(field.of, one) if isinstance(one, dict) else one for one in value]
            if isinstance(value := values[field.name], list)
            else value
            for field in struct.SCHEMA.fields
            if field.name in values
        }
    )


async def call(peer, name, **values):
    api = API[ApiKey[name]]
    return await peer.request(build(api.request, values), api.max_version)


def error_name(code):
    return error_for_code(code).name if code else None


class Queue:
    """A topic and a share group with the same name."""

    def __init__(self, broker, name, topic_id):
        self.broker, self.name, self.topic_id = broker, name, topic_id

    @classmethod
    async def create(cls, broker, settings=None, *, name="q", partitions=1, start=0, configs=None):
        """With `start=None`, the group is not created."""
        queue = cls(broker, name, await broker.create(name, partitions=partitions, configs=configs))

        async def is_ready():
            await broker.request(FindCoordinatorRequest(coordinator_keys=[name]), 6)
            is_loaded = error_name((await queue.describe()).error_code) == "GROUP_ID_NOT_FOUND"
            return is_loaded and not (await broker.list_offset(name, -1)).error_code

        await until(is_ready)
        await queue.configure(settings or {})
        if start is not None:
            await queue.start_at(dict.fromkeys(range(partitions), start))
        return queue

    async def call(self, api, **values):
        return await call(self.broker, api, **{"group_id": self.name} | values)

    async def configure(self, settings):
        configs = [{"name": name, "value": str(value)} for name, value in settings.items()]
        resource = {"resource_type": GROUP_RESOURCE, "resource_name": self.name, "configs": configs}
        (result,) = (await self.call("INCREMENTAL_ALTER_CONFIGS", resources=[resource])).responses
        assert not result.error_code, result.error_message

    async def add(self, *batch_sizes, partition=0):
        for size in batch_sizes:
            await self.broker.append(self.name, *[b"job"] * size, partition=partition)

    async def heartbeat(self, member_id, epoch=0, topics=None, **values):
        topics = [self.name] if epoch == 0 and topics is None else topics
        values |= {"member_id": member_id, "member_epoch": epoch, "subscribed_topic_names": topics}
        return await self.call("SHARE_GROUP_HEARTBEAT", **values)

    async def join(self, member_id, count=1):
        """Heartbeat until the member has `count` partitions."""

        async def is_assigned():
            rows = (await self.heartbeat(member_id)).assignment.topic_partitions
            return sum(len(row.partitions) for row in rows) == count

        await until(is_assigned)

    async def describe(self):
        return (await self.call("SHARE_GROUP_DESCRIBE", group_ids=[self.name])).groups[0]

    async def reset(self, offsets, **values):
        rows = [{"partition_index": number, "start_offset": offset} for number, offset in offsets.items()]
        topics = [{"topic_name": self.name, "partitions": rows}]
        return await self.call("ALTER_SHARE_GROUP_OFFSETS", topics=topics, **values)

    async def start_at(self, offsets, **values):
        """Reset until it succeeds: Kafka's coordinators learn of a new topic later than its leader."""

        async def is_reset():
            response = await self.reset(offsets, **values)
            assert not response.error_code
            return not any(row.error_code for row in response.responses[0].partitions)

        await until(is_reset)

    async def progress(self):
        """Return each partition's start offset and lag."""
        response = await self.call("DESCRIBE_SHARE_GROUP_OFFSETS", groups=[{"group_id": self.name, "topics": None}])
        rows = [row for topic in response.groups[0].topics for row in topic.partitions]
        return {row.partition_index: (row.start_offset, row.lag) for row in rows}

    async def finished(self):
        async def has_no_lag():
            return {lag for _, lag in (await self.progress()).values()} == {0}

        await until(has_no_lag)

    async def delete(self):
        return error_name((await self.call("DELETE_GROUPS", groups_names=[self.name])).results[0].error_code)

    async def state(self, api, runs=(), **values):
        """Call a share state API and return the partition's result."""
        names = "first_offset", "last_offset", "delivery_state", "delivery_count"
        entry = {"state_batches": [dict(zip(names, run, strict=True)) for run in runs], **values}
        response = await self.call(api, topics=[{"topic_id": self.topic_id, "partitions": [entry]}])
        return response.results[0].partitions[0]

    async def worker(self, member_id="a", broker=None):
        return Worker(self, await (broker or self.broker).connect(), member_id)


class Worker:
    """A share session. An acknowledgement is (first offset, last offset, types...)."""

    def __init__(self, queue, peer, member_id):
        self.queue, self.peer, self.member_id = queue, peer, member_id
        self.epoch = 0

    async def send(self, api, acknowledgements=(), partitions=(0,), **values):
        """Return the request's error name, or the partition entries."""
        batches = [{"first_offset": a, "last_offset": b, "acknowledge_types": rest} for a, b, *rest in acknowledgements]
        rows = [{"partition_index": number, "acknowledgement_batches": batches} for number in partitions]
        values = {
            "group_id": self.queue.name,
            "member_id": self.member_id,
            "share_session_epoch": self.epoch,
            "topics": [{"topic_id": self.queue.topic_id, "partitions": rows}],
            "is_renew_ack": any(RENEW in one[2:] for one in acknowledgements),
        } | values
        response = await call(self.peer, api, **values)
        if not response.error_code:
            self.epoch = values["share_session_epoch"] + 1
        return error_name(response.error_code) or [row for topic in response.responses for row in topic.partitions]

    async def fetch(self, max_records=500, *, strict=False, **values):
        """Return the first error name, or the acquired (first offset, last offset, delivery count)."""
        limits = {"max_records": max_records, "batch_size": 500, "min_bytes": 1, "share_acquire_mode": int(strict)}
        self.rows = await self.send("SHARE_FETCH", **limits | values)
        return first_error(self.rows) or [
            (one.first_offset, one.last_offset, one.delivery_count) for row in self.rows for one in row.acquired_records
        ]

    async def ack(self, *acknowledgements, **values):
        return first_error(await self.send("SHARE_ACKNOWLEDGE", acknowledgements, **values))

    async def close(self, *acknowledgements):
        return await self.ack(*acknowledgements, share_session_epoch=-1)


class HeldWrites:
    """Keeps a broker's writes of share state from its coordinator, until `deliver` passes on the oldest."""

    def __init__(self, broker, patch):
        peers = broker.running.broker.peers
        self.calls, self._send = [], peers.share_state
        patch.setattr(peers, "share_state", self._hold)

    def _hold(self, call, reply):
        if call.operation is StateOperation.WRITE:
            self.calls.append((call, reply))
        else:
            self._send(call, reply)

    async def deliver(self):
        await until(lambda: self.calls)
        self._send(*self.calls.pop(0))


def first_error(rows):
    if isinstance(rows, str):
        return rows
    codes = (row.error_code or getattr(row, "acknowledge_error_code", 0) for row in rows)
    return error_name(next(filter(None, codes), 0))


def on_manual_clock(settings=None):
    return on_broker(SETTINGS | (settings or {}), clock=ManualClock)
