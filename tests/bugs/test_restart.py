"""What a broker still knows after it ended: in order, at once, or in the middle of things."""

import asyncio
import random
import shutil
from collections.abc import Callable, Mapping
from pathlib import Path

import pytest

from ottla.common.protocol.messages.init_producer_id import InitProducerIdRequest
from ottla.common.protocol.messages.produce import ProduceResponse
from tests.support.batches import batch
from tests.support.process import KILL, SECONDS, TERM, started
from tests.support.wire import WireBroker, broker_at, on_broker, open_broker, produce_request

pytestmark = pytest.mark.slow

OUT_OF_ORDER_SEQUENCE = 45
SMALL_SEGMENTS = {"log.segment.bytes": str(1 << 20)}


@pytest.mark.parametrize("ends", ["in order", "at once"])
@pytest.mark.parametrize("settings", [{}, SMALL_SEGMENTS], ids=["one segment", "many segments"])
def test_a_retry_is_recognized_as_a_duplicate_after_a_restart(
    tmp_path: Path, ends: str, settings: Mapping[str, str]
) -> None:
    """AutoMQ/automq#369 "OutOfOrderSequenceException after a broker shut down gracefully", franz-go "kfake: fix
    shutdown race that caused duplicate records after restart", KAFKA-9892 "Producer state snapshot should be forced
    to disk", confluentinc/librdkafka#3584, aio-libs/aiokafka#1017. What a broker leaves that is killed is what its
    files hold at that moment: a copy of them, without the marker."""
    live, left = tmp_path / "live", tmp_path / "left"
    value = bytes(100_000) if settings else b"v"

    async def before(count: int) -> None:
        async with open_broker({"log.dirs": str(live), **settings}) as broker:
            await broker.create("t")
            for sequence in range(count):
                await broker.append("t", value, producer=(7, 0, sequence))
            if ends == "at once":
                shutil.copytree(live, left)
        if ends == "in order":
            shutil.copytree(live, left)

    async def after(count: int) -> None:
        async with open_broker({"log.dirs": str(left), **settings}) as broker:
            again = await broker.produce("t", batch(value, producer=(7, 0, count - 1)))
            assert (again.error_code, again.base_offset) == (0, count - 1)
            gap = await broker.produce("t", batch(value, producer=(7, 0, count + 1)))
            assert gap.error_code == OUT_OF_ORDER_SEQUENCE
            assert await broker.append("t", value, producer=(7, 0, count)) == count
            assert await broker.bounds("t") == (0, count + 1)

    for count in (1, 3, 7, 25):
        asyncio.run(before(count))
        asyncio.run(after(count))
        shutil.rmtree(live)
        shutil.rmtree(left)


def test_acknowledged_records_are_stored_once_after_a_kill_at_any_point(tmp_path: Path) -> None:
    """AutoMQ/automq#369, KAFKA-9892: fifty moments of one run, each taken over by a new broker."""
    live = tmp_path / "live"
    rng = random.Random(4)
    moments = sorted(rng.sample(range(1, 200), 50))
    settings = {"log.dirs": str(live), "ottla.flush.policy": "fsync", **SMALL_SEGMENTS}

    async def run() -> None:
        async with open_broker(settings) as broker:
            await broker.create("t")
            for sequence in range(200):
                size = rng.choice([10, 1000, 60_000])
                await broker.append("t", b"%d %s" % (sequence, bytes(size)), producer=(7, 0, sequence))
                if sequence + 1 in moments:
                    shutil.copytree(live, tmp_path / str(sequence + 1))

    async def check(count: int) -> None:
        async with open_broker({"log.dirs": str(tmp_path / str(count)), **SMALL_SEGMENTS}) as broker:
            again = await broker.produce("t", batch(b"again", producer=(7, 0, count - 1)))
            assert (again.error_code, again.base_offset) == (0, count - 1)
            await broker.append("t", b"%d " % count, producer=(7, 0, count))
            values = [value for _, value in await broker.read_all("t")]
            assert [int(value.split()[0]) for value in values if value] == list(range(count + 1))

    asyncio.run(run())
    for count in moments:
        asyncio.run(check(count))


@pytest.mark.parametrize("number", [KILL, TERM], ids=["SIGKILL", "SIGTERM"])
def test_a_signal_during_produce_loses_and_duplicates_nothing(tmp_path: Path, number: int) -> None:
    """franz-go "kfake: fix shutdown race that caused duplicate records after restart", AutoMQ/automq#369: requests
    are on their way when the signal comes; every acknowledged record is there, and the producer goes on."""
    first_unknown = 0

    async def produce(address: str, end: Callable[[int], None]) -> int:
        """Send twenty requests, end the broker after a few responses; returns the count of responses."""
        acknowledged = 0
        async with broker_at(address) as wire_broker:
            for sequence in range(first_unknown, first_unknown + 20):
                wire_broker.peer.send(
                    produce_request({"t": {0: batch(b"%d" % sequence, producer=(7, 0, sequence))}}), 12
                )
            try:
                for correlation_id in range(1, 21):
                    response = await wire_broker.peer.receive_response(ProduceResponse, 12, correlation_id)
                    (row,) = response.responses[0].partition_responses
                    assert (row.error_code, row.base_offset) == (0, first_unknown + acknowledged)
                    acknowledged += 1
                    if acknowledged == 5:
                        end(number)
            except asyncio.IncompleteReadError, ConnectionError:
                pass
        return acknowledged

    async def create(address: str) -> None:
        async with broker_at(address) as wire_broker:
            await wire_broker.create("t")

    async def read_and_go_on(address: str) -> int:
        async with broker_at(address) as wire_broker:
            values = [int(value or b"") for _, value in await wire_broker.read_all("t")]
            assert values == list(range(len(values))), "nothing twice, nothing missing"
            if values:
                again = await wire_broker.produce("t", batch(b"%d" % values[-1], producer=(7, 0, values[-1])))
                assert (again.error_code, again.base_offset) == (0, values[-1])
            return len(values)

    for round_number in range(2):
        with started(tmp_path) as broker:
            if round_number == 0:
                asyncio.run(create(broker.address))
            acknowledged = asyncio.run(produce(broker.address, broker.process.send_signal))
            code = broker.process.wait(SECONDS)
            assert code == (0 if number == TERM else -KILL)
        with started(tmp_path) as broker:
            stored = asyncio.run(read_and_go_on(broker.address))
            assert stored >= first_unknown + acknowledged
            first_unknown = stored


@on_broker()
async def test_a_producer_id_is_never_given_again(broker: WireBroker) -> None:
    """KAFKA-9892 and its kind: ids of before a crash belong to producers that are still there."""
    directory = Path(broker.running.directory)
    given = [await producer_id(broker) for _ in range(3)]
    copy = directory.with_name(directory.name + "-copy")
    shutil.copytree(directory, copy)
    try:
        async with open_broker({"log.dirs": str(copy)}) as other:
            assert await producer_id(other) not in given
    finally:
        shutil.rmtree(copy)


async def producer_id(broker: WireBroker) -> int:
    response = await broker.request(InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=1000), 4)
    assert response.error_code == 0
    number: int = response.producer_id
    return number
