"""Descriptions of the settings, including which ones have no effect.

This module is large and imported only when needed. A broker setting that is only a default for topics or groups
inherits their description.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ottla.config.broker_settings import BROKER_SETTINGS, DYNAMIC_ONLY_SETTINGS
from ottla.config.group_settings import GROUP_SETTINGS
from ottla.config.setting import Scope

NO_EFFECT: Final = "No effect: "
ONE_LOOP: Final = "No effect: Ottla has one event loop and sizes its own threads."
ONE_REPLICA: Final = "No effect: Ottla keeps one replica."
OWN_CONTROLLER: Final = "No effect: Ottla is its own controller."
NO_KERBEROS: Final = "No effect: Kerberos is not supported."
NO_LOGIN: Final = "No effect: the broker does not log in to other servers with SASL."
NO_SCOPES: Final = "No effect: authorization uses the principal, not scopes."
ANY_CERTIFICATE: Final = "No effect: a reloaded certificate may have any names."
OPENSSL: Final = "No effect: Ottla uses OpenSSL."
BUILT_IN_ONLY: Final = "A custom class fails startup if a listener would use it."
NO_TIERS: Final = "No effect: there is no tiered storage."
NO_JAVA: Final = "No effect: Ottla cannot load Java classes."
NO_PURGE: Final = "No effect: completed requests are removed immediately."
OWN_BUFFERS: Final = "No effect: Ottla manages its own buffering and timing."
NO_EARLY_START: Final = "No effect: Ottla opens all listeners when it is ready."
OWN_CLEANER_BUFFERS: Final = "No effect: the cleaner's memory follows from `log.cleaner.dedupe.buffer.size`."
NO_AVERAGES: Final = "No effect: the monitoring system computes averages."
OWN_READS: Final = "No effect: Ottla sizes these reads itself."
NO_BACKOFF: Final = "No effect: the request waits for the previous transaction to complete."
NO_WARMUP: Final = "No effect: as in Kafka 4.4, no warm-up tasks are assigned."
NO_CLIENT_METRICS: Final = "No effect: Ottla does not collect client metrics."
NO_DELAY: Final = "No effect: files are deleted immediately."
WITH_RECOVERY_POINTS: Final = "No effect: they are written with the recovery points."
NOTHING_UNSTABLE: Final = "No effect: Ottla has none."


def sentence(scope: Scope, name: str) -> str | None:
    """Return a setting's description, or None for an unknown name."""
    text = SENTENCES[scope].get(name)
    if text is None and scope is Scope.BROKER:
        return _inherited_sentence(name)
    return text


def has_effect(scope: Scope, name: str) -> bool:
    """Return False for a setting that is accepted but ignored."""
    return NO_EFFECT not in (sentence(scope, name) or "")


def _inherited_sentence(name: str) -> str | None:
    setting = BROKER_SETTINGS.get(name) or DYNAMIC_ONLY_SETTINGS.get(name)
    if setting is not None:
        for topic_config in setting.topic_configs:
            return f"Default of the topic setting `{topic_config}`: {_lowered(TOPIC[topic_config])}"
    for group_name, group in GROUP_SETTINGS.items():
        if any(synonym.name == name for synonym in group.synonyms):
            return f"Default of the group setting `{group_name}`: {_lowered(GROUP[group_name])}"
    return None


def _lowered(text: str) -> str:
    return text[0].lower() + text[1:]


BROKER: Final[Mapping[str, str]] = {
    "add.partitions.to.txn.retry.backoff.max.ms": (
        "Maximum time in milliseconds between the broker's own attempts to add a partition to a transaction. "
        + NO_BACKOFF
    ),
    "add.partitions.to.txn.retry.backoff.ms": (
        "Interval in milliseconds between the broker's own attempts to add a partition to a transaction. " + NO_BACKOFF
    ),
    "advertised.listeners": (
        "The address that clients should use for each listener. Defaults to the listener's own address."
    ),
    "alter.config.policy.class.name": (
        "Java class that may forbid changes of settings. Ottla cannot run it, so setting it fails startup."
    ),
    "alter.log.dirs.replication.quota.window.num": (
        "Samples kept for the throttle on moves between data directories. " + ONE_REPLICA
    ),
    "alter.log.dirs.replication.quota.window.size.seconds": "Duration in seconds of one quota sample. " + ONE_REPLICA,
    "authorizer.class.name": (
        "Set to `org.apache.kafka.metadata.authorizer.StandardAuthorizer` to enforce ACLs. Other classes fail startup."
    ),
    "allow.everyone.if.no.acl.found": "Whether the authorizer allows all access to a resource that has no ACL.",
    "super.users": "Principals that bypass ACLs, separated by semicolons: `User:admin;User:ops`.",
    "auto.create.topics.enable": "Whether a Metadata request creates a missing topic, if the client allows it.",
    "auto.leader.rebalance.enable": (
        "Whether this broker takes its share of the partitions when it joins a cluster. Partitions return to their "
        "preferred leader in any case."
    ),
    "background.threads": "Threads for housekeeping. " + ONE_LOOP,
    "broker.heartbeat.interval.ms": (
        "Interval in milliseconds between heartbeats of a broker to its controller. " + OWN_CONTROLLER
    ),
    "broker.id": "Former name of `node.id`; if both are set, they must be equal.",
    "broker.rack": "The broker's rack or zone, reported to clients so that they can prefer nearby brokers.",
    "broker.session.timeout.ms": (
        "Milliseconds without a heartbeat after which the controller fences a broker. " + OWN_CONTROLLER
    ),
    "client.quota.callback.class": "Java class that computes quotas. Not supported, so setting it fails startup.",
    "config.providers": (
        "Aliases of the providers that resolve `${alias:[path:]key}` in values: Kafka's file, directory or "
        "environment provider."
    ),
    "connection.failed.authentication.delay.ms": (
        "Interval in milliseconds between a failed authentication and the close of the connection."
    ),
    "connections.max.idle.ms": "Milliseconds without a request after which a connection is closed; -1 never closes.",
    "connections.max.reauth.ms": ("Milliseconds after which a SASL connection must re-authenticate; 0 disables this."),
    "controlled.shutdown.enable": "Whether a stopping broker first hands its partitions to others. " + ONE_REPLICA,
    "controller.listener.names": (
        "Names of the listeners that belong to the controller. They are parsed and not opened, since Ottla is its own "
        "controller."
    ),
    "controller.performance.always.log.threshold.ms": (
        "Milliseconds from which each slow event of the controller is logged. " + OWN_CONTROLLER
    ),
    "controller.performance.sample.period.ms": (
        "Interval in milliseconds between reports about the controller's events. " + OWN_CONTROLLER
    ),
    "controller.quorum.append.linger.ms": (
        "Milliseconds that the controller batches records before it writes them. " + OWN_CONTROLLER
    ),
    "controller.quorum.auto.join.enable": "Whether a controller joins the quorum automatically. " + OWN_CONTROLLER,
    "controller.quorum.bootstrap.servers": "Addresses where the controller quorum is found. " + OWN_CONTROLLER,
    "controller.quorum.election.backoff.max.ms": (
        "Maximum time in milliseconds between elections in the quorum. " + OWN_CONTROLLER
    ),
    "controller.quorum.election.timeout.ms": (
        "Milliseconds without an elected leader after which a new election begins. " + OWN_CONTROLLER
    ),
    "controller.quorum.fetch.max.bytes": "Maximum size in bytes of one fetch in the quorum. " + OWN_CONTROLLER,
    "controller.quorum.fetch.snapshot.max.bytes": (
        "Maximum size in bytes of one piece of a snapshot fetched in the quorum. " + OWN_CONTROLLER
    ),
    "controller.quorum.fetch.timeout.ms": (
        "Milliseconds without a fetch from the leader after which an election begins. " + OWN_CONTROLLER
    ),
    "controller.quorum.request.timeout.ms": "Timeout in milliseconds for a request in the quorum. " + OWN_CONTROLLER,
    "controller.quorum.retry.backoff.ms": "Milliseconds before a request in the quorum is retried. " + OWN_CONTROLLER,
    "controller.quorum.voters": "The quorum's voters as id@host:port. " + OWN_CONTROLLER,
    "controller.quota.window.num": "Samples kept for the quota on creating and deleting partitions.",
    "controller.quota.window.size.seconds": "Duration in seconds of one quota sample.",
    "controller.socket.timeout.ms": "Timeout in milliseconds for a request to the controller. " + OWN_CONTROLLER,
    "cordoned.log.dirs": "Data directories that get no new partitions.",
    "create.topic.policy.class.name": (
        "Java class that may forbid new topics. Ottla cannot run it, so setting it fails startup."
    ),
    "default.replication.factor": "Replication factor of topics created automatically or without one.",
    "delegation.token.expiry.check.interval.ms": (
        "Interval in milliseconds between checks for expired delegation tokens."
    ),
    "delegation.token.expiry.time.ms": ("Milliseconds that a delegation token lives unless it is renewed."),
    "delegation.token.max.lifetime.ms": "Milliseconds after which a delegation token cannot be renewed.",
    "delegation.token.secret.key": "Secret that delegation tokens are signed with.",
    "delete.records.purgatory.purge.interval.requests": (
        "Number of delayed DeleteRecords requests between purges of the purgatory. " + NO_PURGE
    ),
    "delete.topic.enable": "Whether topics may be deleted; with `false` the request is rejected.",
    "early.start.listeners": "Listeners that open before the broker is ready. " + NO_EARLY_START,
    "errors.deadletterqueue.auto.create.topics.enable": (
        "Whether dead letter topics of share groups are created automatically."
    ),
    "errors.deadletterqueue.topic.name.prefix": ("Required name prefix of dead letter topics."),
    "fetch.max.bytes": "Maximum size in bytes of a fetch response. The first batch is returned even if it is larger.",
    "fetch.purgatory.purge.interval.requests": "Number of delayed fetches between purges of the purgatory. " + NO_PURGE,
    "follower.fetch.last.tiered.offset.enable": (
        "Whether a new follower begins at the end of tiered storage. " + NO_TIERS
    ),
    "follower.replication.throttled.rate": (
        "Bytes per second at which throttled replicas copy from their leaders. " + ONE_REPLICA
    ),
    "group.consumer.assignors": "Assignors that consumer groups may choose from; the first is the default.",
    "group.consumer.max.assignment.interval.ms": (
        "Longest assignment interval, in milliseconds, that a consumer group may set."
    ),
    "group.consumer.max.heartbeat.interval.ms": (
        "Longest heartbeat interval, in milliseconds, that a consumer group may set."
    ),
    "group.consumer.max.session.timeout.ms": "Longest session timeout, in milliseconds, that a consumer group may set.",
    "group.consumer.max.size": "Maximum number of members of one consumer group.",
    "group.consumer.migration.policy": (
        "Whether groups may change between the classic and the consumer protocol, and in which direction."
    ),
    "group.consumer.min.assignment.interval.ms": (
        "Shortest assignment interval, in milliseconds, that a consumer group may set."
    ),
    "group.consumer.min.heartbeat.interval.ms": (
        "Shortest heartbeat interval, in milliseconds, that a consumer group may set."
    ),
    "group.consumer.min.session.timeout.ms": (
        "Shortest session timeout, in milliseconds, that a consumer group may set."
    ),
    "group.consumer.regex.refresh.interval.ms": (
        "Interval in milliseconds at which subscription patterns are resolved again."
    ),
    "group.coordinator.append.linger.ms": (
        "Milliseconds that the group coordinator batches records before it writes them; -1 adapts. " + OWN_BUFFERS
    ),
    "group.coordinator.background.threads": "Threads for long work of the group coordinator. " + ONE_LOOP,
    "group.coordinator.cached.buffer.max.bytes": (
        "Maximum size in bytes of a buffer that the group coordinator keeps between writes. " + OWN_BUFFERS
    ),
    "group.coordinator.rebalance.protocols": (
        "The enabled group protocols. `classic` is always enabled, and `consumer` and `streams` if listed."
    ),
    "group.coordinator.threads": "Threads of the group coordinator. " + ONE_LOOP,
    "group.initial.rebalance.delay.ms": (
        "Milliseconds that a new classic group waits for more members before its first rebalance."
    ),
    "group.max.session.timeout.ms": "Longest session timeout, in milliseconds, that a classic member may request.",
    "group.max.size": "Maximum number of members of one classic group.",
    "group.min.session.timeout.ms": "Shortest session timeout, in milliseconds, that a classic member may request.",
    "group.share.assignors": "Assignors of share groups; the first is used. No effect: `simple` is always used.",
    "group.share.dlq.manager.class.name": "Java class that writes dead letters of share groups. " + NO_JAVA,
    "group.share.initialize.retry.interval.ms": (
        "Milliseconds before the state of a share group's partition is initialised again after a failure. "
        "No effect: the next heartbeat retries."
    ),
    "group.share.max.assignment.interval.ms": (
        "Longest assignment interval, in milliseconds, that a share group may set."
    ),
    "group.share.max.delivery.count.limit": "Largest delivery count that a share group may set.",
    "group.share.max.heartbeat.interval.ms": "Longest heartbeat interval, in milliseconds, that a share group may set.",
    "group.share.max.partition.max.record.locks": "Largest number of locked records that a share group may set.",
    "group.share.max.record.lock.duration.ms": "Longest lock, in milliseconds, that a share group may set.",
    "group.share.max.session.timeout.ms": "Longest session timeout, in milliseconds, that a share group may set.",
    "group.share.max.share.sessions": "Maximum number of share sessions that the broker keeps.",
    "group.share.max.size": "Maximum number of members of one share group.",
    "group.share.min.assignment.interval.ms": (
        "Shortest assignment interval, in milliseconds, that a share group may set."
    ),
    "group.share.min.delivery.count.limit": "Smallest delivery count that a share group may set.",
    "group.share.min.heartbeat.interval.ms": (
        "Shortest heartbeat interval, in milliseconds, that a share group may set."
    ),
    "group.share.min.partition.max.record.locks": "Smallest number of locked records that a share group may set.",
    "group.share.min.record.lock.duration.ms": "Shortest lock, in milliseconds, that a share group may set.",
    "group.share.min.session.timeout.ms": "Shortest session timeout, in milliseconds, that a share group may set.",
    "group.share.persister.class.name": "Java class that keeps the state of share groups. " + NO_JAVA,
    "group.streams.assignors": "Assignors that a streams group may name. Ottla always uses `sticky`.",
    "group.streams.max.assignment.interval.ms": (
        "Longest assignment interval, in milliseconds, that a streams group may set."
    ),
    "group.streams.max.heartbeat.interval.ms": (
        "Longest heartbeat interval, in milliseconds, that a streams group may set."
    ),
    "group.streams.max.session.timeout.ms": "Longest session timeout, in milliseconds, that a streams group may set.",
    "group.streams.max.size": "Maximum number of members of one streams group.",
    "group.streams.max.standby.replicas": (
        "Maximum number of standby replicas of each task that a streams group may set."
    ),
    "group.streams.max.warmup.replicas": "Maximum number of warm-up tasks that a streams group may set.",
    "group.streams.min.assignment.interval.ms": (
        "Shortest assignment interval, in milliseconds, that a streams group may set."
    ),
    "group.streams.min.heartbeat.interval.ms": (
        "Shortest heartbeat interval, in milliseconds, that a streams group may set."
    ),
    "group.streams.min.session.timeout.ms": "Shortest session timeout, in milliseconds, that a streams group may set.",
    "group.streams.min.task.offset.interval.ms": (
        "Shortest interval of task reports, in milliseconds, that a streams group may set."
    ),
    "group.streams.topology.description.plugin.class": (
        "Java class that receives descriptions of topologies. " + NO_JAVA
    ),
    "initial.broker.registration.timeout.ms": (
        "Timeout in milliseconds for the first registration with the controller. " + OWN_CONTROLLER
    ),
    "inter.broker.listener.name": (
        "The listener for traffic between brokers. At `max.connections`, a new connection to it closes the least "
        "recently used connection of another listener."
    ),
    "internal.metadata.delete.delay.millis": (
        "Delay in milliseconds before an obsolete metadata file is deleted. " + NO_DELAY
    ),
    "internal.metadata.log.segment.bytes": "Overrides `metadata.log.segment.bytes` without its minimum, for tests.",
    "internal.metadata.max.batch.size.in.bytes": (
        "Maximum size in bytes of one batch of the metadata log. " + OWN_BUFFERS
    ),
    "kafka.metrics.polling.interval.secs": "Seconds between reads of old-style metrics reporters. " + NO_JAVA,
    "kafka.metrics.reporters": "Java classes of old-style metrics reporters. " + NO_JAVA,
    "leader.imbalance.check.interval.seconds": (
        "Seconds between checks for partitions away from their preferred leaders. " + ONE_REPLICA
    ),
    "leader.replication.throttled.rate": "Bytes per second at which leaders send to throttled replicas. " + ONE_REPLICA,
    "listener.security.protocol.map": "The security protocol of each listener, as NAME:PROTOCOL pairs.",
    "listeners": (
        "Addresses to listen on, as NAME://host:port. Port 0 selects a free port, and an empty host all interfaces. "
        "Ottla defaults to loopback, since a plaintext listener is unprotected."
    ),
    "log.cleaner.backoff.ms": "Milliseconds that the cleaner waits when there is nothing to compact.",
    "log.cleaner.dedupe.buffer.size": "Total memory in bytes for the keys of the log being compacted.",
    "log.cleaner.enable": "Whether the cleaner runs; without it compacted topics grow for ever.",
    "log.cleaner.io.buffer.load.factor": (
        "How full, from 0 to 1, the cleaner's key table may get. " + OWN_CLEANER_BUFFERS
    ),
    "log.cleaner.io.buffer.size": "Bytes of the cleaner's read and write buffers. " + OWN_CLEANER_BUFFERS,
    "log.cleaner.io.max.bytes.per.second": "Bytes per second that the cleaner may read and write.",
    "log.cleaner.threads": "Threads that compact logs. " + ONE_LOOP,
    "log.dir": (
        "The data directory if `log.dirs` is unset. Ottla's default is in the working directory, since Kafka's in "
        "`/tmp` may not survive a reboot."
    ),
    "log.dir.failure.timeout.ms": (
        "Milliseconds after which a broker stops if it cannot report a failed data directory. " + OWN_CONTROLLER
    ),
    "log.dirs": "Data directories, separated by commas; if not set, `log.dir`.",
    "log.flush.interval.ms": (
        "Default of the topic setting `flush.ms`, in milliseconds; if not set, `log.flush.scheduler.interval.ms`."
    ),
    "log.flush.offset.checkpoint.interval.ms": (
        "Interval in milliseconds between checkpoints of the recovery points, which limit the recovery work after a "
        "crash."
    ),
    "log.flush.scheduler.interval.ms": "Default of `log.flush.interval.ms`, in milliseconds.",
    "log.flush.start.offset.checkpoint.interval.ms": (
        "Interval in milliseconds between writes of the log start offsets. " + WITH_RECOVERY_POINTS
    ),
    "log.initial.task.delay.ms": "Delay in milliseconds between startup and the first background tasks.",
    "log.retention.check.interval.ms": "Interval in milliseconds between checks for segments to delete.",
    "log.retention.hours": (
        "Default of the topic setting `retention.ms` in hours, if neither `log.retention.ms` nor "
        "`log.retention.minutes` is set; -1 is no limit."
    ),
    "log.retention.minutes": (
        "Default of the topic setting `retention.ms` in minutes, if `log.retention.ms` is not set; -1 is no limit."
    ),
    "log.retention.ms": (
        "Default of the topic setting `retention.ms`; overrides `log.retention.minutes` and `log.retention.hours`; -1 "
        "is no limit."
    ),
    "log.roll.hours": "Default of the topic setting `segment.ms` in hours, if `log.roll.ms` is not set.",
    "log.roll.jitter.hours": (
        "Default of the topic setting `segment.jitter.ms` in hours, if `log.roll.jitter.ms` is not set."
    ),
    "log.roll.jitter.ms": "Default of the topic setting `segment.jitter.ms`; overrides `log.roll.jitter.hours`.",
    "log.roll.ms": "Default of the topic setting `segment.ms`; overrides `log.roll.hours`.",
    "max.connection.creation.rate": (
        "Connections per second that the broker, or with a listener's prefix one listener, accepts."
    ),
    "max.connections": "Maximum number of open connections.",
    "max.connections.per.ip": (
        "Maximum number of connections per IP address; 0 admits only addresses in `max.connections.per.ip.overrides`."
    ),
    "max.connections.per.ip.overrides": "Exceptions from `max.connections.per.ip`, as address:number pairs.",
    "max.incremental.fetch.session.cache.slots": "Maximum number of fetch sessions that the broker keeps.",
    "max.request.partition.size.limit": "Maximum number of partitions in one response of DescribeTopicPartitions.",
    "metadata.log.dir": "Data directory of the metadata log; if not set, the first of `log.dirs`.",
    "metadata.log.max.record.bytes.between.snapshots": "Bytes of the metadata log after which a snapshot is written.",
    "metadata.log.max.snapshot.interval.ms": (
        "Maximum time in milliseconds between a metadata change and the next snapshot; 0 disables it."
    ),
    "metadata.log.segment.bytes": "Bytes after which the metadata log rolls a segment.",
    "metadata.log.segment.ms": "Milliseconds after which the metadata log rolls a segment.",
    "metadata.max.idle.interval.ms": (
        "Interval in milliseconds at which an idle controller writes a no-op record. " + OWN_CONTROLLER
    ),
    "metadata.max.retention.bytes": (
        "Bytes that the metadata log and its snapshots may have before older ones are deleted."
    ),
    "metadata.max.retention.ms": (
        "Milliseconds after which older parts of the metadata log and its snapshots are deleted."
    ),
    "metric.reporters": "Java classes that report metrics. " + NO_JAVA,
    "metrics.num.samples": "Samples that an average in the metrics is made of. " + NO_AVERAGES,
    "metrics.recording.level": "The level of detail of recorded metrics. " + NO_AVERAGES,
    "metrics.sample.window.ms": "Milliseconds that one sample of a metric spans. " + NO_AVERAGES,
    "node.id": "The broker's id in the cluster. Ottla defaults to 1, since a single broker needs no configuration.",
    "num.io.threads": "Threads that handle requests. " + ONE_LOOP,
    "num.network.threads": "Threads that read and write sockets. " + ONE_LOOP,
    "num.partitions": "Partition count of topics created automatically or without one.",
    "num.recovery.threads.per.data.dir": "Threads per data directory for log recovery after an unclean shutdown.",
    "num.replica.alter.log.dirs.threads": "Threads that move replicas between data directories. " + ONE_REPLICA,
    "num.replica.fetchers": "Threads that copy from each other broker. " + ONE_REPLICA,
    "offset.metadata.max.bytes": "Maximum size in bytes of the text that a client stores with a committed offset.",
    "offsets.commit.timeout.ms": "Timeout in milliseconds for storing committed offsets. " + ONE_REPLICA,
    "offsets.load.buffer.size": "Bytes read at a time when the group coordinator loads. " + OWN_READS,
    "offsets.retention.check.interval.ms": (
        "Interval in milliseconds between checks for committed offsets that have expired."
    ),
    "offsets.retention.minutes": "Minutes that committed offsets are kept once their group is empty.",
    "offsets.topic.compression.codec": (
        "Compression codec of `__consumer_offsets`: 0 is none, 1 gzip, 2 snappy, 3 lz4, 4 zstd."
    ),
    "offsets.topic.num.partitions": (
        "Partitions of `__consumer_offsets` when it is created; must not change afterwards."
    ),
    "offsets.topic.replication.factor": (
        "Replicas of `__consumer_offsets` when it is created. Ottla's default is 1, since it has one broker."
    ),
    "offsets.topic.segment.bytes": (
        "Segment size of `__consumer_offsets` in bytes; smaller ones are compacted and loaded sooner."
    ),
    "principal.builder.class": "Java class that creates a principal from a connection. " + BUILT_IN_ONLY,
    "process.roles": "The node's roles, never controller only. Defaults to both, since Ottla is its own controller.",
    "producer.id.expiration.check.interval.ms": (
        "Interval in milliseconds between checks for producer ids that have expired."
    ),
    "producer.id.expiration.ms": "Milliseconds after its last write that a partition remembers an idempotent producer.",
    "producer.purgatory.purge.interval.requests": (
        "Number of delayed produce requests between purges of the purgatory. " + NO_PURGE
    ),
    "queued.max.request.bytes": (
        "Bytes of incomplete requests above which large requests are received one at a time; -1 means 256 MiB."
    ),
    "queued.max.requests": "Requests that may wait for a handler before sockets are no longer read. " + OWN_BUFFERS,
    "quota.window.num": "Number of samples over which client quotas and connection rates are measured.",
    "quota.window.size.seconds": "Duration in seconds of one quota sample.",
    "remote.fetch.max.wait.ms": "Timeout in milliseconds for a fetch from tiered storage. " + NO_TIERS,
    "remote.list.offsets.request.timeout.ms": (
        "Timeout in milliseconds for a search for offsets in tiered storage. " + NO_TIERS
    ),
    "remote.log.index.file.cache.total.size.bytes": "Bytes of the cache for indexes from tiered storage. " + NO_TIERS,
    "remote.log.index.file.cache.ttl.ms": (
        "Milliseconds that an unused index from tiered storage stays cached. " + NO_TIERS
    ),
    "remote.log.manager.copier.thread.pool.size": "Threads that copy to tiered storage. " + NO_TIERS,
    "remote.log.manager.copy.max.bytes.per.second": (
        "Bytes per second that may be copied to tiered storage. " + NO_TIERS
    ),
    "remote.log.manager.copy.quota.window.num": "Samples kept for the limit on copying to tiered storage. " + NO_TIERS,
    "remote.log.manager.copy.quota.window.size.seconds": "Duration in seconds of one quota sample. " + NO_TIERS,
    "remote.log.manager.expiration.thread.pool.size": "Threads that delete from tiered storage. " + NO_TIERS,
    "remote.log.manager.fetch.max.bytes.per.second": (
        "Bytes per second that may be fetched from tiered storage. " + NO_TIERS
    ),
    "remote.log.manager.fetch.quota.window.num": (
        "Samples kept for the limit on fetching from tiered storage. " + NO_TIERS
    ),
    "remote.log.manager.fetch.quota.window.size.seconds": "Duration in seconds of one quota sample. " + NO_TIERS,
    "remote.log.manager.follower.thread.pool.size": (
        "Threads that follow tiered storage for replicas that do not lead. " + NO_TIERS
    ),
    "remote.log.manager.task.interval.ms": "Interval in milliseconds between rounds of tiered storage. " + NO_TIERS,
    "remote.log.manager.task.retry.backoff.max.ms": (
        "Maximum time in milliseconds before a failed tiered storage task is retried. " + NO_TIERS
    ),
    "remote.log.manager.task.retry.backoff.ms": (
        "Milliseconds before a failed tiered storage task is retried. " + NO_TIERS
    ),
    "remote.log.manager.task.retry.jitter": (
        "Random jitter, from 0 to 0.5, of the retry backoff of tiered storage tasks. " + NO_TIERS
    ),
    "remote.log.manager.thread.pool.size": "Threads of tiered storage. " + NO_TIERS,
    "remote.log.metadata.custom.metadata.max.bytes": (
        "Maximum size in bytes that a tiered storage plugin may note about a segment. " + NO_TIERS
    ),
    "remote.log.metadata.manager.class.name": "Java class that stores the metadata of tiered segments. " + NO_TIERS,
    "remote.log.metadata.manager.class.path": "Class path of the remote log metadata manager. " + NO_TIERS,
    "remote.log.metadata.manager.impl.prefix": (
        "Prefix of the settings for the remote log metadata manager. " + NO_TIERS
    ),
    "remote.log.metadata.manager.listener.name": (
        "Listener that the remote log metadata manager connects to. " + NO_TIERS
    ),
    "remote.log.reader.max.pending.tasks": "Fetches from tiered storage that may wait. " + NO_TIERS,
    "remote.log.reader.threads": "Threads that read from tiered storage. " + NO_TIERS,
    "remote.log.storage.manager.class.name": "Java class that stores segments elsewhere. " + NO_TIERS,
    "remote.log.storage.manager.class.path": "Class path of the remote storage manager. " + NO_TIERS,
    "remote.log.storage.manager.impl.prefix": "Prefix of the settings for the remote storage manager. " + NO_TIERS,
    "remote.log.storage.system.enable": "Whether the broker has tiered storage. " + NO_TIERS,
    "replica.alter.log.dirs.io.max.bytes.per.second": (
        "Bytes per second at which each replica moves between data directories (AlterReplicaLogDirs)."
    ),
    "replica.fetch.backoff.ms": "Milliseconds that a follower waits after a failed fetch. " + ONE_REPLICA,
    "replica.fetch.max.bytes": "Bytes per partition that a follower requests. " + ONE_REPLICA,
    "replica.fetch.min.bytes": "Bytes that a follower's fetch waits for. " + ONE_REPLICA,
    "replica.fetch.response.max.bytes": "Maximum size in bytes of a response to a follower. " + ONE_REPLICA,
    "replica.fetch.wait.max.ms": "Maximum time in milliseconds that a follower's fetch waits. " + ONE_REPLICA,
    "replica.high.watermark.checkpoint.interval.ms": (
        "Interval in milliseconds between writes of the high watermarks to `replication-offset-checkpoint`. "
        + WITH_RECOVERY_POINTS
    ),
    "replica.lag.time.max.ms": (
        "Milliseconds behind the leader after which a follower is no longer in sync. " + ONE_REPLICA
    ),
    "replica.selector.class": "Java class that chooses the replica a consumer reads from. " + NO_JAVA,
    "replica.socket.receive.buffer.bytes": "Receive buffer of a follower's socket in bytes. " + ONE_REPLICA,
    "replica.socket.timeout.ms": "Timeout in milliseconds for a follower's request. " + ONE_REPLICA,
    "replication.quota.window.num": "Samples kept for the throttle on replication. " + ONE_REPLICA,
    "replication.quota.window.size.seconds": "Duration in seconds of one quota sample. " + ONE_REPLICA,
    "request.timeout.ms": "Timeout in milliseconds for the broker's own requests to others. " + ONE_REPLICA,
    "sasl.client.callback.handler.class": "Java class that handles SASL client callbacks. " + BUILT_IN_ONLY,
    "sasl.enabled.mechanisms": (
        "SASL mechanisms that clients may use: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER."
    ),
    "sasl.jaas.config": "The JAAS login configuration, prefixed with the listener and mechanism.",
    "sasl.kerberos.kinit.cmd": "Path of Kerberos' `kinit`. " + NO_KERBEROS,
    "sasl.kerberos.min.time.before.relogin": "Minimum time in milliseconds between Kerberos logins. " + NO_KERBEROS,
    "sasl.kerberos.principal.to.local.rules": "Rules that shorten Kerberos names. " + NO_KERBEROS,
    "sasl.kerberos.service.name": "Name of the Kerberos service. " + NO_KERBEROS,
    "sasl.kerberos.ticket.renew.jitter": (
        "Fraction by which the renewal of a ticket is varied at random. " + NO_KERBEROS
    ),
    "sasl.kerberos.ticket.renew.window.factor": "Fraction of a ticket's life after which it is renewed. " + NO_KERBEROS,
    "sasl.login.callback.handler.class": "Java class that handles SASL login callbacks. " + BUILT_IN_ONLY,
    "sasl.login.class": "Java class that logs in. " + BUILT_IN_ONLY,
    "sasl.login.connect.timeout.ms": "Timeout in milliseconds for connecting to an OAuth provider. " + NO_LOGIN,
    "sasl.login.read.timeout.ms": "Timeout in milliseconds for an OAuth provider's response. " + NO_LOGIN,
    "sasl.login.refresh.buffer.seconds": (
        "Seconds before a credential ends by which it should be renewed. " + NO_LOGIN
    ),
    "sasl.login.refresh.min.period.seconds": "Seconds, at least, between renewals of a credential. " + NO_LOGIN,
    "sasl.login.refresh.window.factor": "Fraction of a credential's life after which it is renewed. " + NO_LOGIN,
    "sasl.login.refresh.window.jitter": (
        "Random jitter of the credential refresh time, as a fraction of its lifetime. " + NO_LOGIN
    ),
    "sasl.login.retry.backoff.max.ms": "Maximum time in milliseconds before a failed login is retried. " + NO_LOGIN,
    "sasl.login.retry.backoff.ms": "Milliseconds before a failed login is retried. " + NO_LOGIN,
    "sasl.mechanism.controller.protocol": "SASL mechanism towards the controller. " + NO_LOGIN,
    "sasl.mechanism.inter.broker.protocol": "SASL mechanism among brokers. " + NO_LOGIN,
    "sasl.oauthbearer.allow.unverified.audience": ("Whether tokens are accepted without checking their audience."),
    "sasl.oauthbearer.allow.unverified.issuer": ("Whether tokens are accepted without checking their issuer."),
    "sasl.oauthbearer.assertion.algorithm": "Algorithm that signs an assertion. " + NO_LOGIN,
    "sasl.oauthbearer.assertion.claim.aud": "Audience claim of an assertion. " + NO_LOGIN,
    "sasl.oauthbearer.assertion.claim.exp.seconds": "Seconds that an assertion is valid. " + NO_LOGIN,
    "sasl.oauthbearer.assertion.claim.iss": "Issuer claim of an assertion. " + NO_LOGIN,
    "sasl.oauthbearer.assertion.claim.jti.include": "Whether an assertion has an id of its own. " + NO_LOGIN,
    "sasl.oauthbearer.assertion.claim.nbf.seconds": (
        "Seconds before now from which an assertion is valid. " + NO_LOGIN
    ),
    "sasl.oauthbearer.assertion.claim.sub": "Subject claim of an assertion. " + NO_LOGIN,
    "sasl.oauthbearer.assertion.file": "File with a ready assertion. " + NO_LOGIN,
    "sasl.oauthbearer.assertion.private.key.file": "File with the key that signs assertions. " + NO_LOGIN,
    "sasl.oauthbearer.assertion.private.key.passphrase": "Passphrase of the key that signs assertions. " + NO_LOGIN,
    "sasl.oauthbearer.assertion.template.file": "File with further claims and headers of an assertion. " + NO_LOGIN,
    "sasl.oauthbearer.client.credentials.client.id": "Client id for an OAuth provider. " + NO_LOGIN,
    "sasl.oauthbearer.client.credentials.client.secret": "Client secret for an OAuth provider. " + NO_LOGIN,
    "sasl.oauthbearer.clock.skew.seconds": "Seconds by which the provider's clock may differ.",
    "sasl.oauthbearer.expected.audience": "Accepted audiences; a token must have one of them.",
    "sasl.oauthbearer.expected.issuer": "Issuer that a token must come from.",
    "sasl.oauthbearer.jwks.endpoint.refresh.ms": ("Interval in milliseconds between reads of the provider's keys."),
    "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms": (
        "Maximum time in milliseconds before a failed read of the keys is retried."
    ),
    "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms": ("Milliseconds before a failed read of the keys is retried."),
    "sasl.oauthbearer.jwks.endpoint.url": "Address of the provider's keys.",
    "sasl.oauthbearer.jwt.retriever.class": "Java class that fetches tokens. " + NO_LOGIN,
    "sasl.oauthbearer.jwt.validator.class": "Java class that checks tokens. " + BUILT_IN_ONLY,
    "sasl.oauthbearer.scope": "The scope requested for a token. " + NO_LOGIN,
    "sasl.oauthbearer.scope.claim.name": "Name of the scope claim. " + NO_SCOPES,
    "sasl.oauthbearer.sub.claim.name": "Name of the subject claim.",
    "sasl.oauthbearer.token.endpoint.url": "Address where tokens are fetched. " + NO_LOGIN,
    "sasl.server.callback.handler.class": "Java class that handles SASL server callbacks. " + BUILT_IN_ONLY,
    "sasl.server.max.receive.size": "Maximum size in bytes of a request before authentication.",
    "security.inter.broker.protocol": (
        "Security protocol between brokers, as an alternative to `inter.broker.listener.name`. Do not set both."
    ),
    "security.providers": "Java classes of security providers. " + BUILT_IN_ONLY,
    "server.max.startup.time.ms": "Timeout in milliseconds for startup. " + OWN_BUFFERS,
    "share.coordinator.append.linger.ms": (
        "Milliseconds that the share coordinator batches records before it writes them; -1 adapts. " + OWN_BUFFERS
    ),
    "share.coordinator.cached.buffer.max.bytes": (
        "Maximum size in bytes of a buffer that the share coordinator keeps between writes. " + OWN_BUFFERS
    ),
    "share.coordinator.cold.partition.snapshot.interval.ms": (
        "Interval in milliseconds between snapshots of share partitions that do not change. "
        "No effect: pruning writes them."
    ),
    "share.coordinator.load.buffer.size": "Bytes read at a time when the share coordinator loads. " + OWN_READS,
    "share.coordinator.snapshot.update.records.per.snapshot": (
        "Changes of a share partition's state between two of its snapshots."
    ),
    "share.coordinator.state.topic.compression.codec": (
        "Compression codec of `__share_group_state`: 0 is none, 1 gzip, 2 snappy, 3 lz4, 4 zstd. "
        "No effect: its batches are small."
    ),
    "share.coordinator.state.topic.min.isr": (
        "Minimum in-sync replicas of `__share_group_state`. Ottla's default is 1, since it has one broker."
    ),
    "share.coordinator.state.topic.num.partitions": (
        "Partitions of `__share_group_state` when it is created; must not change afterwards."
    ),
    "share.coordinator.state.topic.prune.interval.ms": (
        "Interval in milliseconds between deletions of obsolete records of `__share_group_state`."
    ),
    "share.coordinator.state.topic.replication.factor": (
        "Replicas of `__share_group_state` when it is created. Ottla's default is 1, since it has one broker."
    ),
    "share.coordinator.state.topic.segment.bytes": "Segment size of `__share_group_state` in bytes.",
    "share.coordinator.threads": "Threads of the share coordinator. " + ONE_LOOP,
    "share.coordinator.write.timeout.ms": ("Timeout in milliseconds for a write of the share coordinator."),
    "share.fetch.purgatory.purge.interval.requests": (
        "Number of delayed share fetches between purges of the purgatory. " + NO_PURGE
    ),
    "socket.connection.setup.timeout.max.ms": (
        "Maximum time in milliseconds that connecting to another broker may take. " + ONE_REPLICA
    ),
    "socket.connection.setup.timeout.ms": (
        "Timeout in milliseconds for a first attempt to connect to another broker. " + ONE_REPLICA
    ),
    "socket.listen.backlog.size": (
        "Pending connections per listener, in the accept queue (1024 if unset) and waiting under `max.connections` or "
        "`max.connection.creation.rate`. Further connections are refused."
    ),
    "socket.receive.buffer.bytes": (
        "Receive buffer of a client's socket in bytes; if it is -1 or not set, the system sizes it."
    ),
    "socket.request.max.bytes": "Maximum size in bytes of one request; a larger one closes the connection.",
    "socket.send.buffer.bytes": (
        "Send buffer of a client's socket in bytes; if it is -1 or not set, the system sizes it."
    ),
    "ssl.allow.dn.changes": "Whether a new certificate may have another distinguished name. " + ANY_CERTIFICATE,
    "ssl.allow.san.changes": "Whether a new certificate may lack alternative names of the old one. " + ANY_CERTIFICATE,
    "ssl.cipher.suites": "Cipher suites that are allowed; an empty list leaves it to the library.",
    "ssl.client.auth": ("Whether clients must (`required`), may (`requested`) or need not show a certificate."),
    "ssl.enabled.protocols": "TLS versions that are allowed.",
    "ssl.endpoint.identification.algorithm": (
        "Host name verification of outgoing connections. No effect: for the JWKS endpoint it is a JAAS option."
    ),
    "ssl.engine.factory.class": "Java class that creates TLS engines. " + BUILT_IN_ONLY,
    "ssl.key.password": "Password of the private key.",
    "ssl.keymanager.algorithm": "Algorithm of Java's key manager. " + OPENSSL,
    "ssl.keystore.certificate.chain": "Certificate chain in PEM format.",
    "ssl.keystore.key": "Private key in PEM format.",
    "ssl.keystore.location": "File of the key store.",
    "ssl.keystore.password": "Password of the key store.",
    "ssl.keystore.type": "Format of the key store. PEM and PKCS12 are detected from the content.",
    "ssl.principal.mapping.rules": "Rules that derive a principal from a certificate's name.",
    "ssl.protocol": "TLS version that is tried first. " + OPENSSL,
    "ssl.provider": "Java's provider of TLS. " + OPENSSL,
    "ssl.secure.random.implementation": "Java's source of random numbers for TLS. " + OPENSSL,
    "ssl.trustmanager.algorithm": "Algorithm of Java's trust manager. " + OPENSSL,
    "ssl.truststore.certificates": "Trusted certificates in PEM format.",
    "ssl.truststore.location": "File of the trust store.",
    "ssl.truststore.password": "Password of the trust store.",
    "ssl.truststore.type": ("Format of the trust store. PEM and PKCS12 are detected from the content."),
    "telemetry.max.bytes": "Maximum size in bytes of metrics that a client pushes at once.",
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": (
        "Interval in milliseconds between checks for transactions that have timed out and are to be aborted."
    ),
    "transaction.max.timeout.ms": "Longest transaction timeout, in milliseconds, that a producer may request.",
    "transaction.partition.verification.enable": (
        "Whether a partition asks the coordinator if a transaction really includes it."
    ),
    "transaction.remove.expired.transaction.cleanup.interval.ms": (
        "Interval in milliseconds between checks for transactional ids that have expired."
    ),
    "transaction.state.log.load.buffer.size": (
        "Bytes read at a time when the transaction coordinator loads. " + OWN_READS
    ),
    "transaction.state.log.min.isr": (
        "Minimum in-sync replicas of `__transaction_state`. Ottla's default is 1, since it has one broker."
    ),
    "transaction.state.log.num.partitions": (
        "Partitions of `__transaction_state` when it is created; must not change afterwards."
    ),
    "transaction.state.log.replication.factor": (
        "Replicas of `__transaction_state` when it is created. Ottla's default is 1, since it has one broker."
    ),
    "transaction.state.log.segment.bytes": "Segment size of `__transaction_state` in bytes.",
    "transaction.two.phase.commit.enable": (
        "Whether producers may prepare transactions that never time out. "
        "No effect: InitProducerId v6 is not advertised, as in Kafka 4.4."
    ),
    "transactional.id.expiration.ms": ("Milliseconds after its last use that a transactional id is kept."),
    "unclean.leader.election.interval.ms": (
        "Interval in milliseconds between checks for partitions that need an unclean election. " + ONE_REPLICA
    ),
    "unstable.api.versions.enable": "Whether unstable API versions are advertised. " + NOTHING_UNSTABLE,
    "unstable.feature.versions.enable": "Whether unstable feature levels are allowed. " + NOTHING_UNSTABLE,
    "ottla.authentication.timeout.ms": ("Milliseconds allowed for a TLS handshake, and again for a SASL exchange."),
    "ottla.jaas.file": (
        "Static JAAS file with a `KafkaServer` section. Also read from `-Djava.security.auth.login.config` in "
        "`KAFKA_OPTS`."
    ),
    "ottla.scram.initial.users": (
        "SCRAM users to create at startup if there are none, such as `SCRAM-SHA-512=[name=admin,password=secret]`."
    ),
    "ottla.cluster.cache.bytes": "Disk space for old data that a cluster broker has read from the store.",
    "ottla.cluster.database": "Makes the broker part of a cluster: `postgresql://USER:PASSWORD@HOST:PORT/DATABASE`.",
    "ottla.cluster.delete.delay.ms": (
        "How long unreferenced objects stay in a cluster's store. Set it on all brokers to at least the age of the "
        "oldest database backup that you may restore."
    ),
    "ottla.cluster.lease.ms": (
        "Milliseconds without a heartbeat after which the other brokers of a cluster take over this broker's "
        "partitions."
    ),
    "ottla.cluster.peer.port": (
        "The port on which the brokers of a cluster call this one; 0 selects a free port. The host is that of "
        "`inter.broker.listener.name`, or of the first listener."
    ),
    "ottla.cluster.store": (
        "The cluster's object store: `s3://BUCKET/PREFIX`, configured by the AWS variables or `?endpoint=&region=`, or "
        "`file:///PATH` for a shared folder."
    ),
    "ottla.cluster.id": (
        "The cluster id for new log directories, random by default; also set by `CLUSTER_ID`. Startup fails if the "
        "directories belong to another cluster."
    ),
    "ottla.flush.policy": (
        "When records are acknowledged and become visible. `fsync`: once they are on disk, so they survive power loss. "
        "`os`: once they are in the page cache, so they survive a broker crash, as in Kafka."
    ),
    "ottla.jafka.file.size": "Size in bytes at which a `.jafka` segment is rolled (Jafka's `log.file.size`).",
    "ottla.jafka.flush.intervals": (
        "The same as `ottla.jafka.flush.ms` for single topics, as `topic:milliseconds` (Jafka's "
        "`topic.flush.intervals.ms`)."
    ),
    "ottla.jafka.flush.messages": (
        "Number of messages after which a Jafka log is flushed and they become visible (Jafka's `log.flush.interval`)."
    ),
    "ottla.jafka.flush.ms": (
        "Maximum time in milliseconds until Jafka messages are flushed and become visible (Jafka's "
        "`log.default.flush.interval.ms`)."
    ),
    "ottla.jafka.max.message.bytes": (
        "Largest payload that a message of a Jafka client may have as it is sent (Jafka's `max.message.size`)."
    ),
    "ottla.jafka.partition.counts": (
        "Partitions of topics that Jafka clients create, as `topic:number`; `num.partitions` for all others (Jafka's "
        "`topic.partition.count.map`)."
    ),
    "ottla.jafka.password": (
        "The password that Jafka clients need to delete topics: `plain:PASSWORD`, `md5:HEX` or `crc32:NUMBER`. If "
        "unset, none is required."
    ),
    "ottla.jafka.retention.hours": (
        "`retention.ms` of topics that Jafka clients create, in hours, as `topic:hours` (Jafka's "
        "`topic.log.retention.hours`)."
    ),
    "ottla.lite.errors": (
        "How a `LITE` listener reports errors: `frame` sends an error response, and `close` closes the connection."
    ),
    "ottla.lite.keep.alive": (
        "Whether a `LITE` connection stays open after a response. Off by default, since clients may read until the "
        "end of the stream."
    ),
}
"""Broker settings, except plain defaults for topics and groups."""

TOPIC: Final[Mapping[str, str]] = {
    "cleanup.policy": (
        "What happens to old segments: `delete` drops them by age and size, `compact` keeps the last record of each "
        "key, both do both, and an empty list keeps everything."
    ),
    "compression.gzip.level": (
        "Level of gzip, from 1 (fast) to 9 (small), if the broker compresses; -1 is the codec's own choice."
    ),
    "compression.lz4.level": "Level of LZ4, from 1 (fast) to 17 (small), if the broker compresses.",
    "compression.type": (
        "The codec of stored batches. `producer` keeps the producer's codec; any other value converts batches that "
        "differ."
    ),
    "compression.zstd.level": "Level of Zstandard, up to 22 (small), if the broker compresses.",
    "delete.retention.ms": (
        "Milliseconds for which a compacted log keeps a tombstone, so that slow consumers still see it."
    ),
    "errors.deadletterqueue.group.enable": ("Whether share groups may write undeliverable records to this topic."),
    "file.delete.delay.ms": "Delay in milliseconds before a file that was removed from the log is deleted.",
    "flush.messages": "Trigger an fsync after this many records; only adds flushes to those of `ottla.flush.policy`.",
    "flush.ms": (
        "Trigger an fsync when the oldest unflushed record is this many milliseconds old; only adds flushes to those "
        "of `ottla.flush.policy`."
    ),
    "follower.replication.throttled.replicas": (
        "Replicas, as partition:broker pairs or `*`, whose copying from a leader is throttled. " + ONE_REPLICA
    ),
    "index.interval.bytes": (
        "Bytes of log between offset index entries. Smaller values speed up lookups and enlarge the index."
    ),
    "internal.segment.bytes": "Overrides `segment.bytes` without its minimum, for tests.",
    "leader.replication.throttled.replicas": (
        "Replicas, as partition:broker pairs or `*`, whose copying to followers is throttled. " + ONE_REPLICA
    ),
    "local.retention.bytes": (
        "Bytes kept on the local disk once older segments are in tiered storage; -2 means `retention.bytes`. "
        + NO_TIERS
    ),
    "local.retention.ms": (
        "Milliseconds kept on the local disk once older segments are in tiered storage; -2 means `retention.ms`. "
        + NO_TIERS
    ),
    "max.compaction.lag.ms": "Maximum time in milliseconds until a record becomes eligible for compaction.",
    "max.decompressed.message.bytes": "Maximum size in bytes of a batch after decompression.",
    "max.message.bytes": "Maximum size in bytes of a stored batch, after compression.",
    "message.timestamp.after.max.ms": (
        "How many milliseconds a record's timestamp may be ahead of the broker's clock before it is rejected."
    ),
    "message.timestamp.before.max.ms": (
        "How many milliseconds a record's timestamp may be behind the broker's clock before it is rejected."
    ),
    "message.timestamp.type": (
        "The source of record timestamps: the producer (`CreateTime`) or the broker (`LogAppendTime`)."
    ),
    "min.cleanable.dirty.ratio": (
        "Fraction of a compacted log, from 0 to 1, that must be uncompacted before it is worth compacting."
    ),
    "min.compaction.lag.ms": "Minimum time in milliseconds until a record becomes eligible for compaction.",
    "min.insync.replicas": "Minimum number of in-sync replicas for a produce with acks=all. " + ONE_REPLICA,
    "preallocate": "Whether disk space for a new segment is reserved in advance.",
    "remote.copy.lag.bytes": (
        "Bytes that a segment waits before it is copied to tiered storage; -1 does not wait. " + NO_TIERS
    ),
    "remote.copy.lag.ms": (
        "Milliseconds that a segment waits before it is copied to tiered storage; -1 does not wait. " + NO_TIERS
    ),
    "remote.log.copy.disable": (
        "Whether a tiered topic stops copying to tiered storage and only reads from it. " + NO_TIERS
    ),
    "remote.log.delete.on.disable": (
        "Whether remote data is deleted when tiered storage is disabled for the topic. " + NO_TIERS
    ),
    "remote.storage.enable": "Whether old segments go to tiered storage. Ottla has none, so `true` is rejected.",
    "retention.bytes": "Bytes that a partition may have before its oldest segments are deleted; -1 is no limit.",
    "retention.ms": "Milliseconds after which a segment is deleted, counted from its newest record; -1 is no limit.",
    "segment.bytes": "Size in bytes at which a segment is rolled.",
    "segment.index.bytes": "Maximum size in bytes of an index file; a full index rolls the segment.",
    "segment.jitter.ms": "Maximum random jitter in milliseconds that is subtracted from `segment.ms`.",
    "segment.ms": "Age in milliseconds at which a segment is rolled even if it is not full.",
    "ottla.format": (
        "The topic's file format: `kafka`, or `jafka` for topics created by Jafka clients. All clients can read both."
    ),
    "unclean.leader.election.enable": (
        "Whether a replica that is not in sync may lead when no other is left, losing records. " + ONE_REPLICA
    ),
}
"""Topic settings."""

GROUP: Final[Mapping[str, str]] = {
    "consumer.assignment.interval.ms": (
        "Minimum interval in milliseconds between assignments of a consumer group, so that one covers many joins."
    ),
    "consumer.assignor.offload.enable": (
        "Whether assignments of a consumer group are computed off the coordinator's thread. " + ONE_LOOP
    ),
    "consumer.heartbeat.interval.ms": "Interval in milliseconds between heartbeats of a consumer group's member.",
    "consumer.session.timeout.ms": (
        "Milliseconds without a heartbeat after which a member of a consumer group is removed."
    ),
    "errors.deadletterqueue.copy.record.enable": (
        "Whether an undeliverable record goes to the dead letter topic with its key and value."
    ),
    "errors.deadletterqueue.topic.name": (
        "Topic that receives records which a share group could not process; empty for none."
    ),
    "share.assignment.interval.ms": ("Minimum time in milliseconds between assignments of a share group."),
    "share.assignor.offload.enable": (
        "Whether assignments of a share group are computed off the coordinator's thread. " + ONE_LOOP
    ),
    "share.auto.offset.reset": (
        "Where a share group without offsets starts: `latest`, `earliest`, or `by_duration:` with an ISO 8601 duration."
    ),
    "share.delivery.count.limit": ("Maximum number of delivery attempts for a record in a share group."),
    "share.heartbeat.interval.ms": ("Interval in milliseconds between heartbeats of a share group's member."),
    "share.isolation.level": (
        "Whether a share group sees records of open and aborted transactions (`read_uncommitted`) or not "
        "(`read_committed`)."
    ),
    "share.partition.max.record.locks": ("Maximum number of in-flight records per partition of a share group."),
    "share.record.lock.duration.ms": ("Duration in milliseconds of a consumer's acquisition lock on a record."),
    "share.renew.acknowledge.enable": "Whether a consumer may renew an acquisition lock.",
    "share.session.timeout.ms": ("Milliseconds without a heartbeat after which a member of a share group is removed."),
    "streams.acceptable.recovery.lag": ("Maximum lag in records at which a standby task counts as caught up."),
    "streams.assignment.interval.ms": ("Minimum time in milliseconds between assignments of a streams group."),
    "streams.assignor.name": "The assignor of a streams group. No effect: `sticky` is the only one.",
    "streams.assignor.offload.enable": (
        "Whether assignments of a streams group are computed off the coordinator's thread. " + ONE_LOOP
    ),
    "streams.heartbeat.interval.ms": ("Interval in milliseconds between heartbeats of a streams group's member."),
    "streams.initial.rebalance.delay.ms": (
        "Milliseconds that a new streams group waits for more members before its first assignment."
    ),
    "streams.num.standby.replicas": "Standby replicas of each task of a streams group.",
    "streams.num.warmup.replicas": (
        "Maximum number of tasks of a streams group that warm up on another member at one time. " + NO_WARMUP
    ),
    "streams.rack.aware.assignment.tags": (
        "Client tags that streams group members are warned for lacking. As in Kafka 4.4, the assignor ignores them."
    ),
    "streams.session.timeout.ms": (
        "Milliseconds without a heartbeat after which a member of a streams group is removed."
    ),
    "streams.task.offset.interval.ms": (
        "Interval in milliseconds at which a streams group's members report task offsets."
    ),
}
"""Group settings."""

CLIENT_METRICS: Final[Mapping[str, str]] = {
    "interval.ms": (
        "Interval in milliseconds between pushes of a client's metrics, from 100 to 3,600,000. " + NO_CLIENT_METRICS
    ),
    "match": (
        "The clients that the subscription applies to, such as `client_id=PATTERN`; an empty list matches all. "
        + NO_CLIENT_METRICS
    ),
    "metrics": (
        "Prefixes of the metrics that clients push; an empty list requests none, `*` for all. " + NO_CLIENT_METRICS
    ),
}
"""Settings of client metrics subscriptions."""

QUOTA: Final[Mapping[str, str]] = {
    "consumer_byte_rate": ("Bytes per second that the consumers may fetch from this broker before they are throttled."),
    "controller_mutation_rate": (
        "Partitions per second that may be created and deleted before the client is throttled."
    ),
    "producer_byte_rate": ("Bytes per second that the producers may send to this broker before they are throttled."),
    "request_percentage": (
        "Fraction of a thread's time, in percent, that requests may take before the client is throttled."
    ),
    "connection_creation_rate": "Connections per second that an address may open before it is throttled.",
}
"""Quotas."""

SENTENCES: Final[Mapping[Scope, Mapping[str, str]]] = {
    Scope.BROKER: BROKER,
    Scope.TOPIC: TOPIC,
    Scope.GROUP: GROUP,
    Scope.CLIENT_METRICS: CLIENT_METRICS,
    Scope.QUOTA: QUOTA,
}
