"""The clients of a run, on the host `client`, and what must hold for their records."""

import re
import sys
from collections import Counter
from contextlib import closing
from itertools import pairwise

from confluent_kafka import Consumer, KafkaError, TopicPartition

from ottla.client.admin.configs import ConfigResource
from tests.interop.clients.jvm import OUR_CLASS_PATH, java
from tests.server.cluster.hosts.programs import PARTITIONS
from tests.server.cluster.hosts.site import bootstrap
from tests.support.polling import wait_until

PRODUCERS = {"confluent": "confluent-kafka", "aiokafka": "aiokafka", "java": "Java", "ottla": "Ottla"}
"""Each writes to the topic NAME-in."""
IDEMPOTENT = ("java", "ottla")
"""By default. A pipeline of the same client copies each of their topics to NAME-out."""
DRAIN_SECONDS = 300


def _python(name, *topics):
    return [sys.executable, "-m", "tests.server.cluster.hosts.programs", name, bootstrap(), *topics]


COMMANDS = {
    **{name: _python(name, f"{name}-in") for name in PRODUCERS},
    "java": java(OUR_CLASS_PATH, "SteadyProducer", bootstrap(), "java-in"),
    "java-pipeline": java(OUR_CLASS_PATH, "ExactlyOnce", bootstrap(), "java"),
    "ottla-pipeline": _python("pipeline", "ottla-in", "ottla-out"),
    "process": _python("process", "java-out"),
    "share": _python("share", "confluent-in"),
}


class Workload:
    def __init__(self, site):
        self._site, self.restarts = site, Counter()
        site.administer(self._create)
        self._programs = {name: site.run("client", name, command) for name, command in COMMANDS.items()}

    async def _create(self, admin):
        for topic in (*(f"{name}-in" for name in PRODUCERS), *(f"{name}-out" for name in IDEMPOTENT)):
            await admin.create_topic(topic, partitions=PARTITIONS, configs={"segment.bytes": str(1 << 20)})
        await admin.alter_configs({ConfigResource.group("share"): {"share.auto.offset.reset": "earliest"}})

    def supervise(self):
        """Restart the pipelines, which exit after a failed transaction. All other clients must outlast any fault."""
        for name, program in self._programs.items():
            if name.endswith("pipeline") and not program.is_running:
                self.restarts[name] += 1
                self._programs[name] = self._site.run("client", name, COMMANDS[name])
            else:
                program.check_running()

    def longest_wait(self, name, start, end):
        """Return the longest time between two acknowledgements of a partition that begins before `end`."""
        times = [[start] for _ in range(PARTITIONS)]
        for number, _, acked_ms in self._printed(name, "acked"):
            if acked_ms / 1000 > start:
                times[number % PARTITIONS].append(acked_ms / 1000)
        return max(later - earlier for some in times for earlier, later in pairwise(some) if earlier < end)

    def has_resumed(self, since):
        """Return whether each producer has had a record acknowledged in each partition that it sent after that time."""
        acked = (self._printed(name, "acked") for name in PRODUCERS)
        partitions = ({number % PARTITIONS for number, sent_ms, _ in some if sent_ms >= since * 1000} for some in acked)
        return all(len(some) == PARTITIONS for some in partitions)

    def is_consuming(self):
        self.supervise()
        return self._printed("process", "saw") and self._printed("share", "saw")

    def verify(self):
        """Stop the producers, wait for the other clients, and return a summary."""
        for name in PRODUCERS:
            self._programs.pop(name).kill()
        summary = [self._verify_producer(name) for name in PRODUCERS]
        wait_until(lambda: not self._unfinished(), self._unfinished, seconds=DRAIN_SECONDS)
        return f"{'; '.join(summary)}; restarts of pipelines: {self.restarts.total()}"

    def _verify_producer(self, name):
        acked = {number for number, *_ in self._printed(name, "acked")}
        records = sorted(_read(f"{name}-in"))
        stored = Counter(number for *_, number in records)
        assert acked <= stored.keys(), f"{name} lost {sorted(acked - stored.keys())}"
        repeated = stored.total() - len(stored)
        if name in IDEMPOTENT:
            assert not repeated, f"{name} has duplicates"
            assert records == sorted(records, key=lambda one: (one[0], one[2])), f"{name} was reordered"
        return f"{PRODUCERS[name]}: {len(acked)} records acknowledged, {repeated} repeated"

    def _unfinished(self):
        """Return the clients that have not caught up. Fails if one has seen or written what it must not."""
        self.supervise()
        behind = []
        for name in IDEMPOTENT:
            copied, source = (Counter(one[2] for one in _read(f"{name}-{end}")) for end in ("out", "in"))
            assert copied <= source, f"{name}'s pipeline duplicated {sorted(copied - source)}"
            behind += [f"{name}-pipeline"] * (copied != source)
        for name, topic in (("process", "java-out"), ("share", "confluent-in")):
            seen, committed = set(self._printed(name, "saw")), _read(topic)
            assert seen <= committed, f"{name} saw {sorted(seen - committed)}, which are not committed"
            behind += [name] * (seen != committed)
        return behind

    def _printed(self, name, word):
        text = (self._site.folder / f"{name}.log").read_text()
        return [tuple(map(int, found)) for found in re.findall(rf"(?m)^{word} (\d+) (\d+) (\d+)\n", text)]


def _read(topic):
    """Return the partition, offset and number of each committed record."""
    settings = {"bootstrap.servers": bootstrap(), "group.id": "check", "enable.partition.eof": True, "log_level": 0}
    records, ended = set(), set()
    with closing(Consumer(settings | {"enable.auto.commit": False, "isolation.level": "read_committed"})) as consumer:
        consumer.assign([TopicPartition(topic, number, 0) for number in range(PARTITIONS)])
        while len(ended) < PARTITIONS:
            record = consumer.poll(DRAIN_SECONDS)
            assert record is not None, f"{topic} cannot be read"
            if record.error() is None:
                records.add((record.partition(), record.offset(), int(record.value())))
            else:
                assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
                ended.add(record.partition())
    return records
