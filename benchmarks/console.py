"""Measure console pages and scrapes on a broker with 10,000 partitions and 1,000 lagging groups, then a
live tail and a search of a million records.

The targets: each page takes under a second, and delays no other client by more than 50 ms.
"""

import argparse
import asyncio
import html
import re
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Final
from urllib.parse import urlencode, urljoin

from benchmarks.processes import Running, running
from benchmarks.report import Sheet, progress, publish
from benchmarks.wire import Connection, Frame, fetch_request
from ottla.client import Admin, OffsetAndMetadata, Producer, TopicPartition
from ottla.client.admin.admin import NewTopic
from tests.support.ports import find_free_port

OTTLA: Final = [sys.executable, "-m", "ottla.cli.main"]
TOPICS: Final = 1000
PARTITIONS: Final = 10
ROUNDS: Final = 3
TAIL: Final = "/topics/t0/tail"
TAIL_RECORDS: Final = 1_000_000
SEARCH_RECORDS: Final = 1_000_000
SEARCHES: Final = ({"q": "Müller"}, {"where": "customer.name = Müller"})
PAGES: Final = {
    "Later scrapes": "/metrics",
    "Overview": "/",
    "Topics": "/topics",
    "Topics by size": "/topics?sort=-size",
    "Records": "/topics/t0",
    "Groups by lag": "/groups?sort=-lag",
    "One group": "/groups/offsets?id=t0",
    "Brokers": "/brokers",
}


def get(port: int, path: str) -> bytes:
    with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        if response.status != 200:
            raise ConnectionError(f"{path}: status {response.status}")
        return response.read()


async def populate(address: str) -> None:
    """Give each topic a group of the same name that lags in every partition."""
    async with Admin(address) as admin, Producer(address) as producer:

        async def fill(name: str) -> None:
            partitions = [TopicPartition(name, number) for number in range(PARTITIONS)]
            for partition in partitions * 2:
                await producer.enqueue(name, b"x" * 100, partition=partition.partition)
            errors = await admin.groups.commit(name, dict.fromkeys(partitions, OffsetAndMetadata(1)))
            assert not any(errors.values()), errors

        for first in range(0, TOPICS, 50):
            names = [f"t{number}" for number in range(first, first + 50)]
            await admin.create_topics([NewTopic(name, PARTITIONS) for name in names])
            await asyncio.gather(*map(fill, names))
            await producer.flush()


def measure(sheet: Sheet, row: str, server: Running, address: str, work: Callable[[], object]) -> None:
    """Run `work` while a client fetches every 2 ms."""
    probe, longest, busiest = Frame(fetch_request({"t1": {0: 0}}), 11), 0.0, 0.0
    broker_cpu = partial(time.clock_gettime, ~server.process.pid << 3 | 2)  # clock_getcpuclockid(3)
    with Connection(address) as connection, ThreadPoolExecutor(1) as pool:
        started, cpu = time.perf_counter(), server.cpu_seconds()
        task = pool.submit(work)
        while not task.done():
            sent, used = time.perf_counter(), broker_cpu()
            connection.send(probe)
            connection.receive()
            longest = max(longest, time.perf_counter() - sent)
            busiest = max(busiest, broker_cpu() - used)
            time.sleep(0.002)
        task.result()
    sheet.put("Time, ms", row, (time.perf_counter() - started) * 1000)
    sheet.put("CPU, ms", row, (server.cpu_seconds() - cpu) * 1000)
    sheet.put("Longest fetch, ms", row, longest * 1000)
    sheet.put("Most broker CPU during a fetch, ms", row, busiest * 1000)


async def flood(address: str) -> None:
    async with Producer(address) as producer:
        for _ in range(TAIL_RECORDS):
            await producer.enqueue("t0", b"x" * 100)


def memory_mb(server: Running) -> float:
    """Return the resident size of the HTTP process and the console's."""
    statuses = (Path(f"/proc/{pid}/status").read_text() for pid in server.family[1:])
    return sum(int(status.partition("VmRSS:")[2].split()[0]) for status in statuses) / 1024


def measure_tail(server: Running, address: str, port: int) -> str:
    def poll(path: str) -> dict[str, str]:
        return dict(re.findall(r'data-(\w+)="(.*?)"', get(port, urljoin(TAIL, html.unescape(path))).decode()))

    polls, memory, is_done = [poll(TAIL)], [memory_mb(server)], False
    with ThreadPoolExecutor(1) as pool:
        producing = pool.submit(asyncio.run, flood(address))
        while not is_done:
            time.sleep(0.5)
            is_done = producing.done()
            polls.append(poll(polls[-1]["next"]))
            memory.append(memory_mb(server))
        producing.result()
    shown, skipped = (sum(int(one[name]) for one in polls) for name in ("received", "skipped"))
    return (
        f"A live tail of {TAIL_RECORDS:,} records showed {shown:,} and reported {skipped:,} as skipped. "
        f"The HTTP processes used {memory[0]:.0f} MB before it and at most {max(memory):.0f} MB during it."
    )


async def fill_haystack(address: str) -> None:
    """Write JSON records of about 100 bytes. Only the oldest, which a search reaches last, names Müller."""
    async with Admin(address) as admin, Producer(address) as producer:
        await admin.create_topic("haystack", partitions=PARTITIONS)
        for number in range(SEARCH_RECORDS):
            name = b"Miller" if number else rb"M\u00fcller"
            value = b'{"id": %d, "customer": {"name": "%b"}, "note": "%b"}' % (number, name, b"x" * 36)
            await producer.enqueue("haystack", value, key=b"%d" % number)


def measure_search(server: Running, port: int, query: dict[str, str]) -> str:
    """Follow a search to its end as a browser does, while another visitor requests /healthz."""

    def search() -> int:
        path, found = f"/topics/haystack?{urlencode(query)}", 0
        while True:
            page = get(port, path).decode()
            found += page.count('<tr class="record">')
            if not (link := re.search(r'id="next".*?href="(.*?)"', page)):
                return found
            path = urljoin(path, html.unescape(link[1]))

    waits, memory, started = [], [], time.perf_counter()
    with ThreadPoolExecutor(1) as pool:
        searching = pool.submit(search)
        while not searching.done():
            sent = time.perf_counter()
            get(port, "/healthz")
            waits.append((time.perf_counter() - sent) * 1000)
            memory.append(memory_mb(server))
            time.sleep(0.05)
    assert searching.result() == 1
    return (
        f"Finding `{next(iter(query.values()))}` in one of {SEARCH_RECORDS:,} JSON records took "
        f"{time.perf_counter() - started:.1f} s and at most {max(memory):.0f} MB. Meanwhile /healthz took "
        f"{statistics.median(waits):.0f} ms (median) and at most {max(waits):.0f} ms."
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true", help="replace the published tables")
    write = parser.parse_args().write
    sheet, port = Sheet(), find_free_port(2)
    address = f"127.0.0.1:{port + 1}"
    flags = ["--listen", address, "--http", f"127.0.0.1:{port}", "-o", "ottla.flush.policy=os"]
    with (
        tempfile.TemporaryDirectory(prefix="bench-console-") as scratch,
        running([*OTTLA, "serve", "--data", f"{scratch}/data", *flags], Path(scratch, "log")) as server,
    ):
        server.wait_until(lambda: get(port, "/static/logo.svg"), ignoring=ConnectionError)  # also loads the console
        progress("creating topics and groups")
        asyncio.run(populate(address))
        measure(sheet, "First scrape", server, address, partial(get, port, "/metrics"))
        for _ in range(ROUNDS):
            measure(sheet, "An idle second", server, address, partial(time.sleep, 1))
            for row, path in PAGES.items():
                measure(sheet, row, server, address, partial(get, port, path))
        sheet.note(measure_tail(server, address, port))
        asyncio.run(fill_haystack(address))
        for query in SEARCHES:
            sheet.note(measure_search(server, port, query))
        server.kill()
    publish(sheet.format(), write, "console", ROUNDS)


if __name__ == "__main__":
    main()
