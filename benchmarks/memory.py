"""The broker's memory with hundreds of slow consumers and producers of large requests."""

import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from benchmarks.report import Sheet
from benchmarks.systems import SYSTEMS
from benchmarks.target import own_broker
from benchmarks.wire import TIMEOUT_S, Connection, Frame, check_produced, fetch_request
from tests.support import wire
from tests.support.batches import batch

CLIENTS: Final = 200
"""Consumers, and as many producers."""
PARTITIONS: Final = 1_000
PARTITION_BYTES: Final = 15_000
"""Small enough that a fetch copies it instead of using sendfile."""
REQUEST_MEGABYTES: Final = (1, 8)
REQUESTS: Final = 2
SLOW_READ_BYTES: Final = 16 * 1024
SLOW_SECONDS: Final = 0.5
SETTLE_SECONDS: Final = 5.0
SYSTEM: Final = "ottla"
VERSION: Final = 12


def _consume(address: str, fetch: Frame, may_hurry: threading.Event) -> int:
    """Read one response, slowly until `may_hurry`, and return its size. Raises `OSError` if the broker gives up."""
    host, _, port = address.rpartition(":")
    with socket.create_connection((host, int(port)), TIMEOUT_S) as connection:
        connection.sendall(fetch.data)
        left = size = int.from_bytes(connection.recv(4, socket.MSG_WAITALL))
        buffer = bytearray(256 * 1024)
        while left:
            wanted = len(buffer) if may_hurry.wait(SLOW_SECONDS) else SLOW_READ_BYTES
            if not (received := connection.recv_into(buffer, wanted)):
                raise ConnectionError("the broker closed a consumer's connection")
            left -= received
    return size


def _produce(address: str, request: Frame) -> float:
    """Return the longest wait for a response, in seconds."""
    longest = 0.0
    with Connection(address) as connection:
        for _ in range(REQUESTS):
            begin = time.monotonic()
            connection.send(request)
            check_produced(request.decode(connection.receive()))
            longest = max(longest, time.monotonic() - begin)
    return longest


def _request(topic: str, partitions: int, value_bytes: int) -> Frame:
    return Frame(wire.produce_request({topic: dict.fromkeys(range(partitions), batch(bytes(value_bytes)))}), VERSION)


def measure_memory() -> Sheet:
    sheet = Sheet(f"{CLIENTS} slow consumers and {CLIENTS} producers")
    with own_broker(SYSTEMS[SYSTEM]) as target, ThreadPoolExecutor(2 * CLIENTS) as threads:
        address, server = target.address, target.server
        target.create_topic("read", PARTITIONS)
        target.create_topic("written", max(REQUEST_MEGABYTES))
        with Connection(address) as connection:
            connection.send(_request("read", PARTITIONS, PARTITION_BYTES))
            connection.receive()
        sheet.put(SYSTEM, "memory before, MB", server.resident_mb())
        offsets = {"read": dict.fromkeys(range(PARTITIONS), 0)}
        fetches = [Frame(fetch_request(offsets, max_bytes=50 << 20, session_epoch=it), VERSION) for it in (-1, 0)]
        requests = [_request("written", megabytes, 1_000_000) for megabytes in REQUEST_MEGABYTES]
        may_hurry = threading.Event()
        try:
            consumers = [threads.submit(_consume, address, fetches[it % 2], may_hurry) for it in range(CLIENTS)]
            producers = [threads.submit(_produce, address, requests[it % 2]) for it in range(CLIENTS)]
            sheet.put(SYSTEM, "longest wait of a producer, s", max(producer.result() for producer in producers))
        finally:
            may_hurry.set()
        sheet.put(SYSTEM, "smallest fetch response, MB", min(consumer.result() for consumer in consumers) / 2**20)
        sheet.put(SYSTEM, "peak memory, MB", server.peak_resident_mb())
        time.sleep(SETTLE_SECONDS)
        sheet.put(SYSTEM, f"memory {SETTLE_SECONDS:g} s later, MB", server.resident_mb())
    return sheet


if __name__ == "__main__":
    print(measure_memory().format())
