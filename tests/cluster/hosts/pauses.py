"""Measure how long clients pause when a broker's host vanishes: `python -m tests.cluster.hosts.pauses`.

A host vanishes four times, and twice it is the host of the groups' coordinator. Takes ten minutes, and needs root.
This measures the timeouts of real clients, so it has to wait in real time.
"""

import re
import signal
import sys
import tempfile
import time
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from tests.cluster.hosts.network import BROKERS
from tests.cluster.hosts.programs import PARTITIONS
from tests.cluster.hosts.runs import RECOVERY_SECONDS, say
from tests.cluster.hosts.site import bootstrap, running_site
from tests.interop.clients.jvm import OUR_CLASS_PATH, java
from tests.support.polling import wait_until

RECOMMENDED = {
    "confluent": "socket.timeout.ms=10000 topic.metadata.refresh.interval.ms=3000",
    "java": "request.timeout.ms=10000 metadata.max.age.ms=3000",
    "ottla": "request.timeout.ms=10000 metadata.max.age.ms=3000",
}
"""The settings of docs/cluster/clients.md."""
VANISHED_SECONDS = 120
"""Longer than any client's pause, so that each client has to recover without the lost host."""
STEADY_SECONDS = 15
"""For this long, all clients must have worked before the next host vanishes."""


class Client(NamedTuple):
    library: str
    name: str
    topic: str
    settings: str


FEEDER = Client(
    "ottla", "feeder", "feed", "request.timeout.ms=2000 socket.connection.setup.timeout.ms=1000 metadata.max.age.ms=500"
)
"""Writes the records that the consumers read. It finds a new leader at once, so its pause is the brokers' own."""


def clients_of(library, variant, settings):
    """Yield an idempotent producer, and a consumer for each group protocol."""
    name = f"{library}-{variant}-producer"
    yield Client(library, name, name, f"enable.idempotence=true {settings}")
    for protocol in ("classic", "consumer"):
        name = f"{library}-{variant}-{protocol}-group"
        yield Client(library, name, FEEDER.topic, f"group.id={name} group.protocol={protocol} {settings}")


def command(library, arguments):
    if library == "java":
        return java(OUR_CLASS_PATH, "TimedClients", bootstrap(), *arguments)
    return [sys.executable, "-m", "tests.cluster.hosts.timed_clients", library, bootstrap(), *arguments]


def progress_times(site, client):
    """Return, for each partition, the times at which the client reached an offset for the first time."""
    text = (site.folder / f"{client.library}.log").read_text()
    first_times = [{} for _ in range(PARTITIONS)]
    for partition, offset, time_ms in re.findall(rf"(?m)^{client.name} (\d+) (\d+) (\d+)\n", text):
        first_times[int(partition)].setdefault(offset, int(time_ms) / 1000)
    return [list(times.values()) for times in first_times]


def longest_pause(site, client, start, end):
    """Return the longest time between `start` and `end` in which one of the partitions made no progress."""
    timelines = ([start, *(at for at in times if start < at < end), end] for times in progress_times(site, client))
    return max(later - earlier for timeline in timelines for earlier, later in pairwise(timeline))


async def leaders(admin, topic):
    return [f"b{partition.leader}" for partition in (await admin.describe_topic(topic)).partitions]


def wait_until_steady(site, clients):
    """Wait until every client has worked for a while, and every broker leads a partition of each topic."""

    def is_steady():
        time.sleep(STEADY_SECONDS)
        now = time.time()
        is_working = all(longest_pause(site, client, now - STEADY_SECONDS, now) < 5 for client in clients)
        topics = {client.topic for client in clients}
        return is_working and all(set(site.administer(partial(leaders, topic=one))) == set(BROKERS) for one in topics)

    wait_until(is_steady, "steady clients", seconds=RECOVERY_SECONDS)


def start(site, clients):
    async def create_topics(admin):
        for topic in {client.topic for client in clients}:
            await admin.create_topic(topic, partitions=PARTITIONS)

    site.settings["offsets.topic.num.partitions"] = "1"  # so that all groups have the same coordinator
    site.start(*BROKERS)
    site.administer(create_topics)
    for library in RECOMMENDED:
        arguments = [f"{one.name} {one.topic} {one.settings}" for one in clients if one.library == library]
        site.run("client", library, command(library, arguments))


def measure(site, clients, *, hits_coordinator):
    """Let one host vanish, and print each client's pause."""
    wait_until_steady(site, clients)
    (coordinator,) = site.administer(partial(leaders, topic="__consumer_offsets"))
    host = coordinator if hits_coordinator else min(set(BROKERS) - {coordinator})
    say(f"{host} vanishes for {VANISHED_SECONDS} s, and the groups' coordinator is {coordinator}")
    with site.network.cut([host]):
        began_at = time.time()
        time.sleep(VANISHED_SECONDS)
        ended_at = time.time()
    for client in clients:
        say(f"{client.name} paused for {longest_pause(site, client, began_at, ended_at):.0f} s")


def main():
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the namespaces are removed
    clients = [FEEDER]
    for library, settings in RECOMMENDED.items():
        clients += [*clients_of(library, "default", ""), *clients_of(library, "recommended", settings)]
    folder = Path(tempfile.mkdtemp(prefix="ottla-hosts-"))
    say(f"the logs are in {folder}")
    with running_site(folder) as site:
        start(site, clients)
        for hits_coordinator in (True, False, True, False):
            measure(site, clients, hits_coordinator=hits_coordinator)


if __name__ == "__main__":
    main()
