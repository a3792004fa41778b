"""`LogInspector`: reads a log that this broker leads, to tell a search which of its offsets hold no record."""

from collections.abc import Callable

from ottla.errors import KafkaError, UnknownTopicOrPartition
from ottla.model import IsolationLevel
from ottla.server.broker.runtime.empty_offsets import EmptyOffsets, find_empty_offsets
from ottla.server.broker.runtime.peers import PartitionRef
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import when_available
from ottla.server.broker.share.log_reader import LogReader, ShareChunk
from ottla.server.broker.view import BrokerView


class LogInspector:
    def __init__(self, broker: BrokerView, is_closed: Callable[[], bool]) -> None:
        self._broker = broker
        self._is_closed = is_closed

    def read_empty_offsets(
        self, partition: PartitionRef, offsets: range, max_bytes: int
    ) -> Steps[EmptyOffsets | KafkaError]:
        """Serve `Peers.read_empty_offsets`: read about `max_bytes`, beginning at the start of `offsets`.

        The result says how far that read has got, and which of the offsets up to there hold no record.
        """

        def read(reader: LogReader) -> ShareChunk:
            # A read is repeated after a wait for the disk or the object store. Meanwhile the broker may have closed, or
            # the topic may have been deleted, and a new topic may have taken its name.
            if self._is_closed() or partition.topic_id not in self._broker.topics.by_id:
                raise UnknownTopicOrPartition
            return reader.read(offsets.start, offsets.stop, max_bytes, IsolationLevel.READ_COMMITTED)

        try:
            reader = LogReader(self._broker.partition(*partition.topic_partition), self._broker.offload)
            chunk = yield from when_available(lambda: read(reader))
        except KafkaError as error:
            return error.with_traceback(None)
        aborted_base_offsets = {batch_offsets.start for batch_offsets in chunk.aborted}
        return find_empty_offsets(offsets.start, chunk.batches, lambda batch: batch.base_offset in aborted_base_offsets)
