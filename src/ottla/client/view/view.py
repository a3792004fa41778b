"""The public interface of `TableView`: a compacted topic as a live mapping."""

from abc import abstractmethod
from collections.abc import ItemsView, Iterable, Iterator, KeysView, Mapping, ValuesView
from functools import partial
from types import TracebackType
from typing import Any, Self

from ottla.client.arguments.validation import checked_arguments
from ottla.client.consumer.fetch_settings import FetchSettings
from ottla.client.errors import UnreadableRecord
from ottla.client.network.cluster_settings import ClusterSettings
from ottla.client.serializers import Deserializer, PreparedDeserializer
from ottla.client.view.follower import Follower
from ottla.client.view.table import Unreadable
from ottla.common.clock import Clock, SystemClock


class LiveMapping[KeyT, ValueT](Mapping[KeyT, ValueT]):
    """The reads of the asyncio and the blocking view.

    Another thread may change the values at any time. So each read is a single operation on the dict, such as a copy.
    """

    @abstractmethod
    def _live_values(self) -> dict[KeyT, ValueT]:
        """Return the dict that follows the topic, or raise if it cannot be trusted."""

    def __getitem__(self, key: KeyT) -> ValueT:
        value = self._live_values()[key]
        if isinstance(value, Unreadable):
            raise UnreadableRecord(value.message)
        return value

    def __contains__(self, key: object) -> bool:
        return key in self._live_values()

    def __len__(self) -> int:
        return len(self._live_values())

    def __iter__(self) -> Iterator[KeyT]:
        return iter(list(self._live_values()))

    def keys(self) -> KeysView[KeyT]:
        """Return a snapshot of the keys, including those whose values are unreadable."""
        return self._live_values().copy().keys()

    def values(self) -> ValuesView[ValueT]:
        """Return a snapshot of the values. Raises `UnreadableRecord` if one is unreadable."""
        return self._snapshot().values()

    def items(self) -> ItemsView[KeyT, ValueT]:
        """Return a snapshot of the keys with their values. Raises `UnreadableRecord` if a value is unreadable."""
        return self._snapshot().items()

    def _snapshot(self) -> dict[KeyT, ValueT]:
        snapshot = self._live_values().copy()
        for value in snapshot.values():
            if isinstance(value, Unreadable):
                raise UnreadableRecord(value.message)
        return snapshot


@checked_arguments
class TableView[KeyT = Any, ValueT = Any](LiveMapping[KeyT, ValueT]):
    """A read-only `Mapping` of the latest value of each key in a topic. It follows the topic, and is kept in memory.

    A read never waits, and any thread may make one. Type checkers infer the types of keys and values from the
    deserializers, as in `TableView[str, Depot]`.

    A tombstone removes its key. A key also goes when retention or a trim deletes its last record. Aborted records and
    records without a key do not count. If a key is in several partitions, the later timestamp counts, and after that
    the higher partition, as in `ottla sql`.

    If a value is unreadable, the lookup of its key raises `UnreadableRecord` until a newer record replaces it. After
    an unreadable or unhashable key, every read does so.

    In an outage, the view serves what it has. If the outage lasts longer than an hour or than the topic's
    `delete.retention.ms`, the view may have missed a tombstone. It then loads the topic again, and switches over when
    the load is complete. It does the same if the topic is created again, or if a new leader lacks records.

    While the view cannot go on for another reason, such as a missing permission or a topic that has been missing for
    30 seconds, every read raises that error. A read of a closed view raises `ClientClosed`.

    Args:
        bootstrap: HOST:PORT addresses, as a list or separated by commas.
        topic: The topic, which must exist.
        key_deserializer: Converts keys, which otherwise are bytes. It runs on the event loop, and must not block.
        value_deserializer: The same for values.
        settings: Fetch settings. Their `auto_offset_reset` and `isolation_level` have no effect.
        cluster: Connection and retry settings. A view looks for new partitions at least every 5 seconds.
        clock: The time source for the length of an outage.
        require_compaction: Refuse a topic that is not compacted and whose records expire. Only the first opening checks
            this, and only if it can read the topic's settings.

    Raises:
        ValueError: An address or setting is invalid.
    """

    _uses_threads = False

    def __init__(
        self,
        bootstrap: str | Iterable[str],
        topic: str,
        *,
        key_deserializer: Deserializer[KeyT] | PreparedDeserializer[KeyT] | None = None,
        value_deserializer: Deserializer[ValueT] | PreparedDeserializer[ValueT] | None = None,
        settings: FetchSettings | None = None,
        cluster: ClusterSettings | None = None,
        clock: Clock | None = None,
        require_compaction: bool = True,
    ) -> None:
        self._new_follower = partial(
            Follower,
            bootstrap,
            topic,
            key_deserializer=key_deserializer,
            value_deserializer=value_deserializer,
            settings=settings or FetchSettings(),
            cluster=cluster or ClusterSettings(),
            clock=clock or SystemClock(),
            require_compaction=require_compaction,
            uses_threads=self._uses_threads,
        )
        self._follower = self._new_follower()

    async def start(self) -> None:
        """Connect, and wait until the view has every record that is stored by now. This waits for the schema registry.

        Raises:
            ClusterUnreachable: No bootstrap address responds.
            UnknownTopicOrPartition: The topic does not exist.
            InvalidConfig: The topic is not compacted and its records expire; see `require_compaction`.
            BlockedByTransaction: An open transaction has hidden some of those records for `api_timeout_ms`.
            KafkaError: Reading failed permanently or for `api_timeout_ms`.
            UnreadableRecord: A key is unreadable or not hashable.
        """
        if self._follower.is_closed:
            self._follower = self._new_follower()
        await self._follower.start()
        self._new_follower = partial(self._new_follower, require_compaction=False)

    async def refresh(self) -> None:
        """Wait until the view reflects every record that was stored or deleted before this call.

        Raises:
            BlockedByTransaction: An open transaction has hidden some of those records for `api_timeout_ms`.
            KafkaError: The view has come no closer for `api_timeout_ms`, as in an outage. It stays usable.
        """
        await self._follower.refresh()

    async def close(self) -> None:
        """Stop following the topic, and disconnect."""
        await self._follower.close()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.close()

    def _live_values(self) -> dict[KeyT, ValueT]:
        return self._follower.values()
