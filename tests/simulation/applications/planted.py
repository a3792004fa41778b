"""Faults that the client once had or could have, for `python -m tests.simulation.planted NAME`."""

from tests.simulation.planted.catalog import Planted

MEMBERSHIP, CLASSIC = "client/group/membership.py", "client/group/classic.py"
GROUP, CONSUMER = "client/consumer/group_consumer.py", "client/consumer/consumer.py"
PARTITIONS, COMMITS = "client/worker/partitions/", "client/consumer/commits.py"
FINISHED_LIST, STAGE = "client/consumer/finished_list.py", "client/worker/stage/transactions.py"
SCHEDULE, ATTEMPTS = "client/worker/schedule.py", "client/worker/attempts.py"
BATCHES, LEDGER = "client/worker/batch_schedule.py", "client/worker/ledger.py"
REPLAY, POSITIONS = "client/worker/replay.py", "client/consumer/commit_positions.py"
QUEUE, LETTERS = "client/worker/queue/", "client/worker/letters/writer.py"
LAST, STATES = QUEUE + "last_deliveries.py", "client/worker/replay_letters.py"
PLANTED_IN_CLIENT = {
    # Membership
    "no_heartbeats_in_a_rebalance": Planted(
        CLASSIC, "if identity is not None:", "if identity is not None and not self._must_rejoin.is_set():", 96
    ),
    "stalled_member_returns_its_buffer": Planted(
        MEMBERSHIP,
        "            if is_overdue:\n",
        "            if is_overdue:\n                self._gate.is_wanted = False\n",
        13,
    ),
    "stalled_member_commits_as_a_non_member": Planted(
        MEMBERSHIP, "self.removal = removal", "self._assigner.identity = MemberIdentity()", 3
    ),
    # Positions and commits
    "exit_commits_unfinished_work": Planted(
        CONSUMER,
        "self._poller.unread_unfinished(error)",
        "self._poller.unread_unfinished(None if type(error) is SystemExit else error)",
        2,
    ),
    "signal_handler_commits_unfinished_work": Planted(
        "client/consumer/unfinished.py", "if task is asyncio.current_task():", "if True:", 83
    ),
    "revocation_does_not_commit": Planted(
        GROUP, "await self.commits.auto_commit(partitions, is_last=self._is_changing)", "pass", 18
    ),
    "new_topic_starts_at_its_end": Planted(GROUP, "if is_new and default", "if False and default", 5),
    "assign_ignores_committed_offsets": Planted(GROUP, "await self.committed(added) if added and", "{} if", 14),
    "reset_is_silent": Planted(
        "client/consumer/fetch_errors.py", '_log.warning("%s: %s; cont', '_log.debug("%s: %s; cont', 2
    ),
    "revocation_is_acknowledged_first": Planted(
        "client/group/consumer.py",
        "                await self._assigner.revoke(revoked)\n",
        "                self._acknowledge(dict(self._owned.items() & target.items()))\n"
        "                await self._assigner.revoke(revoked)\n",
        6,
    ),
    "commit_omits_unchanged_positions": Planted(POSITIONS, "elif not only_changed or", "elif", 2),
    # `process`
    "process_commits_its_position": Planted(PARTITIONS + "windows.py", "if lowest_unfinished is None:", "if True:", 9),
    "process_keeps_its_read_ahead": Planted(
        PARTITIONS + "source.py", "state.rewind(offset)", "state.rewind(state.position)", 44
    ),
    "process_ignores_its_lease": Planted("client/group/lease.py", "not self.is_needed or", "True or", 76),
    "process_skips_one_record_too_many": Planted(FINISHED_LIST, "runs[0].end <= offset", "runs[0].end < offset", 77),
    "process_ignores_keys": Planted(SCHEDULE, "fields[KEY] if is_by_key else common_lane", "common_lane", 77),
    "revocation_waits_for_no_handler": Planted(
        GROUP, "if self.commits.progress is not None:  # the group", "if False:  # the group", 37
    ),
    "position_includes_the_read_ahead": Planted(
        PARTITIONS + "source.py", "return self.windows.position(state)", "return state.position", 9
    ),
    "bad_record_is_skipped_unstored": Planted(
        "client/worker/letters/sender.py", "return await self._send(PLAIN, letter)", "return 0", 84
    ),
    # `transform`
    "offset_passes_an_unfinished_record": Planted(
        STAGE, "state.position if next_offset is None", "state.position if True", 23
    ),
    "abort_counts_as_a_commit": Planted(STAGE, "if await self._settle():", "if await self._settle() or True:", 8),
    "commit_in_doubt_is_repeated": Planted(STAGE, "if await self._settle():", "if await self._settle() and False:", 23),
    "dead_letter_is_outside_the_transaction": Planted(
        "client/worker/assembly.py", "dead_letters.keep = keeper.keep_letter", "pass", 40
    ),
    "transform_also_commits_automatically": Planted(
        POSITIONS, "return self.is_transforming and (", "return False and (", 8
    ),
    "transaction_names_no_member": Planted(
        COMMITS,
        "GroupMetadata(self._settings.group_id, self._sender.committer)",
        "GroupMetadata(self._settings.group_id)",
        8,
    ),
    # `Batched`
    "batch_has_one_record_too_many": Planted(
        BATCHES, "len(jobs) < self._batch_size", "len(jobs) <= self._batch_size", 52
    ),
    "batch_is_in_the_order_of_its_lanes": Planted(BATCHES, "jobs.sort(key=_NUMBER)", "pass", 77),
    "two_batches_share_a_lane": Planted(
        SCHEDULE, "if previous is not None:", "if previous is not None and not previous.batch:", 94
    ),
    "second_half_overtakes_a_retry": Planted(BATCHES, "not job.is_blocked or job in followers", "True", 84),
    "outage_splits_a_batch": Planted(ATTEMPTS, "dead_letters.is_bad(failed, jobs):", "True:", 94),
    "bad_record_takes_its_neighbour_along": Planted(ATTEMPTS, "if len(jobs) == 1:", "if len(jobs) <= 2:", 77),
    "cancelled_batch_counts_as_finished": Planted(
        ATTEMPTS, "work.repeat_in([work.jobs])", "return self._schedule.end(work, is_finished=True)", 77
    ),
    "kept_record_loses_its_outputs": Planted(LEDGER, "job.outputs = earlier.outputs", "job.outputs = ()", 3),
    "unfinished_record_is_kept": Planted(
        LEDGER, "for job in window.jobs if job.is_finished}", "for job in window.jobs}", 17
    ),
    # `replay`
    "replay_waits_for_any_partition": Planted(REPLAY, "if all(stable_ends[", "if any(stable_ends[", 79),
    "replay_waits_for_the_stable_ends": Planted(
        REPLAY, " ends = await self._uncommitted_reader", " ends = await self._committed_reader", 16
    ),
    "replay_aborts_no_predecessor": Planted(REPLAY, "await options.producer.start()", "pass", 16),
    "aborted_receipt_counts": Planted(
        REPLAY,
        "_committed_reader = new_reader(IsolationLevel.READ_",
        "_committed_reader = new_reader(IsolationLevel.READ_UN",
        79,
    ),
    "open_transaction_hides_receipts": Planted(
        REPLAY, "IsolationLevel.READ_UNCOMMITTED", "IsolationLevel.READ_COMMITTED", 63
    ),
    "aborted_letter_is_replayed": Planted(
        REPLAY,
        "_letter_reader = new_reader(IsolationLevel.READ_",
        "_letter_reader = new_reader(IsolationLevel.READ_UN",
        25,
    ),
    "receipts_of_one_partition_are_read": Planted(
        REPLAY, "self._letters.read(partition, record)", "partition or self._letters.read(partition, record)", 25
    ),
    "offsets_of_two_partitions_are_compared": Planted(STATES, "if other.partition == self.partition:", "if True:", 49),
    "receipt_finishes_a_later_letter": Planted(STATES, "return other.offset < self.offset", "return True", 49),
    "receipt_finishes_no_late_copy": Planted(
        STATES, "return other.timestamp_ms <= self.timestamp_ms", "return False", 49
    ),
    "letter_needs_all_its_receipts": Planted(
        STATES, "if receipt.follows(copy):", "if all(one.follows(copy) for one in self.receipts):", 25
    ),
    "each_copy_is_replayed": Planted(
        STATES, "if letter.place is None and letter.is_due(copy):", "if letter.is_due(copy):", 25
    ),
    "unseen_letter_is_not_counted": Planted(STATES, "return any(map(self.is_due, self.copies))", "return False", 49),
    "batch_gets_one_receipt": Planted(
        REPLAY, "map(self._store_receipt, given)", "map(self._store_receipt, given[:1])", 49
    ),
    # A queue's `process`
    "stop_accepts_unfinished_jobs": Planted(
        LAST, "(AcknowledgeType.RELEASE, others)", "(AcknowledgeType.ACCEPT, others)", 60
    ),
    "stop_waits_for_no_job": Planted(QUEUE + "source.py", "worker.drain(windows)", "worker.drain(set())", 35),
    "worker_renews_no_lock": Planted(
        "client/share/locks.py",
        "for lock in self._held.values() if lock.block)",
        "for lock in self._held.values() if lock.block and not self.has_worker)",
        70,
    ),
    "failed_job_is_released": Planted(
        QUEUE + "source.py",
        "self._report_lost(self._lock_of.values())",
        "self._acknowledgements.send(AcknowledgeType.RELEASE, "
        "[lock for job, lock in self._lock_of.items() if job.outage and self._locks.is_held(lock)])",
        60,
    ),
    "second_delivery_runs_beside_the_first": Planted(
        QUEUE + "source.py", "if lock.record[:3] in self._windows:", "if False:", 60
    ),
    "finished_job_runs_in_its_second_delivery": Planted(
        QUEUE + "source.py", "self._unconfirmed.add(lock, endings[lock])", "pass", 60
    ),
    "job_that_has_not_run_is_accepted_in_its_second_delivery": Planted(
        QUEUE + "source.py", "if endings[lock] is not Ending.UNFINISHED:", "if True:", 60
    ),
    "job_starts_without_its_lock": Planted("client/worker/assembly.py", " and locks.may_start(record)", "", 35),
    "fetch_drops_its_acknowledgements": Planted(
        "client/share/session.py", "_fetch_topics(added, carried)", "_fetch_topics(added, carried[1:])", 45
    ),
    "queue_ends_with_one_partition": Planted(
        QUEUE + "end.py", "    while ends:", "    count = len(ends)\n    while ends and len(ends) == count:", 35
    ),
    "queue_ends_one_job_early": Planted(QUEUE + "end.py", "progress.lag == 0", "progress.lag in (0, 1)", 67),
    "queue_ends_at_a_slow_job": Planted(
        QUEUE + "end.py", "await _unfinished_at_leaders(cluster, member, ends)", "{}", 69
    ),
    "queue_ends_without_the_held_jobs": Planted(
        QUEUE + "end.py", "results.get(one) is not True", "results.get(one) is False", 56
    ),
    "queue_ends_without_the_jobs_of_others": Planted(
        QUEUE + "end.py", "results.get(one) is not True", "one not in results", 56
    ),
    "excerpt_lacks_its_last_job": Planted(
        "records/excerpts.py", "cursor.offset <= last_offset", "cursor.offset < last_offset", 67
    ),
    # Jobs that keep failing
    "failed_job_stays_alone": Planted(
        QUEUE + "source.py", "job.is_finished or job.outage is not None", "job.is_finished", 60
    ),
    "one_attempt_too_many": Planted(LETTERS, "for job in jobs) + 1", "for job in jobs)", 89),
    "failure_counts_twice": Planted(LETTERS, "job.counted_failures += 1", "job.counted_failures += 2", 89),
    "returned_retry_finishes_its_job": Planted("client/worker/retries.py", "raise RetryRequested(entry)", "pass", 89),
    "returned_retry_loses_its_delay": Planted(LETTERS, "return error.retry", "return retry", 89),
    "split_batch_does_not_wait": Planted(ATTEMPTS, "and work.rest is not None:", "and False:", 69),
    "blockage_is_silent": Planted("broker/share/share_partition.py", "self._blockage.begin(window)", "pass", 60),
    # Last deliveries
    "last_delivery_is_not_stored": Planted(LAST, "delivery_count < limit", "delivery_count <= limit", 60),
    "worker_assumes_the_default_limit": Planted(QUEUE + "delivery_limit.py", "return int(limit)", "return 5", 60),
    "provisional_letter_is_not_sent": Planted(
        LETTERS, "partition = await self._sender.send(record, headers)", "partition = 0", 60
    ),
    "job_starts_before_its_letter": Planted(LAST, "return self._holds.is_empty", "return True", 60),
    "retry_starts_before_a_letter": Planted(
        "client/worker/assembly.py", "return last_deliveries.may_start_jobs()", "return True", 67
    ),
    "job_without_its_lock_gets_a_receipt": Planted(ATTEMPTS, "job.is_left_out = True", "pass", 60),
    "bad_job_gets_a_receipt": Planted(ATTEMPTS, "work.jobs[0].is_skipped = True", "pass", 67),
    "stopped_job_gets_a_receipt": Planted(
        LAST, "self.end(lock, Ending.UNFINISHED, job)", "self.end(lock, Ending.SUCCEEDED, job)", 60
    ),
    "finished_job_gets_no_receipt": Planted(
        LETTERS, "await self._sender.send_receipt(letter.letter_id, letter.partition)", "pass", 67
    ),
    "stop_waits_for_no_letter": Planted(QUEUE + "source.py", "await self._last_deliveries.wait()", "pass", 60),
    "stop_stores_only_if_all_jobs_were_redelivered": Planted(
        LAST,
        "others = [lock for lock in jobs if lock not in self._deliveries]",
        "others = [] if all(lock in self._deliveries for lock in jobs) else list(jobs)",
        81,
    ),
    # Several brokers
    "seek_forgets_the_epochs": Planted(
        "client/consumer/subscription.py", "or not 0 <= offset <= self.fetch_offset:", "or True:", 18
    ),
    "plain_commit_has_no_epoch": Planted(POSITIONS, "len(info.replicas) < 2", "True", 41),
    # The producer and the share consumer
    "failed_job_is_accepted": Planted(
        "client/share/consumer.py", "outcome = AcknowledgeType.RELEASE", "outcome = AcknowledgeType.ACCEPT", 4
    ),
    "lock_is_not_renewed": Planted("client/share/locks.py", ">= lock.seconds / 3", ">= lock.seconds * 3", 95),
}
