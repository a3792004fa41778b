"""Keeps the state up to date with the topic, and changes it by compare-and-set."""

import asyncio
import logging
import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final

from ottla.common.records.reading import decode
from ottla.errors import (
    DuplicateSequenceNumber,
    MessageTooLarge,
    OutOfOrderSequenceNumber,
    RecordListTooLarge,
    TopicAlreadyExists,
)
from ottla.model import IsolationLevel
from ottla.server.registry.errors import ApiError, Code, UnsuitableTopic
from ottla.server.registry.storage.records import Change, retire_id
from ottla.server.registry.storage.state import State
from ottla.server.registry.storage.topic import ATTEMPT_HEADER, TOPIC, Attempt, SchemasTopic, TopicChunk

POLL_SECONDS: Final = 0.01
"""How often to look for a record that is acknowledged but not readable yet."""
RETIRED_IDS_PER_BATCH: Final = 1000

type Decision[T] = tuple[T, Sequence[Change]]
"""A request's result, and the records that make it true."""

_log = logging.getLogger("ottla.server.registry")


class RegistryStore:
    """Its coroutines raise `KafkaError` and `ApiError`. Callers limit their duration.

    Attributes:
        state: What has been read so far. Another object replaces it when the topic is read again from its start.
    """

    def __init__(self, topic: SchemasTopic) -> None:
        self.state = State()
        self._topic = topic
        self._reading = asyncio.Lock()
        self._writing = asyncio.Lock()
        self._reads: set[asyncio.Task[None]] = set()
        self._next_read: asyncio.Task[None] | None = None
        self._checked_epoch: int | None = None
        """The leader epoch in which the topic was last seen not to be restored. With None, the next read checks."""
        self._token = b""
        self._token_offset: int | None = None

    async def aclose(self) -> None:
        for read in self._reads:
            read.cancel()
        await asyncio.gather(*self._reads, return_exceptions=True)

    # -- reading --

    async def catch_up(self) -> State:
        """Return a state with every change that was acknowledged before this call. Concurrent calls share a read."""
        if self._next_read is None:
            self._next_read = asyncio.create_task(self._read())
            self._reads.add(self._next_read)
            self._next_read.add_done_callback(self._on_read)
        await asyncio.shield(self._next_read)  # a long load continues after a request has timed out
        return self.state

    def _on_read(self, read: asyncio.Task[None]) -> None:
        self._reads.discard(read)
        if not read.cancelled():
            read.exception()  # its callers may be gone

    async def _read(self) -> None:
        async with self._reading:
            self._next_read = None  # later callers need a later read
            if self.state.topic_id is None or not await self._read_to_end(self.state, is_loading=False):
                state = State()
                if not await self._read_to_end(state, is_loading=True):
                    raise ApiError(Code.STORE_FAILED, f"{TOPIC} was deleted or truncated while it was being read")
                if self.state.topic_id is not None and state.position < self.state.position:
                    _log.warning("%s was deleted or lost records; their schemas are gone", TOPIC)
                self.state = state

    async def _read_to_end(self, state: State, *, is_loading: bool) -> bool:
        """Replay records. Returns False if the log does not continue `state`, which must then be discarded."""
        while (chunk := await self._topic.read(state.position)) is not None:
            if state.topic_id is None:
                await self.check_topic()
                state.topic_id = chunk.topic_id
                state.restored_ms = await self._topic.restore_time()
            if chunk.topic_id != state.topic_id or await self._was_restored(state, chunk):
                return False
            before = state.position
            if chunk.data is None:
                if not is_loading or before >= chunk.start_offset:
                    return False
                state.position = chunk.start_offset
            elif not self._replay(state, chunk.data, chunk, allows_gaps=is_loading):
                return False
            if state.position >= chunk.end_offset and chunk.data is not None:
                return True
            if state.position == before:
                raise ApiError(
                    Code.STORE_FAILED, f"Cannot read {TOPIC} at offset {before}; is a transaction open on it?"
                )
        return state.topic_id is None

    async def _was_restored(self, state: State, chunk: TopicChunk) -> bool:
        """A restored log may have grown to its former length, so its offsets cannot tell."""
        if chunk.leader_epoch != self._checked_epoch:
            if await self._topic.restore_time() != state.restored_ms:
                return True
            self._checked_epoch = chunk.leader_epoch
        return False

    def _replay(self, state: State, data: bytes, chunk: TopicChunk, *, allows_gaps: bool) -> bool:
        decoded = decode(
            data,
            state.position,
            chunk.end_offset,
            isolation_level=IsolationLevel.READ_COMMITTED,
            aborted_transactions=chunk.aborted,
        )
        if decoded.problem is not None:  # skipping a batch could give its ids out again
            raise decoded.problem.error
        if not allows_gaps and decoded.next_fetch_offset - state.position != len(decoded.records):
            return False  # compaction may have removed a tombstone that was never read
        for record in decoded.records:
            if (ATTEMPT_HEADER, self._token) in record.headers:
                self._token_offset = record.offset
            try:
                state.apply(record.key or b"", record.value)
            except ValueError as error:
                _log.warning("skipping the record at offset %d of %s: %s", record.offset, TOPIC, error)
        state.position = decoded.next_fetch_offset
        return True

    async def check_topic(self) -> None:
        """Raise `UnsuitableTopic` if the topic, which must exist, could lose schemas."""
        partitions, policy = await self._topic.describe()
        if partitions != 1:
            raise UnsuitableTopic(
                f"The topic {TOPIC} has {partitions} partitions; the registry needs exactly one. "
                "Save the records of partition 0, create the topic again, and produce them to it"
            )
        if "delete" in policy:
            raise UnsuitableTopic(
                f"The topic {TOPIC} has cleanup.policy={policy}, which deletes schemas; "
                f"run `ottla topics alter {TOPIC} --config cleanup.policy=compact`"
            )

    # -- writing --

    async def commit[T](self, decide: Callable[[State], Decision[T]]) -> T:
        """Store a decision, which is made again whenever another registry writes first."""
        async with self._writing:
            while True:
                state = await self.catch_up()
                result, changes = decide(state)
                if not changes:
                    return result
                if state.topic_id is None:
                    await self._create_topic()
                elif await self._append(state, Attempt(state.topic_id, state.position, os.urandom(16), changes)):
                    return result

    async def record_retired_ids(self) -> None:
        """Protect the ids that another registry's tombstones freed, before compaction erases all trace of them."""

        def decide(state: State) -> Decision[None]:
            some = islice(state.unrecorded_ids, RETIRED_IDS_PER_BATCH)
            return None, [retire_id(*retired, state.retired_ids[retired]) for retired in some]

        while self.state.unrecorded_ids:
            await self.commit(decide)

    async def _create_topic(self) -> None:
        with suppress(TopicAlreadyExists):
            await self._topic.create()
        while (await self.catch_up()).topic_id is None:
            await asyncio.sleep(POLL_SECONDS)

    async def _append(self, state: State, attempt: Attempt) -> bool:
        """Return whether the attempt was stored. A rival's duplicate is acknowledged too, so only the log can tell."""
        await self.check_topic()
        if await self._topic.restore_time() != state.restored_ms:  # a promotion does not change the leader epoch
            self._checked_epoch = None
            return False
        self._token, self._token_offset = attempt.token, None
        try:
            with suppress(OutOfOrderSequenceNumber, DuplicateSequenceNumber):  # a rival's batch has another length
                await self._topic.append(attempt)
        except MessageTooLarge, RecordListTooLarge:
            raise ApiError(Code.SCHEMA_TOO_LARGE, f"The change exceeds max.message.bytes of {TOPIC}") from None
        while await self.catch_up() is state and state.position <= attempt.offset:
            await asyncio.sleep(POLL_SECONDS)
        return self._was_stored_at(attempt.offset)

    def _was_stored_at(self, offset: int) -> bool:
        if self._token_offset not in (None, offset):
            raise ApiError(Code.STORE_FAILED, f"Another kind of registry writes to {TOPIC}, so ids may clash; stop it")
        return self._token_offset == offset
