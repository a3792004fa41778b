"""Broker CPU per GB over TLS and in plaintext, versus Apache Kafka, and the startup cost of security.

    python -m benchmarks.tls [--megabytes 400] [--rounds 3] [--baseline PATH_TO_ANOTHER_OTTLA] [--write]

confluent-kafka produces 10 kB records to one partition and consumes them. Neither broker flushes. Each figure is the
median after one warm-up round. `--baseline` adds another installation to the plaintext and startup rows.
"""

import argparse
import os
import resource
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.processes import Running, running
from benchmarks.report import KAFKA, Sheet, publish
from benchmarks.systems import SYSTEMS
from ottla.common.security.development import create_setup
from tests.support.ports import find_free_port

OTTLA: Final = str(Path(sys.executable).with_name("ottla"))
RECORD: Final = os.urandom(10_000)
TIMEOUT_SECONDS: Final = 120
STARTS: Final = 11


def transfer(broker: Running, client: Mapping[str, str], topic: str, megabytes: int) -> tuple[float, float]:
    """Return the broker's CPU seconds per GB produced and per GB consumed."""
    count = megabytes * 1_000_000 // len(RECORD)
    admin = AdminClient(dict(client))
    admin.create_topics([NewTopic(topic, 1, 1)], request_timeout=TIMEOUT_SECONDS)[topic].result()
    producer = Producer({**client, "linger.ms": 20})
    producer.produce(topic, RECORD)  # connects before the measurement
    producer.flush(TIMEOUT_SECONDS)
    start = broker.cpu_seconds()
    for _ in range(count):
        producer.produce(topic, RECORD)
        if len(producer) >= 5000:
            producer.flush(TIMEOUT_SECONDS)
    producer.flush(TIMEOUT_SECONDS)
    produced = broker.cpu_seconds()
    with closing(
        Consumer({**client, "group.id": topic, "enable.auto.commit": False, "fetch.queue.backoff.ms": 10})
    ) as consumer:
        consumer.assign([TopicPartition(topic, 0, 0)])
        while count:
            messages = consumer.consume(min(count, 500), TIMEOUT_SECONDS)
            if not messages or messages[-1].value() != RECORD:
                raise SystemExit(f"records are missing: {broker.log_tail()}")
            count -= len(messages)
        consumed = broker.cpu_seconds()
    return (produced - start) * 1000 / megabytes, (consumed - produced) * 1000 / megabytes


def measure_transfers(sheet: Sheet, name: str, program: str | None, root: Path, megabytes: int, rounds: int) -> None:
    """Add a system's column. `program` is an `ottla` executable, or None for Kafka."""
    port = find_free_port(3)
    ports = {"PLAINTEXT": port} if name == "baseline" else {"PLAINTEXT": port, "SSL": port + 2}
    listeners = ",".join(f"{key}://127.0.0.1:{value}" for key, value in (ports | {"CONTROLLER": port + 1}).items())
    settings = [
        f"listeners={listeners}",
        f"advertised.listeners={listeners}",
        "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SSL:SSL,CONTROLLER:PLAINTEXT",
        "ssl.keystore.type=PEM",
        f"ssl.keystore.location={root}/broker.pem",
        "ottla.flush.policy=os",
    ]
    with tempfile.TemporaryDirectory() as data:
        if program is None:
            command = [*SYSTEMS["kafka"].command(Path(data), port), *settings]
        else:
            command = [program, "serve", "--data", data, *(word for one in settings for word in ("-o", one))]
        with running(command, root / "broker.log") as broker:
            for protocol, number in ports.items():
                client = {"bootstrap.servers": f"127.0.0.1:{number}", "security.protocol": protocol}
                client |= {"ssl.ca.location": f"{root}/ca.pem", "log_level": "0"}
                results = [transfer(broker, client, f"{protocol}-{index}", megabytes) for index in range(rounds + 1)]
                for produce, consume in results[1:]:
                    sheet.put(name, f"produce, {protocol}", produce)
                    sheet.put(name, f"consume, {protocol}", consume)


def startup_cpu_seconds(command: Sequence[str]) -> float:
    """Return the CPU time that a broker has used when it reports that it is ready."""
    before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    with (
        tempfile.TemporaryDirectory() as data,
        subprocess.Popen([*command, "--data", data], stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process,
    ):
        is_ready = any(b"ottla ready" in line for line in process.stdout)
        process.kill()
    if not is_ready:
        raise SystemExit(f"{command[0]} did not start")
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before


def measure_startup(programs: Mapping[str, str], root: Path) -> Sheet:
    commands = {name: [program, "serve", "--listen", "127.0.0.1:0"] for name, program in programs.items()}
    commands["secured"] = [OTTLA, "serve", f"{root}/server.properties"]
    sheet = Sheet(f"Startup, median of {STARTS}")
    for _ in range(STARTS):
        for name, command in commands.items():
            sheet.put("CPU, ms", name, startup_cpu_seconds(command) * 1000)
    return sheet


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=400)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--baseline")
    parser.add_argument("--write", action="store_true", help="replace the published tables")
    arguments = parser.parse_args()
    baseline = {"baseline": arguments.baseline} if arguments.baseline else {}
    sheet = Sheet("Broker CPU seconds per GB")
    SYSTEMS[KAFKA].prepare()
    with tempfile.TemporaryDirectory() as directory:
        create_setup(directory, port=0)
        startup = measure_startup({"default": OTTLA, **baseline}, Path(directory))
        for name, program in {KAFKA: None, "ottla-os": OTTLA, **baseline}.items():
            measure_transfers(sheet, name, program, Path(directory), arguments.megabytes, arguments.rounds)
    publish(f"{sheet.format()}\n\n{startup.format()}", arguments.write, "tls", arguments.rounds)


if __name__ == "__main__":
    main()
