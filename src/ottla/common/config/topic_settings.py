"""The topic settings of Kafka 4.4 and Ottla. `synonyms` name the broker's defaults, in order of precedence."""

from collections.abc import Mapping
from typing import Final

from ottla.common.config import notes
from ottla.common.config.setting import BOOLEAN, DOUBLE, INT, LIST, LONG, MEDIUM, STRING, Setting, Synonym, table
from ottla.common.config.validators import Items, ListOf, RangeOr, at_least, between, list_of, one_of
from ottla.common.config.values import INT64_MAX, ConfigError, Value
from ottla.errors import InvalidConfig
lazy from ottla.common.config.mirror_mark import MirrorMark

THROTTLED_REPLICAS: Final = Items(r"[0-9]+:[0-9]+", "[partitionId]:[brokerId],[partitionId]:[brokerId],...", whole="*")

FORMAT: Final = "ottla.format"
KAFKA_FORMAT: Final = "kafka"
JAFKA_FORMAT: Final = "jafka"
MIRROR: Final = "ottla.mirror"
EAGER_COMPACTION: Final = "ottla.mirror.eager.compaction"
REQUIRED_GROUPS: Final = "ottla.required.groups"

KAFKA_TOPIC_SETTINGS: Final = table(
    Setting("cleanup.policy", LIST, ("delete",), list_of("compact", "delete", may_be_empty=True), MEDIUM,
            synonyms=(Synonym("log.cleanup.policy"),),
            doc="What happens to old segments: `delete` drops them by age and size, `compact` keeps the last record "
                "of each key, both do both, and an empty list keeps everything."),
    Setting("compression.gzip.level", INT, -1, RangeOr(1, 9, -1), MEDIUM,
            synonyms=(Synonym("compression.gzip.level"),),
            doc="Level of gzip, from 1 (fast) to 9 (small), if the broker compresses; -1 is the codec's own choice."),
    Setting("compression.lz4.level", INT, 9, between(1, 17), MEDIUM, synonyms=(Synonym("compression.lz4.level"),),
            doc="Level of LZ4, from 1 (fast) to 17 (small), if the broker compresses."),
    Setting("compression.type", STRING, "producer",
            one_of("uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"), MEDIUM,
            synonyms=(Synonym("compression.type"),),
            doc="The codec of stored batches. `producer` keeps the producer's codec; any other value converts "
                "batches that differ."),
    Setting("compression.zstd.level", INT, 3, between(-131_072, 22), MEDIUM,
            synonyms=(Synonym("compression.zstd.level"),),
            doc="Level of Zstandard, up to 22 (small), if the broker compresses."),
    Setting("delete.retention.ms", LONG, 86_400_000, at_least(0), MEDIUM,
            synonyms=(Synonym("log.cleaner.delete.retention.ms"),),
            doc="Milliseconds for which a compacted log keeps a tombstone, so that slow consumers still see it."),
    Setting("errors.deadletterqueue.group.enable", BOOLEAN, False, None, MEDIUM,
            doc="Whether share groups may write undeliverable records to this topic."),
    Setting("file.delete.delay.ms", LONG, 60_000, at_least(0), MEDIUM,
            synonyms=(Synonym("log.segment.delete.delay.ms"),),
            doc="Delay in milliseconds before a file that was removed from the log is deleted."),
    Setting("flush.messages", LONG, INT64_MAX, at_least(1), MEDIUM, synonyms=(Synonym("log.flush.interval.messages"),),
            doc="Trigger an fsync after this many records; only adds flushes to those of `ottla.flush.policy`."),
    Setting("flush.ms", LONG, INT64_MAX, at_least(0), MEDIUM,
            synonyms=(Synonym("log.flush.interval.ms"), Synonym("log.flush.scheduler.interval.ms")),
            doc="Trigger an fsync when the oldest unflushed record is this many milliseconds old; only adds flushes "
                "to those of `ottla.flush.policy`."),
    Setting("follower.replication.throttled.replicas", LIST, (), THROTTLED_REPLICAS, MEDIUM,
            doc="Replicas, as partition:broker pairs or `*`, whose copying from a leader is throttled. "
                + notes.ONE_REPLICA),
    Setting("index.interval.bytes", INT, 4096, at_least(0), MEDIUM, synonyms=(Synonym("log.index.interval.bytes"),),
            doc="Bytes of log between offset index entries. Smaller values speed up lookups and enlarge the index."),
    Setting("internal.segment.bytes", INT, None, None, MEDIUM, internal=True,
            doc="Overrides `segment.bytes` without its minimum, for tests."),
    Setting("leader.replication.throttled.replicas", LIST, (), THROTTLED_REPLICAS, MEDIUM,
            doc="Replicas, as partition:broker pairs or `*`, whose copying to followers is throttled. "
                + notes.ONE_REPLICA),
    Setting("local.retention.bytes", LONG, -2, at_least(-2), MEDIUM, synonyms=(Synonym("log.local.retention.bytes"),),
            doc="Bytes kept on the local disk once older segments are in tiered storage; -2 means `retention.bytes`. "
                + notes.NO_TIERS),
    Setting("local.retention.ms", LONG, -2, at_least(-2), MEDIUM, synonyms=(Synonym("log.local.retention.ms"),),
            doc="Milliseconds kept on the local disk once older segments are in tiered storage; -2 means "
                "`retention.ms`. " + notes.NO_TIERS),
    Setting("max.compaction.lag.ms", LONG, INT64_MAX, at_least(1), MEDIUM,
            synonyms=(Synonym("log.cleaner.max.compaction.lag.ms"),),
            doc="Maximum time in milliseconds until a record becomes eligible for compaction."),
    Setting("max.decompressed.message.bytes", INT, 2_147_483_639, between(1, 2_147_483_639), MEDIUM,
            synonyms=(Synonym("max.decompressed.message.bytes"),),
            doc="Maximum size in bytes of a batch after decompression."),
    Setting("max.message.bytes", INT, 1_048_588, at_least(0), MEDIUM, synonyms=(Synonym("message.max.bytes"),),
            doc="Maximum size in bytes of a stored batch, after compression."),
    Setting("message.timestamp.after.max.ms", LONG, 3_600_000, at_least(0), MEDIUM,
            synonyms=(Synonym("log.message.timestamp.after.max.ms"),),
            doc="How many milliseconds a record's timestamp may be ahead of the broker's clock before it is "
                "rejected."),
    Setting("message.timestamp.before.max.ms", LONG, INT64_MAX, at_least(0), MEDIUM,
            synonyms=(Synonym("log.message.timestamp.before.max.ms"),),
            doc="How many milliseconds a record's timestamp may be behind the broker's clock before it is rejected."),
    Setting("message.timestamp.type", STRING, "CreateTime", one_of("CreateTime", "LogAppendTime"), MEDIUM,
            synonyms=(Synonym("log.message.timestamp.type"),),
            doc="The source of record timestamps: the producer (`CreateTime`) or the broker (`LogAppendTime`)."),
    Setting("min.cleanable.dirty.ratio", DOUBLE, 0.5, between(0, 1), MEDIUM,
            synonyms=(Synonym("log.cleaner.min.cleanable.ratio"),),
            doc="Fraction of a compacted log, from 0 to 1, that must be uncompacted before it is worth compacting."),
    Setting("min.compaction.lag.ms", LONG, 0, at_least(0), MEDIUM,
            synonyms=(Synonym("log.cleaner.min.compaction.lag.ms"),),
            doc="Minimum time in milliseconds until a record becomes eligible for compaction."),
    Setting("min.insync.replicas", INT, 1, at_least(1), MEDIUM, synonyms=(Synonym("min.insync.replicas"),),
            doc="Minimum number of in-sync replicas for a produce with acks=all. " + notes.ONE_REPLICA),
    Setting("preallocate", BOOLEAN, False, None, MEDIUM, synonyms=(Synonym("log.preallocate"),),
            doc="Whether disk space for a new segment is reserved in advance."),
    Setting("remote.copy.lag.bytes", LONG, -1, at_least(-1), MEDIUM, synonyms=(Synonym("log.remote.copy.lag.bytes"),),
            doc="Bytes that a segment waits before it is copied to tiered storage; -1 does not wait. "
                + notes.NO_TIERS),
    Setting("remote.copy.lag.ms", LONG, 0, at_least(-1), MEDIUM, synonyms=(Synonym("log.remote.copy.lag.ms"),),
            doc="Milliseconds that a segment waits before it is copied to tiered storage; -1 does not wait. "
                + notes.NO_TIERS),
    Setting("remote.log.copy.disable", BOOLEAN, False, None, MEDIUM,
            doc="Whether a tiered topic stops copying to tiered storage and only reads from it. " + notes.NO_TIERS),
    Setting("remote.log.delete.on.disable", BOOLEAN, False, None, MEDIUM,
            doc="Whether remote data is deleted when tiered storage is disabled for the topic. " + notes.NO_TIERS),
    Setting("remote.storage.enable", BOOLEAN, False, None, MEDIUM,
            doc="Whether old segments go to tiered storage. Ottla has none, so `true` is rejected."),
    Setting("retention.bytes", LONG, -1, None, MEDIUM, synonyms=(Synonym("log.retention.bytes"),),
            doc="Bytes that a partition may have before its oldest segments are deleted; -1 is no limit."),
    Setting("retention.ms", LONG, 604_800_000, at_least(-1), MEDIUM, synonyms=(Synonym("log.retention.ms"),
            Synonym("log.retention.minutes", 60_000), Synonym("log.retention.hours", 3_600_000)),
            doc="Milliseconds after which a segment is deleted, counted from its newest record; -1 is no limit."),
    Setting("segment.bytes", INT, 1_073_741_824, at_least(1_048_576), MEDIUM, synonyms=(Synonym("log.segment.bytes"),),
            doc="Size in bytes at which a segment is rolled."),
    Setting("segment.index.bytes", INT, 10_485_760, at_least(4), MEDIUM,
            synonyms=(Synonym("log.index.size.max.bytes"),),
            doc="Maximum size in bytes of an index file; a full index rolls the segment."),
    Setting("segment.jitter.ms", LONG, 0, at_least(0), MEDIUM,
            synonyms=(Synonym("log.roll.jitter.ms"), Synonym("log.roll.jitter.hours", 3_600_000)),
            doc="Maximum random jitter in milliseconds that is subtracted from `segment.ms`."),
    Setting("segment.ms", LONG, 604_800_000, at_least(1), MEDIUM,
            synonyms=(Synonym("log.roll.ms"), Synonym("log.roll.hours", 3_600_000)),
            doc="Age in milliseconds at which a segment is rolled even if it is not full."),
    Setting("unclean.leader.election.enable", BOOLEAN, False, None, MEDIUM,
            synonyms=(Synonym("unclean.leader.election.enable"),),
            doc="Whether a replica that is not in sync may lead when no other is left, losing records. "
                + notes.ONE_REPLICA),
)  # fmt: skip
"""Kafka's topic settings."""

OTTLA_TOPIC_SETTINGS: Final = table(
    Setting(FORMAT, STRING, KAFKA_FORMAT, one_of(KAFKA_FORMAT, JAFKA_FORMAT), MEDIUM, internal=True,
            doc="The topic's file format: `kafka`, or `jafka` for topics created by Jafka clients. All clients can "
                "read both. It can be set only at creation."),
    Setting(MIRROR, STRING, "", None, MEDIUM, internal=True,
            doc="Marks a read-only copy of a topic in another cluster, and names that source. Only `ottla mirror` "
                "changes it."),
    Setting(EAGER_COMPACTION, BOOLEAN, False, None, MEDIUM, internal=True,
            doc="Whether the cleaner compacts all new records of a mirror, whatever their age and the dirty ratio, "
                "including those in the active segment. `ottla topics erase` sets it while it runs. Other topics "
                "ignore it."),
    Setting(REQUIRED_GROUPS, LIST, (), ListOf(may_be_empty=True), MEDIUM, internal=True,
            doc="The groups, of any type, that must get every record. `retention.ms` deletes no record that one of "
                "them has not finished, their offsets for this topic do not expire, and without a position they start "
                "at the first record. The topic's own `retention.bytes`, DeleteRecords and compaction still apply."),
)  # fmt: skip
"""Ottla's topic settings, which are described only when set."""

TOPIC_SETTINGS: Final[Mapping[str, Setting]] = {**KAFKA_TOPIC_SETTINGS, **OTTLA_TOPIC_SETTINGS}
"""All topic settings."""


def validate_topic_configs(overrides: Mapping[str, str | None]) -> None:
    """Validate a topic's overrides.

    Raises `InvalidConfig` for an unknown name, a missing or invalid value, or tiered storage (KIP-405).
    """
    values: dict[str, Value] = {}
    for name, text in overrides.items():
        setting = TOPIC_SETTINGS.get(name)
        if setting is None:
            raise InvalidConfig(f"Unknown topic config name: {name}")
        if text is None:
            raise InvalidConfig(f"{name} needs a value")
        try:
            values[name] = setting.parse(text)
        except ConfigError as error:
            raise InvalidConfig(str(error)) from None
    _check_together(values)


def _check_together(values: Mapping[str, Value]) -> None:
    least = values.get("min.compaction.lag.ms", 0)
    most = values.get("max.compaction.lag.ms", INT64_MAX)
    if isinstance(least, int) and isinstance(most, int) and least > most:
        raise InvalidConfig(f"min.compaction.lag.ms ({least}) is above max.compaction.lag.ms ({most})")
    if values.get("remote.storage.enable"):
        raise InvalidConfig("remote.storage.enable: this broker has no tiered storage")
    policies = values.get("cleanup.policy")
    if values.get(FORMAT) == JAFKA_FORMAT and isinstance(policies, tuple) and "compact" in policies:
        raise InvalidConfig("cleanup.policy: messages of Jafka have no keys to compact by")
    if MIRROR in values:
        _check_mirror(values)


def _check_mirror(values: Mapping[str, Value]) -> None:
    try:
        MirrorMark.parse(str(values[MIRROR]))
    except ConfigError as error:
        raise InvalidConfig(str(error)) from None
    if values.get(FORMAT) == JAFKA_FORMAT:
        raise InvalidConfig(f"{MIRROR}: a topic in Jafka's format cannot be a mirror")
