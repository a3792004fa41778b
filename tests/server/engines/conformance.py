"""The rules of the storage interface, tested through `RecordLog` alone. Each engine subclasses `EngineConformance`."""

from collections.abc import Callable
from typing import NamedTuple

import pytest

from ottla.common.records.reading import decode
from ottla.errors import KafkaError, OffsetOutOfRange, UnknownTopicOrPartition
from ottla.model import TopicPartition
from ottla.server.storage_interface import Pending, ReadLimit, ReadResult, RecordLog, Ticket
from tests.support.batches import writable_batch

TP, OTHER = TopicPartition("t", 0), TopicPartition("t", 1)
ENOUGH_BYTES = 1 << 20


class Engine(NamedTuple):
    """An engine with the partitions `TP` and `OTHER`, whose disk and loop do nothing until `run` is called."""

    log: RecordLog
    run: Callable[[], None]
    is_durable_at_once: bool

    def append(self, *values: bytes, partition: TopicPartition = TP) -> Ticket:
        return self.log.begin_append(partition, writable_batch(*values), leader_epoch=0)

    def delete_records(self, before_offset: int) -> int:
        try:
            return self.log.delete_records(TP, before_offset)
        except Pending:
            self.run()
            return self.log.delete_records(TP, before_offset)

    def read(self, offset: int, up_to_offset: int | None = None, *, max_bytes: int = ENOUGH_BYTES) -> list[bytes]:
        """Return the values from `offset` on, as a consumer of what is read up to there would see them."""
        result = self.read_batches(offset, up_to_offset, max_bytes=max_bytes)
        return [record.value or b"" for record in decode(bytes_of(result), offset, 1 << 40).records]

    def read_batches(self, offset: int, up_to_offset: int | None = None, *, max_bytes: int) -> ReadResult:
        end = self.log.offsets(TP).log_end_offset if up_to_offset is None else up_to_offset
        return self.log.read(TP, offset, ReadLimit(max_bytes, end, at_least_one_batch=False))


def bytes_of(result: ReadResult) -> bytes:
    """Return the bytes of a read and give its leases back."""
    parts = []
    for part in result.spans:
        if isinstance(part, (bytes, memoryview)):
            parts.append(bytes(part))
        else:
            parts.append(part.read())
            part.release()
    return b"".join(parts)


class EngineConformance:
    """Needs the fixture `engine`."""

    def test_offsets_rise_in_the_order_of_the_calls(self, engine: Engine) -> None:
        tickets = [engine.append(b"0", b"1"), engine.append(b"2"), engine.append(b"3", b"4", b"5")]
        alone = engine.append(b"0", partition=OTHER)

        assert [(ticket.base_offset, ticket.last_offset) for ticket in tickets] == [(0, 1), (2, 2), (3, 5)]
        assert (alone.base_offset, alone.last_offset) == (0, 0)
        assert engine.log.offsets(TP).log_end_offset == 6

    def test_the_buffer_can_be_reused_after_begin_append(self, engine: Engine) -> None:
        """Receive buffers are reused as soon as `begin_append` has returned."""
        buffer = writable_batch(b"one", b"two")
        engine.log.begin_append(TP, memoryview(buffer), leader_epoch=0)
        buffer[:] = bytes(len(buffer))
        engine.run()

        assert engine.read(0) == [b"one", b"two"]

    def test_a_ticket_is_settled_once_and_never_within_an_append(self, engine: Engine) -> None:
        told: list[str] = []
        first = engine.append(b"0")
        first.on_done(lambda: told.append("first"))
        engine.append(b"1").on_done(lambda: told.append("second"))
        assert told == []
        assert first.is_durable is engine.is_durable_at_once

        engine.run()
        assert first.is_durable and first.error is None
        first.on_done(lambda: told.append("late"))
        assert told == ["first", "second"]

        engine.append(b"2")
        engine.run()
        assert told == ["first", "second", "late"]

    def test_the_high_watermark_advances_before_tickets_complete(self, engine: Engine) -> None:
        seen: list[int] = []
        for number in range(4):
            ticket = engine.append(b"%d" % number)
            ticket.on_done(lambda: seen.append(engine.log.offsets(TP).high_watermark))
            assert (engine.log.offsets(TP).high_watermark > ticket.last_offset) is ticket.is_durable
        engine.run()

        assert seen == [4, 4, 4, 4]
        assert engine.log.offsets(TP).high_watermark == engine.log.offsets(TP).log_end_offset == 4

    def test_listeners_are_notified_of_partitions_that_advance(self, engine: Engine) -> None:
        told: list[TopicPartition] = []
        engine.log.on_advance(told.append)
        engine.append(b"0")
        engine.append(b"0", partition=OTHER)
        engine.run()

        assert set(told) == {TP, OTHER}

    def test_a_read_begins_with_the_batch_that_has_the_offset_and_ends_below_its_limit(self, engine: Engine) -> None:
        values = [b"0", b"1", b"2", b"3", b"4"]
        for pair in ((b"0", b"1"), (b"2", b"3"), (b"4",)):
            engine.append(*pair)
        engine.run()

        for offset in range(5):
            assert engine.read(offset) == values[offset:]
        assert engine.read(0, 4) == values[:4]
        assert engine.read(4, 4) == engine.read(5, 5) == []

    def test_a_read_outside_the_log_is_refused(self, engine: Engine) -> None:
        engine.append(b"0", b"1", b"2")
        engine.run()
        assert engine.delete_records(2) == engine.log.offsets(TP).log_start_offset == 2

        assert engine.read(2) == [b"2"]
        for offset in (-1, 1, 4):
            with pytest.raises(OffsetOutOfRange):
                engine.read(offset)
        with pytest.raises(UnknownTopicOrPartition):
            engine.log.offsets(TopicPartition("t", 2))

    def test_a_first_batch_that_does_not_fit_comes_whole_or_not_at_all(self, engine: Engine) -> None:
        engine.append(b"a" * 5_000)
        engine.run()

        assert bytes_of(engine.read_batches(0, max_bytes=100)) == b""
        whole = engine.log.read(TP, 0, ReadLimit(100, 1, at_least_one_batch=True))
        assert [record.value for record in decode(bytes_of(whole), 0, 1).records] == [b"a" * 5_000]

    def test_a_read_result_stays_valid_after_its_log_is_deleted(self, engine: Engine) -> None:
        engine.append(b"one", b"two")
        engine.run()
        result = engine.read_batches(0, max_bytes=ENOUGH_BYTES)
        engine.log.delete(TP)
        engine.run()

        assert [record.value for record in decode(bytes_of(result), 0, 2).records] == [b"one", b"two"]
        assert not engine.log.contains(TP)
        with pytest.raises(KafkaError):
            engine.append(b"three")

    def test_deleting_a_log_settles_its_pending_tickets(self, engine: Engine) -> None:
        ticket = engine.append(b"0")
        told: list[KafkaError | None] = []
        ticket.on_done(lambda: told.append(ticket.error))
        engine.log.delete(TP)
        engine.run()

        assert len(told) == 1
        assert (told[0] is None) is ticket.is_durable is engine.is_durable_at_once

    def test_deletion_is_reported(self, engine: Engine) -> None:
        for value in (b"0", b"1", b"2"):
            engine.append(value)
        engine.run()
        changed: list[object] = []
        engine.log.on_advance(changed.append)
        engine.delete_records(1)
        engine.run()
        assert changed == [TP]
