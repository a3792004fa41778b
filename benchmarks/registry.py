"""Measure the schema registry with 100 and with 10,000 schemas.

The targets: 10,000 schemas load in 2 s and 150 MB, and no request costs more than twice what it does with 100.
"""

import argparse
import json
import random
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from itertools import count
from pathlib import Path
from typing import Final

from benchmarks.processes import Running, running
from benchmarks.report import Sheet, progress, publish
from ottla.client import ProducerSettings
from ottla.client.sync import Admin, Producer
from ottla.common.schemas.wire import guid_of
from ottla.server.registry.model import Content, Version
from ottla.server.registry.storage.records import put_version
from ottla.server.registry.storage.topic import TOPIC
from tests.support.process import OTTLA, started

SIZES: Final = (100, 10_000)
VERSIONS: Final = 5
FIELDS: Final = 20
ROUNDS: Final = 5
LOOKUPS: Final = 200
REGISTRATIONS: Final = 20


def schema(subject: int, version: int) -> dict[str, object]:
    fields = [{"name": f"field_{n}", "type": ["null", "string"], "default": None} for n in range(FIELDS + version)]
    return {"type": "record", "name": f"Event{subject}", "fields": fields}


def populate(address: str, size: int) -> None:
    """Store one batch per schema, as a registry does."""
    with Admin(address) as admin, Producer(address, settings=ProducerSettings(batch_size=1)) as producer:
        admin.create_topic(TOPIC, partitions=1, configs={"cleanup.policy": "compact"})
        for index in range(size):
            subject, version = divmod(index, VERSIONS)
            text = json.dumps(schema(subject, version), separators=(",", ":"))
            stored = Version(f"t{subject}-value", version + 1, index + 1, guid_of(text), Content("AVRO", text))
            key, value = put_version(stored)
            producer.send(TOPIC, value, key=key)


class Target:
    """A running registry, and the requests to measure."""

    def __init__(self, server: Running, connection: HTTPConnection, size: int) -> None:
        self.server = server
        self._connection = connection
        self._size = size
        self._added = count()

    def by_id(self) -> None:
        self._send("GET", f"/schemas/ids/{random.randint(1, self._size)}")

    def latest(self) -> None:
        self._send("GET", f"/subjects/t{self._any_subject()}-value/versions/latest")

    def look_up(self) -> None:
        subject = self._any_subject()
        self._send("POST", f"/subjects/t{subject}-value", schema(subject, 0))

    def register(self) -> None:
        subject = self._any_subject()
        added = schema(subject, VERSIONS) | {"doc": str(next(self._added))}
        self._send("POST", f"/subjects/t{subject}-value/versions", added)

    def _any_subject(self) -> int:
        return random.randrange(self._size // VERSIONS)

    def _send(self, method: str, path: str, body: object = None) -> None:
        data = None if body is None else json.dumps({"schema": json.dumps(body)}).encode()
        self._connection.request(method, path, data, {"Content-Type": "application/json"})
        response = self._connection.getresponse()
        text = response.read()
        assert response.status == 200, text


@contextmanager
def loaded(sheet: Sheet, address: str, size: int, log: Path) -> Iterator[Target]:
    """`ottla registry` prints its URL when it has read the topic."""
    began = time.perf_counter()
    with (
        running([*OTTLA, "registry", "-b", address, "--listen", "127.0.0.1:0"], log) as server,
        closing(HTTPConnection(server.wait_for_output(r"registry on http://(\S+)\n")[1])) as connection,
    ):
        target = Target(server, connection, size)
        target.by_id()
        sheet.put(f"{size:,} schemas", "Start to first response, ms", (time.perf_counter() - began) * 1000)
        sheet.put(f"{size:,} schemas", "Start to first response, CPU ms", server.cpu_seconds() * 1000)
        sheet.put(f"{size:,} schemas", "Memory after loading, MB", server.resident_mb())
        yield target


def measure(sheet: Sheet, size: int, row: str, target: Target, request: Callable[[Target], None], times: int) -> None:
    began, cpu = time.perf_counter(), target.server.cpu_seconds()
    for _ in range(times):
        request(target)
    sheet.put(f"{size:,} schemas", f"{row}, ms", (time.perf_counter() - began) * 1000 / times)
    sheet.put(f"{size:,} schemas", f"{row}, CPU ms", (target.server.cpu_seconds() - cpu) * 1000 / times)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true", help="replace the published tables")
    write, sheet = parser.parse_args().write, Sheet()
    requests = {
        "Read by id": (Target.by_id, LOOKUPS),
        "Read the latest version": (Target.latest, LOOKUPS),
        "Look up by text": (Target.look_up, LOOKUPS),
        "Register a new version": (Target.register, REGISTRATIONS),
    }
    with tempfile.TemporaryDirectory(prefix="bench-registry-") as scratch, ExitStack() as stack:
        addresses = {}
        for size in SIZES:
            progress(f"storing {size:,} schemas")
            addresses[size] = stack.enter_context(started(Path(scratch, str(size)), "ottla.flush.policy=os")).address
            populate(addresses[size], size)
        targets = {
            size: stack.enter_context(loaded(sheet, address, size, Path(scratch, f"{size}.log")))
            for size, address in addresses.items()
        }
        for _ in range(ROUNDS):
            for row, (request, times) in requests.items():
                for size, target in targets.items():
                    measure(sheet, size, row, target, request, times)
    publish(sheet.format(), write, "registry", ROUNDS)


if __name__ == "__main__":
    main()
