"""The broker and topic settings that a seed chooses from. A setting that is not chosen keeps its default."""

from random import Random

from tests.simulation.loop import DAY, HOUR, MINUTE

REQUIRED = {
    "listeners": "PLAINTEXT://127.0.0.1:9092",
    "log.dirs": "/data",
    "num.recovery.threads.per.data.dir": 1,  # recovery uses real threads, whose order no seed controls
}
SHARD_COUNTS = (
    "offsets.topic.num.partitions",
    "transaction.state.log.num.partitions",
    "share.coordinator.state.topic.num.partitions",
)
BROKER = {
    "ottla.flush.policy": ("fsync", "os"),
    "ottla.journal.bytes": (0, 32_768, 32_768, 65_536),
    "log.dirs": ("/data", "/data,/more"),
    "ottla.jafka.file.size": (40, 200),
    "log.roll.ms": (10_000, HOUR * 1000),
    "log.retention.check.interval.ms": (7_000, 30_000),
    "log.flush.offset.checkpoint.interval.ms": (5_000,),
    "log.segment.delete.delay.ms": (0, 5_000),
    "log.cleaner.dedupe.buffer.size": (100, 200),  # a few keys
    "log.index.interval.bytes": (1, 200),
    "queued.max.request.bytes": (256, 4_096),
    "ottla.queued.max.response.bytes": (1_024, 20_000),
    "metadata.log.segment.ms": (5_000, HOUR * 1000),
    "metadata.max.retention.ms": (5_000, HOUR * 1000),
    "metadata.log.max.snapshot.interval.ms": (3_000, MINUTE * 1000),
    "metadata.log.max.record.bytes.between.snapshots": (500,),
    "offsets.retention.minutes": (1, 1, 60, 90 * DAY // MINUTE),
    "transactional.id.expiration.ms": (DAY * 1000,),
    "group.initial.rebalance.delay.ms": (0,),
    "share.coordinator.snapshot.update.records.per.snapshot": (3,),
    "share.coordinator.state.topic.prune.interval.ms": (10_000,),
}
COORDINATORS = {
    "group.consumer.assignment.interval.ms": (0, 15_000, 15_000),
    "group.share.assignment.interval.ms": (0, 15_000, 15_000),
    "group.streams.assignment.interval.ms": (0, 15_000, 15_000),
    "group.streams.initial.rebalance.delay.ms": (0, 15_000),
    "group.consumer.migration.policy": ("upgrade",),  # classic members can then be alone in a consumer group
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": (2_000, MINUTE * 1000),
}
"""Only the broker's simulation varies these. Test brokers shorten the waits, which hides what happens during them."""
TOPIC = {
    "cleanup.policy": ("compact", "compact", "compact,delete"),
    "retention.ms": (-1, -1, 20_000, DAY * 1000),
    "retention.bytes": (-1, 2_000),
    "segment.ms": (1, 5_000, HOUR * 1000),
    "segment.index.bytes": (48,),
    "min.cleanable.dirty.ratio": (0.01,),
    "delete.retention.ms": (10_000,),
    "message.timestamp.type": ("CreateTime", "LogAppendTime"),
    "compression.type": ("producer", "gzip"),
}
JAFKA_TOPIC = "j"
JAFKA = {"retention.ms": TOPIC["retention.ms"], "retention.bytes": (-1, 300)}


def choose(random, options):
    return {name: random.choice(values) for name, values in options.items() if random.random() < 0.4}


def broker_settings(random):
    if random.random() < 0.1:
        return dict(REQUIRED)
    chosen = choose(random, BROKER)
    if chosen.get("offsets.retention.minutes") == 1:  # so that offsets could expire while their group is running
        chosen["offsets.retention.check.interval.ms"] = 7_000
    return REQUIRED | dict.fromkeys(SHARD_COUNTS, random.choice((1, 2, 4))) | chosen


def vary_coordinators(world):
    """Add some of `COORDINATORS` to the settings, unless the seed keeps the defaults."""
    if world.settings != REQUIRED:
        chosen = choose(Random(f"coordinators {world.seed}"), COORDINATORS)  # the seed's other choices stay the same
        world.settings |= chosen
        world.trace("settings:", chosen)


def topic_settings(random, name=None):
    if name == JAFKA_TOPIC:
        return {"ottla.format": "jafka"} | choose(random, JAFKA)
    return {} if random.random() < 0.2 else choose(random, TOPIC)
