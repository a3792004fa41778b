"""`Auditor`: the checks that run when the faults have stopped."""

import asyncio
import re
from collections import Counter
from functools import partial

from ottla.errors import OffsetOutOfRange, ProducerFenced
from ottla.server.broker.metadata.lost_ids import PRODUCER_ID_MARGIN
from tests.simulation.clients.admin import Admin
from tests.simulation.clients.client import GROUP, TopicDeleted
from tests.simulation.clients.producers import TransactionalProducer
from tests.simulation.loop import DAY, HOUR
from tests.simulation.model import require
from tests.simulation.network import check

EARLIEST, LATEST = -2, -1
OUTAGE_SECONDS = 45
"""Longer than the slowest disk operation."""
OPEN_STATES = ["Ongoing", "PrepareCommit", "PrepareAbort"]
OBSOLETE_FILE = re.compile(r"-(delete|future)/|\.(deleted|cleaned|swap)$")


class Auditor(Admin):
    async def check_writes(self, partitions):
        for partition in partitions:
            await self.must(self.append, partition)

    async def check_failures_are_reported(self):
        """Whatever keeps failing for clients shows in readiness and metrics."""
        partitions = self.model.partitions()
        producer = TransactionalProducer(self.world, f"probe{self.random.randrange(4)}")
        appends = {partial(self.append, one): one.topic for one in partitions}
        probes = [*appends, partial(self._commit, producer.name, partitions[0]), producer.initialize]
        for probe in self.random.sample(probes, 3):
            # Deleting the topic, even after the probe's last attempt, ends its problem.
            if await self._keeps_failing(probe) and not (probe in appends and appends[probe].is_deleted):
                failure = (probe, "fails with", repr(self.last_error))
                require(self.world.machine.readiness_problems(), "false readiness", *failure)
                if self.world.has_metrics:
                    metrics = await self.world.machine.metrics()
                    require(not metrics["ottla_ready"], "false metric", "ottla_ready, but", *failure)
                    require(metrics["ottla_offline_partitions"], "false metric", "nothing is offline, but", *failure)
        producer.kill()

    async def _commit(self, group_id, partition):
        await self.find_coordinator(GROUP, group_id)
        await self.commit_offset(group_id, partition)

    async def _keeps_failing(self, probe):
        try:
            async with asyncio.timeout(OUTAGE_SECONDS):
                await self.retry(probe)
        except TimeoutError:
            self.connection.close()
            return True
        except TopicDeleted:
            pass
        return False

    def check_journals_applied(self):
        """No fault may make the broker set a journal aside, or report lost data."""
        kept = [path for path in self.world.machine.disk.contents() if path.endswith(".unapplied")]
        problems = self.world.machine.process.server.broker.health.problems()
        require(not kept and all(one.kind != "data-loss" for one in problems), "false alarm", kept, problems)

    async def check_ready(self):
        problems = self.world.machine.readiness_problems()
        require(not problems, "false alarm", problems)

    async def check_health(self):
        """A broker that serves all its clients says so."""
        await self.check_ready()
        if self.world.has_metrics:
            expected = {"ottla_ready": 1, "ottla_offline_partitions": 0, "ottla_open_transactions": 0}
            for one in self.model.partitions():
                if one.writes:
                    labels = f'partition="{one.index}",topic="{one.topic.name}"'
                    expected[f"kafka_topic_partition_current_offset{{{labels}}}"] = one.end_offset
            metrics = await self.world.machine.metrics()
            for series, value in expected.items():
                require(metrics.get(series) == value, "false metric", series, metrics.get(series), "expected", value)

    async def _list_transactions(self, states):
        response = await self.call("LIST_TRANSACTIONS", state_filters=states)
        check(response.error_code)
        return response.transaction_states

    async def check_past_is_shut_out(self):
        """After a restore and before any client returns, no group has members and no producer can use its id."""
        groups = await self.call("LIST_GROUPS")
        check(groups.error_code)
        require(all(one.group_state == "Empty" for one in groups.groups), "restored member", groups.groups)
        await asyncio.sleep(1)
        await self.check_transactions_ended()
        for one in await self.must(self._list_transactions, []):
            if one.producer_id < PRODUCER_ID_MARGIN:  # an abort at the last epoch replaces the id
                fields = {"transactional_id": one.transactional_id, "producer_id": one.producer_id}
                (state,) = (
                    await self.call("DESCRIBE_TRANSACTIONS", transactional_ids=[one.transactional_id])
                ).transaction_states
                added = await self.call(
                    "ADD_OFFSETS_TO_TXN", **fields, producer_epoch=state.producer_epoch, group_id="g"
                )
                require(added.error_code == ProducerFenced.code, "restored producer", one)

    async def check_transactions_ended(self):
        remaining = await self.must(self._list_transactions, OPEN_STATES)
        require(not remaining, "endless transaction", remaining)

    async def observe_fetch(self, partition, offset, result, known_end_offset):
        fetched = await super().observe_fetch(partition, offset, result, known_end_offset)
        self._was_overtaken = result.error_code == OffsetOutOfRange.code
        return fetched

    async def read_all(self, partition):
        end_offset = await self.list_offset(partition, LATEST)
        offset, records = await self.fetch(partition, await self.list_offset(partition, EARLIEST))
        overtaken_count = 0
        while offset < end_offset:
            previous = offset
            offset, more = await self.fetch(partition, offset)
            require(offset > previous, "hanging transaction", partition, "is stable up to", offset, "of", end_offset)
            records += more
            if self._was_overtaken:  # retention may have deleted later values of the keys read so far
                overtaken_count = len(records)
        partition.observe_bounds(0, end_offset, partition.end_offset)
        partition.check_order()
        partition.check_deletions(records[overtaken_count:])
        return records

    async def check_records(self):
        for partition in self.model.partitions():
            if partition.writes:
                await self.must(self.read_all, partition)

    async def check_offsets(self):
        for topic in self.model.topics.values():
            for group_id in self.model.committers.get(topic.name, ()):
                await self.must(self.check_committed_offsets, group_id, topic)

    async def check_background_jobs(self):
        """After months without clients, everything that can expire has been deleted."""
        await self.world.loop.leap(HOUR, steps=3)  # sessions end
        await self.world.loop.leap(100 * DAY)
        await self.world.loop.leap(20 * DAY, steps=5)
        for partition in self.model.partitions():
            if partition.topic.retention("ms") is not None:
                require(not await self.must(self.read_all, partition), "retention stopped", partition)
            elif partition.topic.is_compacted:
                await self._check_compaction(partition)
        ids = await self.must(self._list_transactions, [])
        require(not ids, "transactional ids do not expire", ids)
        for group in (await self.must(self.call, "LIST_GROUPS")).groups:
            require((group.group_type, group.group_state) == ("share", "Empty"), "groups do not expire", group)
        await self.world.eventually(self._check_files)
        await self.world.machine.look_at_free_space()
        if self.world.has_metrics:
            problems = [one for one in await self.world.machine.metrics() if one.startswith("ottla_problems")]
            require(all("stray-log" in one or "truncation" in one for one in problems), "false alarm", problems)

    async def _check_compaction(self, partition):
        if "min.cleanable.dirty.ratio" in partition.topic.settings:
            await self.must(self.append, partition)  # rolls the segment
            await self.world.loop.leap(HOUR, steps=3)
            await self.world.eventually(self._check_unique_keys, partition)  # the cleaner may be busy with another log

    async def _check_unique_keys(self, partition):
        keys = Counter(record.key for record in (await self.must(self.read_all, partition))[:-1])
        require(max(keys.values(), default=0) <= 1, "compaction stopped", partition, keys)

    async def _check_files(self):
        disk = self.world.machine.disk
        paths = list(disk.contents())
        problems = self.world.machine.process.server.broker.health.problems()
        kept = ["-stray/", *(f"/{problem.subject}/" for problem in problems if problem.kind == "stray-log")]
        obsolete = [path for path in paths if OBSOLETE_FILE.search(path) and not any(one in path for one in kept)]
        require(not obsolete, "obsolete files", obsolete)
        directories = {path.split("/")[2] for path in paths if path.endswith((".log", ".jafka"))}
        orphans = {name for name in directories if name[0] != "_"} - set(map(str, self.model.partitions()))
        if orphans and self.world.machine.starts > 1:  # a log that startup finds without a topic is reported and kept
            reported = {problem.subject for problem in problems}
            orphans = {name for name in orphans - reported if not name.endswith("-stray")}
        require(not orphans, "logs of deleted topics", orphans)
        require(not disk.leaked_files(), "leaked descriptors", disk.leaked_files())
        snapshots = [path for path in paths if re.search(r"[1-9]\d*-\d+\.checkpoint$", path)]
        require(snapshots, "metadata snapshots stopped")
