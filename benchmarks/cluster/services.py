"""PostgreSQL and SeaweedFS: their own counters, and their speed without a broker."""

import asyncio
import os
import re
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from typing import Final

import asyncpg

from benchmarks.processes import cpu_seconds
from ottla.server.cluster.data.committer import MAX_UPLOADS, OBJECT_BYTES
from ottla.server.cluster.data.tasks import for_each
from ottla.server.cluster.store.object_store import ObjectStore
from tests.server.cluster.services import Postgres, SeaweedFS

_DATABASE_COUNTERS: Final = "select sum(ottla.last_commit(id, seq)), pg_current_wal_lsn() - '0/0' from ottla.lease"


def count_commits(postgres: Postgres, database_url: str) -> tuple[float, float]:
    """Return how many commits the brokers have made so far, and how many bytes PostgreSQL has logged."""
    commits, wal_bytes = map(float, postgres.sql(_DATABASE_COUNTERS, database_url).split("|"))
    return commits, wal_bytes


class Services:
    def __init__(self, postgres: Postgres, seaweedfs: SeaweedFS) -> None:
        self._postgres = postgres
        self._seaweedfs = seaweedfs
        self._url = postgres.create_database()
        self.settings = {"ottla.cluster.database": self._url, "ottla.cluster.store": seaweedfs.create_store()}

    @contextmanager
    def metered(self) -> Iterator[dict[str, float]]:
        """Yield a dictionary that afterwards holds each counter's increase."""
        used: dict[str, float] = {}
        before = self._counters() | self._clocks()
        yield used
        used.update((name, value - before[name]) for name, value in (self._clocks() | self._counters()).items())

    def bare_commits(self, seconds: float) -> list[float]:
        """Return the latencies of consecutive inserts of 100 bytes."""

        async def run() -> list[float]:
            connection, latencies = await asyncpg.connect(self._url), []
            await connection.execute("create table if not exists public.bare (value bytea)")
            end = time.perf_counter() + seconds
            while (started := time.perf_counter()) < end:
                await connection.execute("insert into public.bare values ($1)", bytes(100))
                latencies.append(time.perf_counter() - started)
            await connection.close()
            return latencies

        return asyncio.run(run())

    def raw_put_rate(self, megabytes: int) -> float:
        """Return the MB/s of uploads of a broker's object size and concurrency."""
        store, data = ObjectStore(self._seaweedfs.create_store()), os.urandom(OBJECT_BYTES)
        count, started = -(-megabytes * 10**6 // OBJECT_BYTES), time.perf_counter()
        asyncio.run(for_each(range(count), lambda number: store.put(str(number), data), MAX_UPLOADS))
        return count * OBJECT_BYTES / 1e6 / (time.perf_counter() - started)

    def _clocks(self) -> dict[str, float]:
        servers = {"database_cpu": self._postgres, "store_cpu": self._seaweedfs}
        cpu = {name: cpu_seconds(one.process.pid) for name, one in servers.items()}
        return cpu | {"seconds": time.perf_counter()}

    def _counters(self) -> dict[str, float]:
        commits, wal_bytes = count_commits(self._postgres, self._url)
        with closing(HTTPConnection("127.0.0.1", self._seaweedfs.metrics_port, timeout=30)) as connection:
            connection.request("GET", "/metrics")
            text = connection.getresponse().read().decode()
        counters = {"commits": commits, "wal_bytes": wal_bytes}
        for name, series in {
            "puts": r's3_request_total\{.*type="PUT".*\}',
            "gets": r's3_request_total\{.*type="GET".*\}',
            "whole_gets": r's3_request_total\{.*code="200".*type="GET".*\}',
            "stored_bytes": r"s3_bucket_traffic_received_bytes_total\{.*\}",
        }.items():
            if not (values := re.findall(rf"^SeaweedFS_{series} (\S+)", text, re.MULTILINE)):
                raise LookupError(f"SeaweedFS reports no {name}")  # broker startup makes both kinds of request
            counters[name] = sum(map(float, values))
        return counters
