"""Compares what `/readyz` and `ottla cluster health` say with whether writes succeed.

It writes on new connections, so that no client's timeouts count against the cluster, and only a host that vanishes or
is delayed has a faulty link to it.
"""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from threading import Event

from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from tests.server.cluster.hosts.network import BROKERS
from tests.server.cluster.hosts.programs import PARTITIONS
from tests.server.cluster.hosts.site import bootstrap
from tests.support.wire import broker_at

TOPIC = "observed"
WRITE_SECONDS = 15
UNTRUTH_SECONDS = 30
"""For how long a probe may pass while writes fail."""
HEALTH_PAUSE_SECONDS = 15
SMALL, UPLOADED = bytes(4000), bytes(300_000)


class Observer:
    """Runs during its `with` block, and collects `untruths`."""

    def __init__(self, site):
        self.untruths = []
        self.unready_at = {host: [] for host in BROKERS}
        """The times of each broker's failed readiness probes."""
        self._site, self._should_stop = site, Event()
        configs = {"segment.bytes": str(4 << 20), "retention.bytes": str(16 << 20)}
        site.administer(lambda admin: admin.create_topic(TOPIC, partitions=PARTITIONS, configs=configs))
        self._written_at = [time.time()] * PARTITIONS
        self._served_at = dict.fromkeys(BROKERS, time.time())

    def __enter__(self):
        self._pool = ThreadPoolExecutor(1 + 2 * len(BROKERS))
        self._work = [self._pool.submit(self._watch_health)]
        self._work += [self._pool.submit(job, host) for job in (self._watch_readiness, self._write) for host in BROKERS]
        return self

    def __exit__(self, *_):
        self._should_stop.set()
        self._pool.shutdown()
        for work in self._work:
            work.result()

    def _write(self, host):
        async def write(value):
            async with broker_at(bootstrap([host])) as wire:
                (topic,) = (await wire.request(MetadataRequest(topics=[MetadataRequestTopic(name=TOPIC)]), 9)).topics
                for number in [one.partition_index for one in topic.partitions if one.leader_id == int(host[1:])]:
                    await wire.append(TOPIC, value, partition=number)
                    self._written_at[number] = time.time()

        sizes = (UPLOADED if number % 5 == 4 else SMALL for number in count())
        value = next(sizes)
        while not self._should_stop.wait(1):
            with suppress(OSError, EOFError, AssertionError):  # the same size is then tried again
                asyncio.run(asyncio.wait_for(write(value), WRITE_SECONDS))
                self._served_at[host], value = time.time(), next(sizes)

    def _watch_readiness(self, host):
        excused_at = 0
        while not self._should_stop.wait(1):
            if not self._site.is_ready(host):
                excused_at = time.time()
                self.unready_at[host].append(excused_at)
            elif time.time() - max(excused_at, self._served_at[host]) > UNTRUTH_SECONDS:
                excused_at = time.time()
                self._note(f"{host} has been ready for {UNTRUTH_SECONDS} s without serving a write")

    def _watch_health(self):
        """A stall that was reported is excused one pass, because a fault that follows another needs time to show."""
        reported_at, excused_stall = 0, None
        while not self._should_stop.wait(HEALTH_PAUSE_SECONDS):
            started_at = time.time()
            problems = self._site.health()["problems"]
            stalled_since = min(self._written_at)
            if problems:
                reported_at = time.time()  # the command watches for seconds, so it also sees a stall that begins later
                print(time.strftime("%X"), f"health fails after {reported_at - started_at:.0f} s: {problems[0][:100]}")
            elif started_at - stalled_since > UNTRUTH_SECONDS:
                if reported_at < stalled_since or stalled_since == excused_stall:
                    self._note(f"health passes, although a partition has taken no write for {UNTRUTH_SECONDS} s")
                excused_stall = stalled_since

    def _note(self, untruth):
        self.untruths.append(f"{time.strftime('%X')} {untruth}")
        print(self.untruths[-1], flush=True)
