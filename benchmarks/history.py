"""Build the data directory of a broker that has been busy for a long time.

    python -m benchmarks.history FOLDER [--scale 1]

Serve it with `ottla serve --data FOLDER/data`. The counts below are for scale 1, the usual size, and grow with the
scale. Records of the internal topics are produced directly, which is far faster than making the requests behind them.
"""

import argparse
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from itertools import chain, islice, repeat
from pathlib import Path
from typing import Any, Final

from benchmarks.systems import SYSTEMS
from benchmarks.target import LoadFailed, Target, own_broker
from benchmarks.wire import Connection, Frame, check_produced
from ottla.common.protocol.apis import API, ApiKey
from ottla.common.protocol.internal import share_state_records as share
from ottla.common.protocol.internal.framing import encode_coordinator_key, encode_versioned
from ottla.common.records.hashing import coordinator_partition, share_partition_key
from ottla.model import OFFSETS_TOPIC, SHARE_GROUP_STATE_TOPIC, TRANSACTION_TOPIC, TopicPartition, format_uuid
from ottla.server.broker.groups.offsets import CommittedOffset, offset_record
from ottla.server.broker.groups.shard import encode_group_record
from ottla.server.broker.transactions.state import Status, Transaction, encode_transaction
from ottla.server.dialects.kafka.handlers.produce import ADMIN_CLIENT_ID
from ottla.server.storage_interface import StateRecord
from tests.support import wire
from tests.support.batches import batch
from tests.support.share import build

BUSY_GROUPS: Final = [f"busy-{number}" for number in range(5)]
BUSY_BYTES: Final = 10_000_000
"""The uncompacted commits of each busy group. Ten times as much nearly fills a segment."""
GROUPS: Final = 5_000
"""Groups with an offset for each partition of `orders`. As many stale ones have read `payments`, three days ago."""
WIDTH: Final = 10
TRANSACTIONAL_IDS: Final = 1_000
SHARE_GROUPS: Final = 50
REPEATS: Final = 20
"""The transactions of each transactional id, and the updates of each share partition."""
KEYS: Final = 500_000
"""In `state`, each written twice. Like `changelog`, it is not compacted until its policy is changed."""
CHANGELOG_PARTITIONS: Final = 200
SEGMENTS: Final = 1_000
"""In `history`."""
ARCHIVE_BYTES: Final = 200_000_000
"""In `archive`, as batches of 4 KB."""
ARCHIVE_SEGMENTS: Final = 10
PRODUCERS: Final = 10_000
"""In `payments`, three days ago. Each has one transaction, and every second one is aborted."""
TOPICS: Final = 300
"""Further topics, with three partitions."""

SHARDS: Final = 50
STALE_MS: Final = 3 * 86_400_000
PIPELINED: Final = 100
FIRST_PRODUCER_ID: Final = 10**9
SETTINGS: Final = ("log.cleaner.enable=false", "transaction.partition.verification.enable=false")

type Route = Callable[[str, int], Connection]
"""Returns a connection to a partition's leader."""


def call(connection: Connection, api: str, version: int, **fields: Any) -> Any:
    return connection.call(build(API[ApiKey[api]].request, fields), version)


def write_coordinator_history(connection: Connection, route: Route, scale: int) -> None:
    """Fill the internal topics. `orders` and `payments` must exist. The shards see the history when they next load."""
    for key_type, key in enumerate(("any", "any", share_partition_key("any", format_uuid(bytes(16)), 0))):
        while (
            call(connection, "FIND_COORDINATOR", 6, key_type=key_type, coordinator_keys=[key])
            .coordinators[0]
            .error_code
        ):
            time.sleep(0.1)
    found = call(connection, "METADATA", 12, topics=[{"name": "orders"}, {"name": "payments"}]).topics
    ids, now_ms = {topic.name: topic.topic_id for topic in found}, int(time.time() * 1000)

    def commits(group: str, topic: str, partitions: int, at_ms: int) -> list[StateRecord]:
        committed = CommittedOffset(1, commit_timestamp_ms=at_ms, topic_id=ids[topic])
        return [
            encode_group_record(offset_record(group, TopicPartition(topic, it), committed)) for it in range(partitions)
        ]

    def write(topic: str, key: str, *batches: Sequence[StateRecord], times: int = 1) -> None:
        shard = coordinator_partition(key, SHARDS)
        frames = [_produce(topic, [shard], _state_batch(records)) for records in batches]
        pending.setdefault((topic, shard), []).extend(frames * times)

    pending: dict[tuple[str, int], list[Frame]] = {}
    for group in BUSY_GROUPS:
        records = commits(group, "orders", WIDTH, now_ms)
        write(OFFSETS_TOPIC, group, records, times=scale * BUSY_BYTES // len(_state_batch(records)))
    for number in range(scale * GROUPS):
        write(OFFSETS_TOPIC, f"group-{number}", commits(f"group-{number}", "orders", WIDTH, now_ms))
        write(OFFSETS_TOPIC, f"stale-{number}", commits(f"stale-{number}", "payments", 1, now_ms - STALE_MS))
    for number in range(scale * TRANSACTIONAL_IDS):
        write(TRANSACTION_TOPIC, f"id-{number}", *_transaction(number, now_ms), times=REPEATS)
    for number in range(scale * SHARE_GROUPS * WIDTH):
        fields: dict[str, Any] = {"group_id": f"share-{number // WIDTH}", "partition": number % WIDTH}
        key = share_partition_key(fields["group_id"], format_uuid(ids["orders"]), fields["partition"])
        for key_type_of, value, times in (
            (share.ShareSnapshotKey, share.ShareSnapshotValue(create_timestamp=now_ms, write_timestamp=now_ms), 1),
            (share.ShareUpdateKey, share.ShareUpdateValue(start_offset=1), REPEATS),
        ):
            stored_key = encode_coordinator_key(key_type_of(topic_id=ids["orders"], **fields))
            write(SHARE_GROUP_STATE_TOPIC, key, [StateRecord(stored_key, encode_versioned(value, 0))], times=times)
    for (topic, shard), frames in pending.items():
        _send(route(topic, shard), frames)


def _transaction(number: int, now_ms: int) -> Iterator[list[StateRecord]]:
    partitions = frozenset([TopicPartition("payments", 0)])
    for status in (Status.ONGOING, Status.PREPARE_COMMIT, Status.COMPLETE_COMMIT):
        state = Transaction(2 * FIRST_PRODUCER_ID + number, 0, 60_000, now_ms, status, partitions, now_ms)
        yield [encode_transaction(f"id-{number}", state, 2)]


def _state_batch(records: Sequence[StateRecord]) -> bytes:
    return batch(*(record.value for record in records), keys=[record.key for record in records])


def _produce(topic: str, partitions: Iterable[int], records: bytes, transactional_id: str | None = None) -> Frame:
    request = wire.produce_request({topic: dict.fromkeys(partitions, records)}, transactional_id=transactional_id)
    return Frame(request, 11, ADMIN_CLIENT_ID)


def _send(connection: Connection, frames: Iterable[Frame]) -> None:
    frames = iter(frames)
    while chunk := list(islice(frames, PIPELINED)):
        connection.send(*chunk)
        responses = [connection.receive() for _ in chunk]
        check_produced(chunk[-1].decode(responses[-1]))


def _write_topics(target: Target, connection: Connection, scale: int) -> None:
    old_ms = int(time.time() * 1000) - STALE_MS

    def fill(topic: str, partitions: int, configs: dict[str, str], frames: Iterable[Frame]) -> None:
        target.create_topic(topic, partitions, configs)
        roll = _produce(topic, range(partitions), batch(b"last", key=b"last"))
        _send(connection, chain(frames, [roll]))

    daily = {"segment.ms": "86400000", "segment.bytes": str(100 << 20)}
    keys = ([b"key-%012d" % it for it in range(first, first + 200)] for first in range(0, scale * KEYS, 200))
    state = [_produce("state", [0], batch(*[bytes(50)] * 200, keys=some, timestamp_ms=old_ms)) for some in keys]
    fill("state", 1, daily, state * 2)
    count = scale * CHANGELOG_PARTITIONS
    fill(
        "changelog",
        count,
        daily,
        [_produce("changelog", range(count), batch(b"1", b"2", key=b"k", timestamp_ms=old_ms))],
    )
    segments = (batch(bytes(16_000), timestamp_ms=old_ms + 2000 * it) for it in range(scale * SEGMENTS))
    fill("history", 1, {"segment.ms": "1000"}, (_produce("history", [0], it) for it in segments))
    archived = repeat(_produce("archive", [0], batch(bytes(4096))), scale * ARCHIVE_BYTES // 4096)
    fill("archive", 1, {"segment.bytes": str(scale * ARCHIVE_BYTES // ARCHIVE_SEGMENTS)}, archived)
    for number in range(scale * TOPICS):
        fill(f"topic-{number}", 3, {}, [])
    for first in range(FIRST_PRODUCER_ID, FIRST_PRODUCER_ID + scale * PRODUCERS, PIPELINED):
        ids = range(first, first + PIPELINED)
        batches = (batch(bytes(100), producer=(it, 0, 0), is_transactional=True, timestamp_ms=old_ms) for it in ids)
        _send(connection, (_produce("payments", [0], it, "any") for it in batches))
        topics = [{"name": "payments", "partition_indexes": [0]}]
        markers = [{"producer_id": it, "transaction_result": it % 2 == 0, "topics": topics} for it in ids]
        ended = call(connection, "WRITE_TXN_MARKERS", 1, markers=markers).markers
        if code := ended[0].topics[0].partitions[0].error_code:
            raise LoadFailed(f"WriteTxnMarkers failed with error {code}")


def write_history(folder: Path, scale: int) -> None:
    """Create the data directory `data` in a folder, and leave it as after a normal stop."""
    with ExitStack() as stack:
        target = stack.enter_context(own_broker(SYSTEMS["ottla-os"], [f"-o{it}" for it in SETTINGS], folder))
        connection = stack.enter_context(Connection(target.address))
        for topic, partitions in (("live", 1), ("orders", WIDTH), ("payments", 1)):
            target.create_topic(topic, partitions)
        write_coordinator_history(connection, lambda *_: connection, scale)
        _write_topics(target, connection, scale)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--scale", type=int, default=1)
    options = parser.parse_args()
    write_history(options.folder, options.scale)


if __name__ == "__main__":
    main()
