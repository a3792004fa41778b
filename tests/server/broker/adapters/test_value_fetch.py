"""Fetches of values: all that is there in whatever files, others in between, and nothing looked at in vain."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path

import pytest

from ottla.errors import CorruptMessage, KafkaError, UnknownTopicOrPartition
from ottla.model import TopicPartition
from ottla.server.broker.adapters.value_fetch import ValueFetch
from ottla.server.broker.adapters.value_reader import CHUNK_BYTES
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.broker.metadata.delete_topics import TopicReference
from ottla.server.storage_interface import Pending
from ottla.testing.clock import START_WALL_MS, ManualClock
from ottla.testing.cluster import RunningBroker, running_broker
from tests.support.batches import append_values

TP = TopicPartition("t", 0)
MIB = 1 << 20
ALL = 1 << 40


class PendingFetch:
    """A fetch, its responses, and the number of values that each of its reads decoded."""

    def __init__(
        self,
        running: RunningBroker,
        start_offset: int = 0,
        *,
        max_bytes: int = ALL,
        min_count: int = 0,
        max_wait_ms: int = 0,
    ) -> None:
        self.responses: list[tuple[int, bytes | KafkaError]] = []
        self.opened: list[int] = []
        self.fetch = ValueFetch(
            running.broker,
            TP,
            start_offset,
            max_bytes=max_bytes,
            min_count=min_count,
            max_wait_ms=max_wait_ms,
            encode=self._encode,
            on_done=lambda count, found: self.responses.append((count, found)),
        )

    def _encode(self, values: Sequence[bytes]) -> bytes:
        self.opened.append(len(values))
        return b"".join(values)


@pytest.fixture
def run(tmp_path: Path) -> Callable[[Callable[[RunningBroker], Awaitable[None]]], None]:
    """Run a test with a broker that has a topic of small files, and whose time stands still."""

    def runner(test: Callable[[RunningBroker], Awaitable[None]]) -> None:
        async def main() -> None:
            async with running_broker({"log.dirs": str(tmp_path)}, clock=ManualClock(START_WALL_MS)) as running:
                running.broker.metadata.create_topics([TopicSpec("t", 1, configs=[("segment.bytes", str(MIB))])])
                await test(running)

        asyncio.run(main())

    return runner


def append(running: RunningBroker, *values: bytes) -> None:
    append_values(running.broker, "t", *values)


def take_turns(running: RunningBroker, pending: PendingFetch) -> int:
    """Run timers until the fetch has a response, and return the number of rounds."""
    turns = 0
    while not pending.responses:
        running.advance(0)
        turns += 1
        assert turns < 100
    return turns


def test_a_large_fetch_reads_across_segments_one_chunk_per_time_slice(run: Callable[..., None]) -> None:
    async def test(running: RunningBroker) -> None:
        for number in range(300):
            append(running, *[b"%010d" % number * 100] * 10)
        pending = PendingFetch(running, 10)
        assert take_turns(running, pending) >= 3 * MIB // CHUNK_BYTES - 1
        assert pending.responses == [(2990, b"".join(b"%010d" % number * 1000 for number in range(1, 300)))]
        assert max(pending.opened) <= CHUNK_BYTES / 1000

    run(test)


def test_a_response_respects_max_bytes_but_has_at_least_one_value(run: Callable[..., None]) -> None:
    async def test(running: RunningBroker) -> None:
        append(running, b"one", b"two")
        append(running, b"three")
        wanted = {0: (1, b"one"), 13: (1, b"one"), 14: (2, b"onetwo"), 22: (2, b"onetwo"), 23: (3, b"onetwothree")}
        for max_bytes, response in wanted.items():
            assert PendingFetch(running, max_bytes=max_bytes).responses == [response], max_bytes
        assert PendingFetch(running, min_count=9, max_wait_ms=1000, max_bytes=14).responses == [(2, b"onetwo")]

    run(test)


def test_a_waiting_fetch_decodes_each_value_at_most_twice(run: Callable[..., None]) -> None:
    async def test(running: RunningBroker) -> None:
        append(running, b"a", b"b")
        pending = PendingFetch(running, 1, min_count=4, max_wait_ms=1000)
        for value in (b"c", b"d"):
            append(running, value)
            running.advance(0)
        assert (pending.responses, pending.opened) == ([], [1, 1, 1])
        append(running, b"e", b"f")
        running.advance(0)
        assert pending.responses == [(5, b"bcdef")]
        assert pending.opened == [1, 1, 1, 2, 5]

    run(test)


def test_a_fetch_that_times_out_returns_the_values_so_far(run: Callable[..., None]) -> None:
    async def test(running: RunningBroker) -> None:
        append(running, b"a")
        pending = PendingFetch(running, min_count=4, max_wait_ms=1000)
        append(running, b"b")
        running.advance(0.9)
        assert not pending.responses
        running.advance(0.2)
        assert pending.responses == [(2, b"ab")]

    run(test)


def test_an_offset_past_the_end_returns_at_once_and_one_below_the_start_returns_the_first_value(
    run: Callable[..., None],
) -> None:
    async def test(running: RunningBroker) -> None:
        append(running, b"a", b"b")
        assert PendingFetch(running, 3, min_count=1, max_wait_ms=1000).responses == [(0, b"")]
        assert PendingFetch(running, (1 << 64) - 1, min_count=1, max_wait_ms=1000).responses == [(0, b"")]
        with suppress(Pending):
            running.broker.delete_records("t", 0, 1)
        assert PendingFetch(running).responses == [(1, b"b")]

    run(test)


def test_finish_now_responds_and_cancel_does_not(run: Callable[..., None]) -> None:
    async def test(running: RunningBroker) -> None:
        append(running, b"a")
        hurried, gone = (PendingFetch(running, min_count=2, max_wait_ms=1000) for _ in range(2))
        hurried.fetch.finish_now()
        gone.fetch.cancel()
        running.advance(2)
        assert (hurried.responses, gone.responses) == ([(1, b"a")], [])
        for _ in range(1000):
            append(running, bytes(1000))
        leaving = PendingFetch(running)
        leaving.fetch.cancel()
        running.advance(0)
        assert (leaving.responses, len(leaving.opened)) == ([], 1)

    run(test)


def test_a_missing_or_deleted_topic_gives_unknown_topic_or_partition(run: Callable[..., None]) -> None:
    async def test(running: RunningBroker) -> None:
        pending = PendingFetch(running, min_count=1, max_wait_ms=1000)
        running.broker.metadata.delete_topics([TopicReference(name="t")])
        running.advance(2)
        for failed in (pending, PendingFetch(running)):
            ((count, error),) = failed.responses
            assert count == 0 and isinstance(error, UnknownTopicOrPartition)

    run(test)


def test_a_corrupt_batch_fails_only_the_fetch_that_starts_at_it(run: Callable[..., None], tmp_path: Path) -> None:
    async def test(running: RunningBroker) -> None:
        append(running, b"a")
        size = (tmp_path / "t-0" / f"{0:020d}.log").stat().st_size
        append(running, b"b")
        with (tmp_path / "t-0" / f"{0:020d}.log").open("r+b") as file:
            file.seek(size + 30)
            file.write(b"\xff")
        assert PendingFetch(running, min_count=2, max_wait_ms=1000).responses == [(1, b"a")]
        ((_, error),) = PendingFetch(running, 1).responses
        assert isinstance(error, CorruptMessage)

    run(test)
