"""A topic, a group and consumers whose every member is awaited, whichever client is behind them."""

import asyncio
import inspect
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from functools import partial

from ottla import client
from ottla.client import ClusterSettings, FetchSettings, GroupSettings, ProducerSettings, TopicPartition, sync
from ottla.client.admin import ConfigResource, ResourceType

PATIENCE_SECONDS = 60


class AsyncioDriver:
    """An asyncio consumer."""

    def __init__(self, consumer):
        self._consumer = consumer

    def __getattr__(self, name):
        async def call(*arguments, **options):
            member = getattr(self._consumer, name)
            result = member(*arguments, **options) if callable(member) else member
            return await result if inspect.isawaitable(result) else result

        return call

    async def iterate(self, name, **options):
        async for item in getattr(self._consumer, name)(**options):
            yield item

    def listen(self, method):
        return method


class BlockingDriver:
    """A blocking consumer with a thread of its own."""

    def __init__(self, consumer, pool):
        self._consumer = consumer
        self._pool = pool
        self._thread = pool.submit(threading.current_thread).result()

    async def _run(self, function):
        if threading.current_thread() is self._thread:  # in a listener
            return function()
        return await asyncio.wrap_future(self._pool.submit(function))

    def __getattr__(self, name):
        def call(*arguments, **options):
            member = getattr(self._consumer, name)
            return member(*arguments, **options) if callable(member) else member

        return lambda *arguments, **options: self._run(partial(call, *arguments, **options))

    async def iterate(self, name, **options):
        items = getattr(self._consumer, name)(**options)
        while (item := await self._run(partial(next, items, None))) is not None:
            yield item

    def listen(self, method):
        return lambda partitions: next(method(partitions).__await__(), None)


class Listener(client.RebalanceListener):
    """Records its calls in `events`, and runs the coroutine functions that are given for them."""

    def __init__(self, consumer, **actions):
        self.events = []
        for kind in ("assigned", "revoked", "lost"):
            setattr(self, f"on_{kind}", consumer.listen(partial(self._record, kind, actions.get(kind))))

    async def _record(self, kind, action, partitions):
        if partitions:
            self.events.append((kind, sorted(partitions)))
            if action is not None:
                await action(partitions)

    @property
    def kinds(self):
        return [kind for kind, _ in self.events]


class Scene(AsyncExitStack):
    """`name` is the group and a topic with the partitions `first` and `second`."""

    def __init__(self, address, protocol, *, is_blocking):
        super().__init__()
        self.address = address
        self.is_blocking = is_blocking
        self.name = uuid.uuid4().hex
        self.first, self.second = self.both = [TopicPartition(self.name, number) for number in range(2)]
        self._protocol = protocol

    async def __aenter__(self):
        self.admin = await self.enter_async_context(client.Admin(self.address))
        self.producer = await self.new_producer()
        await self.admin.create_topic(self.name, partitions=2, configs={"retention.ms": "-1"})
        return self

    async def new_producer(self, **settings):
        return await self.enter_async_context(client.Producer(self.address, settings=ProducerSettings(**settings)))

    async def transactional_producer(self):
        return await self.new_producer(transactional_id=uuid.uuid4().hex)

    async def topic(self, suffix, partitions=1, **configs):
        """Create another topic, and return its first partition."""
        await self.admin.create_topic(self.name + suffix, partitions=partitions, configs=configs)
        return TopicPartition(self.name + suffix, 0)

    async def fill(self, count, partition=None, *, producer=None, value=b"v", **options):
        topic, number = partition or self.first
        for _ in range(count):
            await (producer or self.producer).enqueue(topic, value, partition=number, **options)
        await (producer or self.producer).flush()

    async def consumer(self, reset="earliest", *, group=True, fetch=None, cluster=None, decode=None, **settings):
        """Return a consumer. `settings` are those of its group."""
        settings = {"group_id": self.name, "group_protocol": self._protocol, "heartbeat_interval_ms": 20, **settings}
        return await self._open(
            "Consumer",
            group=GroupSettings(**{"enable_auto_commit": True} | settings) if group else None,
            settings=FetchSettings(**{"auto_offset_reset": reset, "fetch_max_wait_ms": 20, **(fetch or {})}),
            cluster=ClusterSettings(**{"retry_backoff_ms": 10, **(cluster or {})}),
            value_deserializer=decode,
        )

    async def member(self, *arguments, **options):
        consumer = await self.consumer(*arguments, **options)
        await consumer.subscribe(self.name)
        return consumer

    async def reader(self, *arguments, **options):
        """Return a consumer to which `first` is assigned."""
        consumer = await self.consumer(*arguments, **options)
        await consumer.assign([self.first])
        return consumer

    async def share_consumer(self, group=None):
        group = group or self.name
        resource = ConfigResource(ResourceType.GROUP, group)
        assert not any((await self.admin.alter_configs({resource: {"share.auto.offset.reset": "earliest"}})).values())
        return await self._open("ShareConsumer", group=group)

    async def view(self, topic, **options):
        """Return an open `TableView` itself, since its reads never wait."""
        if self.is_blocking:
            return self.enter_context(await asyncio.to_thread(sync.TableView, self.address, topic, **options))
        return await self.enter_async_context(client.TableView(self.address, topic, **options))

    async def _open(self, kind, **options):
        if self.is_blocking:
            driver = BlockingDriver(
                getattr(sync, kind)(self.address, **options), self.enter_context(ThreadPoolExecutor(1))
            )
        else:
            driver = AsyncioDriver(getattr(client, kind)(self.address, **options))
            await driver.start()
        self.push_async_callback(driver.close)
        return driver

    async def committed(self, partition=None):
        found = (await self.admin.groups.committed(self.name)).get(partition or self.first)
        return found and found.offset


async def read(consumer, count):
    records = [await consumer.next_record(PATIENCE_SECONDS * 1000) for _ in range(count)]
    assert None not in records
    return records


async def offsets(consumer, count):
    return [record.offset for record in await read(consumer, count)]


async def poll_until(condition, *consumers):
    """Poll until `condition`, which may be a coroutine function, holds. Return the records that came."""
    records = []
    async with asyncio.timeout(PATIENCE_SECONDS):
        while not (await result if inspect.isawaitable(result := condition()) else result):
            records += filter(None, await asyncio.gather(*(consumer.next_record(10) for consumer in consumers)))
            await asyncio.sleep(0 if consumers else 0.01)
    return records


async def balance(partitions, *consumers):
    """Poll until the consumers have divided exactly these partitions evenly. Return the records that came."""

    async def is_balanced():
        shares = [await consumer.assignment() for consumer in consumers]
        is_even = max(map(len, shares)) - min(map(len, shares)) <= 1
        return is_even and sorted(one for share in shares for one in share) == sorted(partitions)

    return await poll_until(is_balanced, *consumers)
