"""One blocking interface to the asyncio and the blocking producer, so that a test covers both."""

import inspect
from contextlib import ExitStack, contextmanager

from ottla import client
from ottla.client import sync


class BlockingProducer(sync.Producer):
    add = sync.Producer.enqueue

    def deliver(self, *arguments, **options):
        return self.enqueue(*arguments, **options).result()


class AsyncioProducer:
    def __init__(self, *arguments, **options):
        self._producer = client.Producer(*arguments, **options)
        self.add, self.deliver = self.enqueue, self.send
        self.start()

    def __getattr__(self, name):
        member = getattr(self._producer, name)
        if not inspect.iscoroutinefunction(member):
            return member
        return lambda *arguments, **options: sync.shared_loop().run(member(*arguments, **options))


@contextmanager
def producers(kind, address):
    """Yield a function that opens a producer. `add` returns a delivery, and `deliver` waits for the result."""
    with ExitStack() as stack:

        def opened(cluster=None, value_serializer=None, **settings):
            make = AsyncioProducer if kind == "asyncio" else BlockingProducer
            given = client.ProducerSettings(**settings)
            producer = make(address, settings=given, cluster=cluster, value_serializer=value_serializer)
            stack.callback(producer.abandon)
            return producer

        yield opened
