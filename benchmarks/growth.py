"""How the cost of a request grows with the number of connections and partitions.

The requests are sent directly, because with 10,000 partitions a real client is far slower than either broker.
"""

import multiprocessing
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import count, cycle, islice
from multiprocessing.connection import Connection as Pipe
from random import Random
from typing import Final

from benchmarks.rounds import STALL_SECONDS, Load, Run, Sample, repeat
from benchmarks.target import LoadFailed, Target
from benchmarks.wire import Connection, Frame, check_produced, fetch_request, produce_request
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla.common.records.batch import RecordBatch

SIZE: Final = 10_000
TOPIC_PARTITIONS: Final = 100
ACTIVE: Final = 16
"""The number of connections with a request in flight, and of partitions that receive records."""
VERSION: Final = 12


def _serve_connections(address: str, topic: str, size: int, pipe: Pipe) -> None:
    frame = Frame(produce_request(topic, range(1)), VERSION)
    with ExitStack() as stack, suppress(EOFError):
        connections = []
        for number in range(size):
            connections.append(stack.enter_context(Connection(address)))
            if number % ACTIVE == 0:  # a full listen backlog would delay the next connection by a second
                connections[-1].call(MetadataRequest(topics=[]), VERSION)
        rotation = cycle(connections)

        def step() -> int:
            active = list(islice(rotation, ACTIVE))
            for connection in active:
                connection.send(frame)
            for connection in active:
                check_produced(frame.decode(connection.receive()))
            return ACTIVE

        while True:
            pipe.send(repeat(step)(pipe.recv()))


@contextmanager
def _connections(size: int, target: Target) -> Iterator[Run]:
    """Produce over all connections in rotation. Each system gets a client process, to stay within the file limit."""
    spawn = multiprocessing.get_context("spawn")
    ours, theirs = spawn.Pipe()
    topic = target.create_topic("connections", 1)
    process = spawn.Process(target=_serve_connections, args=(target.address, topic, size, theirs), daemon=True)
    process.start()
    theirs.close()

    def run(seconds: float) -> Sample:
        ours.send(seconds)
        try:
            sample: Sample = ours.recv()
        except EOFError:
            raise LoadFailed("the client process exited") from None
        return sample

    with ours:
        yield run
    process.join()


def _topics(target: Target, size: int) -> list[str]:
    # Numbered names would collide in Kafka's partition hash tables.
    names = [f"growth-{Random(number).getrandbits(32):08x}" for number in range(size // TOPIC_PARTITIONS)]
    return [target.create_topic(name, TOPIC_PARTITIONS) for name in names]


def _end_offsets(connection: Connection, topics: list[str]) -> dict[str, dict[int, int]]:
    request = fetch_request({topic: dict.fromkeys(range(TOPIC_PARTITIONS), 0) for topic in topics}, max_bytes=1)
    return {
        topic.topic: {row.partition_index: row.high_watermark for row in topic.partitions}
        for topic in connection.call(request, VERSION).responses
    }


@contextmanager
def _session_tail(size: int, target: Target) -> Iterator[Run]:
    """Send one record at a time to a fetch session that waits on all partitions."""
    topics = _topics(target, size)
    records = cycle([Frame(produce_request(topics[0], range(n, n + 1)), VERSION) for n in range(ACTIVE)])
    with Connection(target.address) as producer, Connection(target.address, STALL_SECONDS) as consumer:
        session_id = consumer.call(fetch_request(_end_offsets(consumer, topics), session_epoch=0), VERSION).session_id
        epochs = count(1)
        moved: dict[str, dict[int, int]] = {}
        has_arrived = True

        def step() -> int:
            nonlocal has_arrived
            request = fetch_request(moved, session_id=session_id, session_epoch=next(epochs), max_wait_ms=500)
            fetch = Frame(request, VERSION)
            consumer.send(fetch)
            if has_arrived:
                producer.send(next(records))
                producer.receive()
            response = fetch.decode(consumer.receive())
            rows = [row for topic in response.responses for row in topic.partitions]
            if response.error_code or any(row.error_code for row in rows):
                raise LoadFailed("the fetch session reported an error")
            moved[topics[0]] = {
                row.partition_index: RecordBatch(row.records).next_offset for row in rows if row.records
            }
            has_arrived = bool(moved[topics[0]])  # Kafka sometimes responds early without the record
            return int(has_arrived)

        yield repeat(step)


def _repeat_request(connection: Connection, frame: Frame, operations: int) -> Run:
    def step() -> int:
        connection.send(frame)
        connection.receive()
        return operations

    return repeat(step)


@contextmanager
def _idle_fetch(size: int, target: Target) -> Iterator[Run]:
    """Fetch idle partitions without a session, including a wait of one millisecond."""
    with Connection(target.address) as connection:
        request = fetch_request(_end_offsets(connection, _topics(target, size)), max_wait_ms=1)
        yield _repeat_request(connection, Frame(request, VERSION), size)


@contextmanager
def _metadata(size: int, target: Target) -> Iterator[Run]:
    request = MetadataRequest(topics=[MetadataRequestTopic(name=name) for name in _topics(target, size)])
    with Connection(target.address) as connection:
        yield _repeat_request(connection, Frame(request, VERSION), 1)


def growth_loads() -> Iterator[Load]:
    yield Load(f"produce 100 B, {SIZE:,} connections", "request", partial(_connections, SIZE))
    yield Load(f"tail with a session, {SIZE:,} partitions", "record", partial(_session_tail, SIZE))
    yield Load(f"idle fetch without a session, {SIZE:,} partitions", "partition", partial(_idle_fetch, SIZE))
    yield Load(f"Metadata, {SIZE:,} partitions", "request", partial(_metadata, SIZE))
