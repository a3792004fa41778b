"""The planted faults. Each replaces a text that occurs exactly once in a file below `src/ottla/`."""

from pathlib import Path
from typing import NamedTuple

SOURCE = Path(__file__).parents[3] / "src"


class Planted(NamedTuple):
    path: str
    old: str
    new: str
    seed: int = 1
    """The last one known to catch it, which is tried first."""
    script: str | None = None
    """The sweep that catches it instead of a seed."""

    def source(self):
        text = (SOURCE / "ottla" / self.path).read_text()
        count = text.count(self.old)
        assert count == 1, f"{self.path} contains {self.old!r} {count} times (expected once); update the planted fault"
        return text.replace(self.old, self.new)


WRITER, REPLAY = "storage/journal/writer.py", "storage/journal/replay.py"
SWAP, RECOVERY = "storage/log/swap.py", "storage/log/recovery.py"
LOG, WINDOW = "storage/log/partition_log.py", "broker/share/window.py"
CAP = "storage/cleanup/cap_rules.py"
PLANTED = {
    # The journal
    "frame_is_not_synced": Planted(WRITER, "self._context.offload.sync([(file.frames, done)])", "done(None)"),
    "frame_acknowledges_later_appends": Planted(
        WRITER, "mark_durable(end_offset)", "mark_durable(link.log.log_end_offset)", 1
    ),
    "earlier_flush_ends_checkpoint": Planted(
        WRITER, "if offset is not None and link.is_synced_to(offset):", "if offset is not None:", 23
    ),
    "release_awaits_no_flush": Planted(WRITER, " and not self._unsynced and", " and"),
    "entry_before_roll_is_durable": Planted(WRITER, "if active is not self.segment or", "if self.segment is None or"),
    "replay_does_not_sync": Planted(REPLAY, "        self._sync(targets)\n", "", 5),
    "replay_forgets_missing_partitions": Planted(
        REPLAY, "if self._problems or self._missing:", "if self._problems:", 13
    ),
    "volume_sync_ignores_links": Planted("storage/fs/volumes.py", "filesystem.volume_id(path)", "0", 22),
    "interrupted_request_is_appended_again": Planted("dialects/kafka/session.py", "appended = run.tickets", "pass", 7),
    # Flushes
    "new_partition_parent_is_not_synced": Planted(
        "storage/flush/flusher.py",
        "self._directories += directories",
        "self._directories += [path for path in directories if '-' in path or 'metadata-0' in str(directories)]",
    ),
    "roll_does_not_sync_its_directory": Planted(
        "storage/log/pending_flush.py", "            work.add_paths((), [directory])\n", ""
    ),
    "rolled_segment_is_not_synced": Planted(LOG, "[*self.pending_flush.rolled, self.active]", "[self.active]"),
    "flush_acknowledges_later_appends": Planted(
        LOG, "self.mark_durable(end_offset)", "self.mark_durable(self.log_end_offset)"
    ),
    "close_error_is_ignored": Planted(
        "storage/fs/file_cache.py", "self.close_error = error.with_traceback(None)", "pass", 3
    ),
    "metadata_is_not_synced_under_os": Planted(
        "engines/local.py", "syncs_metadata=syncs_metadata", "syncs_metadata=False", 4
    ),
    "coordinator_does_not_await_its_log": Planted("broker/runtime/shards.py", "self._pending = ticket", "pass"),
    "trim_is_not_awaited": Planted("storage/manager.py", "raise Pending(stored)", "pass"),
    # Retention and compaction
    "age_ignores_required_groups": Planted(
        "storage/cleanup/retention.py", "min(high_watermark, finished_offset)", "high_watermark", 9
    ),
    "pending_offset_finishes_records": Planted(
        "broker/groups/offsets.py", "return min(one.offset for", "return max(one.offset for", 9
    ),
    "required_offsets_expire": Planted("broker/groups/offset_commits.py", "partition.topic not in kept", "True", 9),
    "cap_does_not_spare_a_small_backlog": Planted(CAP, "max_kept_bytes=cap.limit_bytes // 2", "max_kept_bytes=0", 7),
    "blocking_cap_deletes_a_large_backlog": Planted(CAP, "cap.blocks or is_patient", "is_patient", 11),
    "blocking_cap_refuses_nobody": Planted(CAP, "if cap.blocks else {}", "if False else {}", 11),
    "one_topic_takes_the_whole_reserve": Planted(
        "storage/disk_reserve.py", "self.taken_bytes[topic] + size_bytes <= left_bytes", "True", 27
    ),
    "retention_deletes_early": Planted(
        "storage/cleanup/retention.py", "config.retention_ms, now_ms)", "config.retention_ms // 2, now_ms)", 3
    ),
    "compaction_drops_latest_value": Planted(
        "storage/cleanup/compaction_filter.py",
        "record.offset < self._offsets.get",
        "record.offset <= self._offsets.get",
    ),
    "compaction_keeps_aborted_records": Planted(
        "storage/cleanup/compaction_filter.py",
        "self._observed.add(batch.producer_id)\n            return True",
        "return False",
        4,
    ),
    # Crashes within one or two file operations
    "swap_is_not_synced": Planted(
        SWAP, "must then stay\n    filesystem.sync_directory(directory)", "must then stay", script="compaction"
    ),
    "recovery_does_not_sync_segments": Planted(
        RECOVERY, "        _sync_segments(log, validated)", "        pass", script="recovery"
    ),
    "journal_goes_before_its_replay_is_synced": Planted(
        REPLAY,
        "        self._sync(targets)\n",
        "        if not (self._problems or self._missing):\n"
        "            self._filesystem.remove(self._path)\n"
        "        self._sync(targets)\n",
        script="recovery",
    ),
    "recovery_discards_committed_swap": Planted(
        SWAP, "swaps = file_offsets(names, LOG_SUFFIX + SWAP_SUFFIX)", "swaps = []", script="compaction"
    ),
    # Producers
    "retry_is_stored_again": Planted(LOG, "if duplicate is not None:", "if False:"),
    "stable_offset_ignores_transactions": Planted(
        LOG, "return max(first_unstable_offset, self.log_start_offset)", "pass"
    ),
    # Groups
    "offsets_of_live_group_expire": Planted(
        "broker/groups/offset_commits.py", "if not group.is_subscribed_to(partition.topic)", "if True", 6
    ),
    "classic_retention_counts_from_commit": Planted(
        "broker/groups/classic/group.py", "NO_TIMESTAMP_MS else self.state_timestamp_ms", "NO_TIMESTAMP_MS else 0", 29
    ),
    "held_partition_is_granted": Planted(
        "broker/groups/modern/reconciliation.py", "frozenset(filter(is_held, missing))", "frozenset()", 4
    ),
    "revocation_is_not_awaited": Planted(
        "broker/groups/modern/reconciliation.py", "if self.must_revoke(owned):", "if False:", 22
    ),
    "session_ends_early": Planted(
        "broker/groups/modern/service.py", '"session", milliseconds)', '"session", milliseconds // 2)', 2
    ),
    "classic_session_ends_early": Planted(
        "broker/groups/classic/group.py", ".set(member.session_timeout_ms)", ".set(member.session_timeout_ms // 2)", 4
    ),
    "old_generation_may_commit": Planted(
        "broker/groups/classic/group.py",
        "if generation_id != self.generation_id:",
        "if generation_id > self.generation_id:",
        6,
    ),
    "future_epoch_may_commit": Planted(
        "broker/groups/modern/ownership.py", "if claim.epoch > member.member_epoch:", "if False:", 4
    ),
    # Share groups
    "lock_expires_early": Planted(
        "broker/share/share_partition.py", "monotonic() + rules.lock_ms / 1000", "monotonic() + rules.lock_ms / 4000", 2
    ),
    "released_record_is_archived": Planted(
        WINDOW, "span.delivery_count < rules.delivery_limit", "span.delivery_count < 2", 2
    ),
    "delivery_is_not_counted": Planted(WINDOW, "span.delivery_count += 1", "span.delivery_count = 1", 2),
    "rejected_record_returns": Planted(WINDOW, "if kind == AcknowledgeType.RELEASE and ", "if ", 2),
}
