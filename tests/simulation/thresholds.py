"""The sizes at which the broker changes its method. A run's data is tiny, so seeds shrink them to cross them all."""

THRESHOLDS = {
    "server.broker.fetch.passes.SLOW_READ_SECONDS": (0.0,),
    "server.broker.fetch.reader.WAKES_PER_STEP": (1,),
    "server.broker.groups.offset_commits.GROUPS_PER_STEP": (1,),
    "server.broker.groups.offset_commits.RECORDS_PER_BATCH": (1, 2),
    "server.broker.groups.offset_commits.RECORDS_PER_STEP": (1,),
    "server.broker.metadata.controller.MANY_PARTITIONS": (1,),
    "server.broker.metadata.controller.PARTITIONS_PER_BATCH": (2,),
    "server.broker.metadata.producer_ids.PRODUCER_IDS_PER_BLOCK": (1, 3),
    "common.system.pacer.BURST_SECONDS": (0.0,),
    "server.broker.runtime.shards.RECORDS_PER_STEP": (1, 5),
    "server.broker.runtime.waiting.TASKS_PER_STEP": (1,),
    "server.broker.share.log_reader.FIRST_READ_BYTES": (100,),
    "server.broker.share.log_reader.MAX_CHUNK_BYTES": (300,),
    "server.broker.transactions.participant.PARTITIONS_PER_STEP": (1,),
    "server.storage.cleanup.cleaner.LOGS_PER_STEP": (1,),
    "server.storage.cleanup.compaction.READ_BYTES": (100, 500),
    "server.storage.cleanup.compaction.STEP_BYTES": (200,),
    "server.storage.cleanup.offset_map._SMALL": (8,),
    "server.storage.cleanup.retention._LOGS_PER_STEP": (2,),
    "server.storage.cleanup.retention._SEGMENTS_PER_STEP": (1,),
    "server.storage.flush.failure_marker._COPY_BYTES": (300,),
    "server.storage.flush.flusher.MAX_CONCURRENT_FLUSHES": (2, 3),
    "server.storage.fs.file_cache._MIN_OPEN_FILES": (1, 3),
    "server.storage.jafka.manager.RETENTION_BATCH_SIZE": (1,),
    "server.storage.jafka.mirror._MAX_APPENDED_ENTRIES": (2,),
    "server.storage.jafka.segment.READ_BYTES": (64,),
    "server.storage.jafka.topic_log.ENTRY_EVERY_BYTES": (30,),
    "server.storage.jafka.topic_log.READ_BYTES": (100,),
    "server.storage.journal.writer.MAX_COPIED_BYTES": (0, 200),
    "server.storage.journal.writer.MAX_ENTRY_BYTES": (85, 150),
    "server.storage.journal.writer.MAX_UNFLUSHED_BYTES": (150, 600),
    "server.storage.kraft.recovery_point._MAX_ENTRIES": (3,),
    "server.storage.kraft.segments._READ_BYTES": (200,),
    "server.storage.kraft.snapshots._BATCH_BYTES": (300,),
    "server.storage.loader.DEFERRED_BYTES": (300,),
    "server.storage.log.corruption._COPY_BYTES": (100,),
    "server.storage.log.index._WARM_ENTRIES": (2,),
    "server.storage.log.index_cache.CAPACITY_BYTES": (0, 1_000),
    "server.storage.log.index_cache.PAGE_BYTES": (8,),
    "server.storage.log.partition_log._MAX_UNFLUSHED_BATCHES": (3,),
    "server.storage.log.partition_log._MAX_UNFLUSHED_SEGMENTS": (1, 2),
    "server.storage.log.producer_state._SNAPSHOT_CHUNK_BYTES": (50,),
    "server.storage.log.resume_points.INTERVAL_BYTES": (1, 300),
    "server.storage.log.scan._SEARCH_BYTES": (100,),
    "server.storage.log.segment._TAIL_BATCHES": (1, 2),
    "server.storage.log.segment._WALK_BYTES": (100,),
    "server.storage.partitions.creation.MAX_INLINE_CREATIONS": (1,),
    "server.storage.partitions.future_log.REMAINDER_BYTES": (100,),
    "server.storage.partitions.moves.CHUNK_BYTES": (150,),
    "server.storage.scrubber.STEP_BYTES": (40_000,),
    "server.storage.state_store.LOAD_BYTES": (100, 500),
}
"""Those in compiled modules must not be `Final`, which compilation would inline."""
IMPLIED = {
    "server.broker.runtime.shards.RECORDS_PER_STEP": ("server.broker.groups.modern.targets.MAX_INLINE_SIZE", 0),
    "server.broker.runtime.waiting.TASKS_PER_STEP": ("server.broker.groups.modern.targets.START_DELAY_MS", 3_000),
    "server.broker.transactions.participant.PARTITIONS_PER_STEP": ("common.records.validation._QUICK_REBUILD_BYTES", 0),
    "server.storage.log.resume_points.INTERVAL_BYTES": (
        "server.storage.log.resume_points._INTERVAL_BYTES_PER_PRODUCER",
        100,
    ),
    "server.storage.partitions.moves.CHUNK_BYTES": ("server.storage.partitions.moves.MIN_CHUNK_BYTES", 1),
}
"""What changes together with a threshold: its lower bound, or other work that is then done in steps too."""
IMPORTERS = {
    "server.broker.runtime.shards.RECORDS_PER_STEP": (
        "server.broker.groups.offset_commits",
        "server.broker.groups.shard",
        "server.broker.transactions.coordinator",
        "server.broker.transactions.shard",
    ),
    "server.broker.share.log_reader.MAX_CHUNK_BYTES": ("server.broker.share.dead_letters",),
    "server.storage.jafka.segment.READ_BYTES": ("server.storage.jafka.scan", "server.storage.tools.repair_jafka"),
}
"""The modules that import a threshold by its name, and so have a copy of it."""


def shrink_thresholds(random):
    """Return the new values by dotted name."""
    share = random.choice((0, 0.3, 0.6, 0.6))
    chosen = {name: random.choice(values) for name, values in THRESHOLDS.items() if random.random() < share}
    chosen |= dict(bound for name, bound in IMPLIED.items() if name in chosen)
    copies = {
        f"{module}.{name.rpartition('.')[2]}": value
        for name, value in chosen.items()
        for module in IMPORTERS.get(name, ())
    }
    return {f"ottla.{name}": value for name, value in (copies | chosen).items()}
