"""Dead letter topics (KIP-1191): one record for each that was rejected or reached its delivery limit.

The `ARCHIVING` state is stored first, then the dead letter, then `ARCHIVED`. A crash can so repeat a dead letter, but
not lose it. If a letter cannot be written, as when its topic is misconfigured, the record stays `ARCHIVING`, and the
write is repeated. Only a group that has given up its dead letter topic archives such records without a letter.
"""

import logging
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final

from ottla.common.config.group_settings import DEAD_LETTER_TOPIC
from ottla.common.health.health import Problem, ProblemKind
from ottla.common.records.builder import BatchBuilder
from ottla.common.records.reading import PIECE_BYTES, RecordReader
from ottla.common.records.record import Headers, Record
from ottla.errors import CorruptMessage, InvalidConfig, KafkaError, NotLeaderOrFollower, OffsetOutOfRange
from ottla.model import IsolationLevel
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.broker.partition import Partition
from ottla.server.broker.runtime.peer_calls import PeerCalls
from ottla.server.broker.runtime.share_state import ARCHIVING
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import durably, wait_for, when_available
from ottla.server.broker.share.given_up import GivenUp
from ottla.server.broker.share.log_reader import MAX_CHUNK_BYTES, LogReader
from ottla.server.broker.share.settings import Rules
from ottla.server.broker.share.state_writer import Outcome
from ottla.server.broker.share.window import Window
from ottla.server.broker.view import BrokerView

_log = logging.getLogger(__name__)

MAX_LETTERS: Final = 500
RETRY_MS: Final = 1_000
TOPIC_SETTING: Final = "errors.deadletterqueue.group.enable"
REJECTED: Final = "Offset rejected by client."
EXHAUSTED: Final = "Offset delivery count exceeded the threshold."

type Letter = tuple[int, int]
"""An offset and its delivery count."""


class DeadLetters:
    def __init__(
        self, broker: BrokerView, group_id: str, source: Partition, calls: PeerCalls, given_up: GivenUp
    ) -> None:
        self._broker = broker
        self._group_id = group_id
        self._source = source
        self._calls = calls
        self._given_up = given_up
        self._subject = f"group {group_id!r} in {source.topic_partition}"

    def resolve_problem(self) -> None:
        """Stop reporting a failed write."""
        self._broker.health.resolve(ProblemKind.DEAD_LETTERS, self._subject)

    def archive(self, window: Window, stored: Outcome, rules: Rules) -> Steps[None]:
        """Write one batch of the window's dead letters once `stored` confirms their state, and archive them."""
        spans = window.in_state(ARCHIVING)
        pending = ((offset, span.delivery_count) for span in spans for offset in range(span.start, span.stop))
        letters = list(islice(pending, MAX_LETTERS))
        window.has_dead_letters = bool(letters)
        if not letters or (yield from stored.wait()) is not None:
            return
        topic = self._source.topic_partition.topic
        try:
            if rules.dead_letter_topic:
                written_count = yield from self._write(letters, rules)
                letters = letters[:written_count]  # the others did not fit, and must stay ARCHIVING for the next batch
            else:
                self._given_up.note_without_letters(self._group_id, topic, len(letters))
        except KafkaError as error:
            if self._calls.is_wanted():
                message = (
                    f"cannot write the dead letters of {self._subject}, so their records stay unfinished: {error}; "
                    f"correct that, or unset the group's {DEAD_LETTER_TOPIC} to discard them"
                )
                problem = Problem(ProblemKind.DEAD_LETTERS, self._subject, message, topic=topic, group=self._group_id)
                self._broker.health.report(problem, _log)
                yield from self._calls.sleep(RETRY_MS)
            return
        self.resolve_problem()
        for offset, _ in letters:
            window.archive(offset, offset + 1, ARCHIVING)

    def _write(self, letters: Sequence[Letter], rules: Rules) -> Steps[int]:
        """Write as many as fit in a batch, and return how many."""
        target = yield from self._find_target(rules.dead_letter_topic)
        originals: dict[int, Record] = {}
        if rules.copies_dead_letters:
            originals, stop = yield from self._read(letters)
            letters = [letter for letter in letters if letter[0] < stop]
        builder, now_ms = BatchBuilder(), self._broker.clock.wall_ms()
        for offset, delivery_count in letters:
            headers, original = self._headers(offset, delivery_count, rules), originals.get(offset)
            key, value = (None, None) if original is None else (original.key, original.value)
            if builder.size_with(now_ms, key, value, headers) > target.config.max_message_bytes:
                if builder.count:
                    break
                key = value = None  # the headers still identify the record
            builder.append(now_ms, key, value, headers)
        yield from self._produce(target, builder.build())
        return builder.count

    def _produce(self, target: Partition, batch: bytes) -> Steps[None]:
        if not self._calls.is_wanted():  # nobody would archive the records, so their letters would be written again
            raise NotLeaderOrFollower
        if target.lease is None:  # a single broker loses no reply, so a timeout would only repeat a slow append
            current = self._broker.partition(*target.topic_partition)  # the topic may have been deleted meanwhile
            ticket = yield from self._broker.append_in_steps(current, memoryview(bytearray(batch)))
            yield from wait_for(ticket)
            return
        (result,) = yield from self._calls.produce(target.topic_partition, batch)
        if isinstance(result, KafkaError):
            raise result

    def _find_target(self, name: str) -> Steps[Partition]:
        broker = self._broker
        prefix = broker.config.text("errors.deadletterqueue.topic.name.prefix") or ""
        if not name.startswith(prefix):
            raise InvalidConfig(f"the name of dead letter topic {name!r} must start with {prefix!r}")
        if broker.image.topic(name) is None and broker.config.get("errors.deadletterqueue.auto.create.topics.enable"):
            topic = TopicSpec(name, configs=[(TOPIC_SETTING, "true"), ("message.timestamp.type", "CreateTime")])
            yield from durably(broker.metadata.create_topics_in_steps([topic]))
        partitions = broker.partitions_of(name)
        if not partitions or not partitions[0].config.errors_deadletterqueue_group_enable:
            raise InvalidConfig(f"dead letter topic {name!r} must exist and have {TOPIC_SETTING}=true")
        return partitions[self._source.topic_partition.partition % len(partitions)]

    def _read(self, letters: Sequence[Letter]) -> Steps[tuple[dict[int, Record], int]]:
        """Return the original records of the first letters, unless they are gone, and the offset read up to."""
        start, stop = letters[0][0], letters[-1][0] + 1
        originals: dict[int, Record] = {}
        read = LogReader(self._source, self._broker.offload).read
        with suppress(OffsetOutOfRange, CorruptMessage):
            chunk = yield from when_available(
                partial(read, start, stop, MAX_CHUNK_BYTES, IsolationLevel.READ_UNCOMMITTED)
            )
            reader, wanted = RecordReader(chunk.batches, start, piece_bytes=PIECE_BYTES), dict(letters)
            while reader.decoded_bytes < MAX_CHUNK_BYTES and (records := reader.next_records()):
                originals |= {record.offset: record for record in records if record.offset in wanted}
                yield
            return originals, max(start + 1, reader.next_fetch_offset)
        return originals, start + 1

    def _headers(self, offset: int, delivery_count: int, rules: Rules) -> Headers:
        topic, partition = self._source.topic_partition
        values = {
            "topic": topic,
            "partition": partition,
            "offset": offset,
            "group": self._group_id,
            "delivery.count": delivery_count,
            "message": EXHAUSTED if delivery_count >= rules.delivery_limit else REJECTED,
        }
        return tuple((f"__dlq.errors.{name}", str(value).encode()) for name, value in values.items())
